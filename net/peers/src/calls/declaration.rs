//! What the table of calls says about each call, apart from its types and its time limit.

use http::Method;

use super::Call;

/// Who may make a call. Every caller has proven that it has the secret of the swarm, or that it is a guest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// Any member.
    Member,
    /// Any member, but the handler decides for each repository or item what the member may see or change.
    Filtered,
    /// A member that may read the repository in the query.
    Reader,
    /// A member that may read the repository in the body.
    ReaderInBody,
    /// A `Reader`, or a member that this node knows. If it is no `Reader`, the handler reveals and changes nothing.
    KnownOrReader,
    /// A `Reader` whose changes of names in the repository count on this node.
    Writer,
    /// A member that is trusted for answers that no digest can verify. It gets 503 until it has described itself.
    Trusted,
    /// A member that is both `Trusted` and a `Reader`.
    TrustedReader,
    /// A `Trusted` member that shares the accounts with this node.
    TrustedSharer,
    /// Any member, unless this node is an agent. Whether this node shares or offers its accounts decides the response.
    Accounts,
    /// Any member, if this node is an agent. The agent answers before the swarm gets the request.
    Agent,
    /// Another guest, if this node is a guest.
    Guest,
}

/// When a call waits until the caller has described itself. Its permissions depend on the description, so private
/// content would otherwise look absent to a member that has just connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Description {
    Optional,
    /// If this node has access control.
    NeededIfPrivate,
    Needed,
}

/// An entry of the table of calls.
#[derive(Debug)]
pub struct Declaration {
    pub method: Method,
    /// The path and the required parameters, with placeholders.
    pub path: &'static str,
    pub permission: Permission,
    pub description: Description,
    /// Whether guests send the call to each other. They leave out the query, which may name a repository.
    pub is_for_guests: bool,
    /// Whether the member does work for the caller. The status 503 only says that the work failed, so the caller's
    /// error carries the member's message instead.
    pub is_delegated: bool,
}

impl Declaration {
    pub(super) const fn new(method: Method, path: &'static str, permission: Permission) -> Self {
        let description = Description::Optional;
        Self { method, path, permission, description, is_for_guests: false, is_delegated: false }
    }

    pub(super) const fn described(mut self) -> Self {
        self.description = Description::Needed;
        self
    }

    pub(super) const fn described_if_private(mut self) -> Self {
        self.description = Description::NeededIfPrivate;
        self
    }

    pub(super) const fn for_guests(mut self) -> Self {
        self.is_for_guests = true;
        self
    }

    pub(super) const fn delegated(mut self) -> Self {
        self.is_delegated = true;
        self
    }

    /// Whether a path below `/peer/v1/` is that of this call. A placeholder stands for the whole rest of the path.
    fn matches(&self, path: &str) -> bool {
        let declared = self.path.split_once('?').map_or(self.path, |(path, _)| path);
        match declared.split_once('{') {
            Some((prefix, _)) => !prefix.starts_with('/') && path.starts_with(prefix),
            None => path == declared,
        }
    }
}

impl Call {
    /// The call with this method, and this path below `/peer/v1/`. A `HEAD` that is not declared counts as a `GET`.
    pub fn find(method: &Method, path: &str) -> Option<Self> {
        let found = Self::ALL.iter().copied().find(|call| {
            let declaration = call.declaration();
            declaration.method == method && declaration.matches(path)
        });
        if found.is_none() && method == Method::HEAD { Self::find(&Method::GET, path) } else { found }
    }
}
