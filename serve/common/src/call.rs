//! A `/v2` request with an authenticated caller.

use std::net::IpAddr;

use dockless_oci::{ErrorCode, RepositoryName};
use dockless_registry::access::{Access, Action, Caller, Namespace};
use dockless_registry::{ClientInfo, Gate, MemberRegistry, ReadBack, Registry, RequestContext};
use dockless_runtime::Runtime;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};

use crate::auth::challenge::{self, ChallengeReason, RequiredScope};
use crate::body::request::RequestBody;
use crate::connection::proxy::is_forwarded;
use crate::error::ApiError;
use crate::query::Query;

/// The header with which a caller who may push reads what the trust policy refuses.
const UNVERIFIED: HeaderName = HeaderName::from_static(dockless_registry::UNVERIFIED_HEADER);

/// The longest name of an upstream registry, with its port.
const NAMESPACE_BYTES_MAX: usize = 253 + 6;

/// The longest client name that is recorded with a pull, in bytes.
const AGENT_BYTES_MAX: usize = 64;

/// The most patterns that a refused push names.
const NAMED_PATTERNS_MAX: usize = 3;

/// Where a request has entered, which decides what its name means.
pub enum Entrance<'a> {
    /// From a client, which may use any spelling of a name.
    Client,
    /// From a client whose name has been resolved to this repository.
    Resolved(RepositoryName),
    /// From another member, whose names are literal.
    Member {
        /// The registry as members read it.
        registry: &'a MemberRegistry,
        /// The repository that the member was found to be allowed to read.
        shared: RepositoryName,
    },
}

/// A `/v2` request with an authenticated caller.
pub struct Call<'a> {
    /// The registry of this node.
    pub registry: &'a Registry,
    /// Where the request has entered.
    pub entrance: Entrance<'a>,
    /// Authentication and authorisation.
    pub access: &'a Access,
    /// Clock, tasks and disk.
    pub runtime: &'a Runtime,
    /// The method of the request.
    pub method: &'a Method,
    /// The headers of the request.
    pub headers: &'a HeaderMap,
    /// The query parameters.
    pub query: Query,
    /// The host by which the client reached this node.
    pub host: Option<&'a str>,
    /// Who sent the request.
    pub caller: Caller,
    /// The client's address, if known.
    pub address: Option<IpAddr>,
    /// The scopes that a challenge asks for.
    pub wanted: Vec<RequiredScope>,
    /// The URL of the token endpoint for this client.
    pub realm: String,
    /// The body of the request, not yet read.
    pub body: &'a mut RequestBody,
}

impl Call<'_> {
    /// Whether only this client may cache the content.
    pub fn is_private(&self) -> bool {
        self.access.required() || self.headers.contains_key(http::header::AUTHORIZATION)
    }

    /// The request's repository and caller, as sources need them.
    pub fn context(&self, repository: &RepositoryName) -> RequestContext {
        let namespace = match self.entrance {
            Entrance::Client => {
                self.query.get("ns").filter(|name| (1..=NAMESPACE_BYTES_MAX).contains(&name.len()))
            }
            Entrance::Resolved(_) | Entrance::Member { .. } => None,
        };
        RequestContext {
            repository: repository.clone(),
            namespace: namespace.map(Into::into),
            host: self.host.map(Into::into),
            principal: self.caller.principal(),
            is_prefetch: false,
        }
    }

    /// The client program: its address and the first word of its `User-Agent`, such as `docker/26.1.5`.
    pub fn client(&self) -> ClientInfo {
        let agent = self.header(http::header::USER_AGENT).and_then(|agent| agent.split_whitespace().next());
        let agent = agent.filter(|agent| agent.len() <= AGENT_BYTES_MAX).map(Into::into);
        ClientInfo { address: self.address, agent }
    }

    /// The content that the caller may pull.
    pub fn gate(&self) -> Gate<'_> {
        match &self.entrance {
            Entrance::Client => self.registry.gate(&self.caller),
            Entrance::Resolved(repository) => self.registry.gate(&self.caller).only_for(repository),
            Entrance::Member { registry, shared } => registry.gate(&self.caller, shared),
        }
    }

    /// As [`Call::gate`], for a `GET` or `HEAD` below `/v2`, which may come from a tool that handles unsigned images.
    pub fn gate_for_tools(&self) -> Gate<'_> {
        self.read_back().map_or(self.gate(), |parts| self.gate().for_read_back(parts))
    }

    /// Whether the caller, as a pusher, may get an image of `repository` that the trust policy refuses.
    pub fn may_read_back(&self, repository: &RepositoryName) -> bool {
        let has_rule =
            self.registry.settings().policy.iter().any(|rule| rule.repositories.matches(repository.as_str()));
        (has_rule || self.read_back().is_some()) && self.caller.is_entitled(repository, Action::Push)
    }

    /// The blobs of a push that the node must read to translate its manifest. They cannot be signed yet.
    pub fn gate_for_push(&self) -> Gate<'_> {
        self.gate().with_permission(Action::Push).for_read_back(ReadBack::Everything)
    }

    /// The parts of a refused image that the client program needs. They are served only to a caller who may push.
    fn read_back(&self) -> Option<ReadBack> {
        if self.registry.settings().policy.is_empty() || self.header(UNVERIFIED) == Some("false") {
            return None;
        }
        let agent = self.header(http::header::USER_AGENT).unwrap_or_default();
        let is_any = |programs: &[&str]| programs.iter().any(|program| agent.starts_with(program));
        // An engine that has the manifest already pulls with one `HEAD`.
        let is_pull = self.is_from_engine() && !self.accepts_one_type();
        // `buildx imagetools` sends the default of containerd's library, which has no release number of its own.
        let is_imagetools = is_any(&["containerd/"]) && agent.ends_with("+unknown");
        if is_any(&["cosign/", "notation/"]) || self.header(UNVERIFIED) == Some("true") {
            Some(ReadBack::Everything)
        } else if is_any(&["skopeo/"]) {
            Some(ReadBack::Configs)
        } else if (*self.method == Method::HEAD && !is_pull)
            || is_imagetools
            || is_any(&["oras/", "crane/", "regclient/"])
        {
            Some(ReadBack::Manifests)
        } else {
            None
        }
    }

    /// Turns the refusal of a read into a challenge for `push` if that may lift it. Signing tools read with a token for
    /// `pull`, and a token of another server does not tell whether its user may push.
    pub fn challenge_to_read_back(&self, repository: &RepositoryName, error: ApiError) -> ApiError {
        let may_help = error.status == StatusCode::FORBIDDEN
            && self.read_back().is_some()
            && self.caller.is_entitled(repository, Action::Push)
            && !self.caller.has_permission(repository, Action::Push);
        if !may_help {
            return error;
        }
        let scope =
            RequiredScope { repository: Some(repository.clone()), actions: vec![Action::Pull, Action::Push] };
        let mut challenge = self.challenge_for(&[scope]);
        challenge.body = error.body;
        challenge
    }

    /// Whether the client is docker, containerd or BuildKit.
    pub fn is_from_engine(&self) -> bool {
        let agent = self.header(http::header::USER_AGENT).unwrap_or_default();
        ["docker/", "containerd/", "buildkit/"].iter().any(|program| agent.starts_with(program))
    }

    /// Whether this may be the `HEAD` of a manifest after which a client skips its push if the manifest exists.
    pub fn may_precede_push(&self, is_by_digest: bool) -> bool {
        if *self.method != Method::HEAD {
            return false;
        }
        let agent = self.header(http::header::USER_AGENT).unwrap_or_default();
        self.accepts_one_type()
            // crane, ko and kaniko pull with GET.
            || agent.contains("go-containerregistry")
            || (is_by_digest && (agent.starts_with("oras") || agent.starts_with("Helm/")))
    }

    /// containerd and BuildKit name the one type that they are about to push; for a pull they name all types.
    fn accepts_one_type(&self) -> bool {
        let types = self.header(http::header::ACCEPT).and_then(|accept| accept.strip_suffix(", */*"));
        types.is_some_and(|types| !types.contains(','))
    }

    /// The single value of a header, if it is text.
    pub fn header(&self, name: impl Into<HeaderName>) -> Option<&str> {
        self.headers.get(name.into())?.to_str().ok()
    }

    /// Checks that the caller may do `action` in `repository`. A user whom the rules forbid it gets `403`. Anyone else
    /// gets a challenge, as a token with more scopes may help.
    pub fn require(&self, repository: &RepositoryName, action: Action) -> Result<(), ApiError> {
        if self.caller.may(repository, action) {
            return Ok(());
        }
        let is_known = !self.access.required() || self.caller.user().is_some() || self.caller.has_token();
        if is_known && self.caller.is_barred(action) {
            let message = match self.caller.is_barred(Action::Push) {
                true => "this registry is a pull-through cache, and takes no changes",
                false => "deleting is off; REGISTRY_STORAGE_DELETE_ENABLED=true turns it on",
            };
            let refusal = ApiError::new(StatusCode::METHOD_NOT_ALLOWED, ErrorCode::Unsupported, message);
            return Err(refusal.with(http::header::ALLOW, "GET, HEAD"));
        }
        if !self.access.required() && Namespace::of(repository.as_str()) == Some(Namespace::Volumes) {
            let message = "volumes need a login, and this registry has none: run `dockless` as the node's user on its \
                           machine, or turn logins on";
            return Err(ApiError::about(
                StatusCode::FORBIDDEN,
                ErrorCode::Denied,
                message,
                repository.as_str(),
            ));
        }
        if self.caller.user().is_some() && !self.caller.is_entitled(repository, action) {
            let mut message = format!("{} may not {} here", self.caller.subject(), action.as_str());
            let mut allowed = if action == Action::Push { self.caller.push_patterns() } else { Vec::new() };
            allowed.truncate(NAMED_PATTERNS_MAX);
            if !allowed.is_empty() {
                message = format!("{message}, but for example to {}", allowed.join(", "));
            }
            return Err(ApiError::about(
                StatusCode::FORBIDDEN,
                ErrorCode::Denied,
                message,
                repository.as_str(),
            ));
        }
        Err(self.challenge())
    }

    /// Checks that the caller may see the images of a repository decrypted. Who may see ciphertext need not be allowed to see plain text, so what everybody may do does not count.
    pub fn require_plain_text(&self, encrypted: &RepositoryName) -> Result<(), ApiError> {
        if self.caller.principal() == dockless_registry::Principal::Owner {
            return Ok(());
        }
        let denied = |why: String| Err(dockless_registry::Error::Denied(why).into());
        // A mirror or an NDN producer would store what it gets, and serve it to others.
        if self.header(http::header::USER_AGENT).is_some_and(|agent| agent.starts_with("dockless/")) {
            return denied(format!(
                "decrypted images are not passed to other nodes: use {encrypted}, and a key there"
            ));
        }
        if !self.access.required() {
            return if self.may_see_state() {
                Ok(())
            } else {
                denied(
                    "without logins, decrypted images are served only to this machine, at localhost"
                        .to_owned(),
                )
            };
        }
        if self.caller.user().is_none() {
            return Err(self.challenge());
        }
        if !self.caller.has_own_right(encrypted, Action::Pull) {
            return denied(format!(
                "{} has no permission of their own to pull from {encrypted}",
                self.caller.subject()
            ));
        }
        self.require(encrypted, Action::Pull)
    }

    /// Checks that the caller may manage the node.
    pub fn require_administrator(&self) -> Result<(), ApiError> {
        if self.caller.is_administrator() {
            return Ok(());
        }
        if self.access.required() && self.caller.user().is_none() {
            return Err(self.challenge());
        }
        let message = "only administrators may do this, or `dockless` on the node's own machine";
        Err(ApiError::new(StatusCode::FORBIDDEN, ErrorCode::Denied, message))
    }

    /// Whether the caller may see the state of the node: other nodes, disk space, pulls. Administrators may. Without a
    /// login there are none, so everybody on the node's own machine may. The host is checked, because a page from
    /// elsewhere can give its own name the address of this machine. A forwarded request is never local.
    pub fn may_see_state(&self) -> bool {
        let is_here = || {
            self.address.is_some_and(|address| address.to_canonical().is_loopback())
                && self.host.is_some_and(is_loopback)
                && !is_forwarded(self.headers)
                && !self.headers.contains_key(crate::reply::AGENT)
        };
        self.caller.is_administrator() || (!self.access.required() && is_here())
    }

    /// Checks [`Call::may_see_state`].
    pub fn require_state(&self) -> Result<(), ApiError> {
        if self.may_see_state() { Ok(()) } else { self.require_administrator() }
    }

    /// Checks that the caller may list repositories.
    pub fn require_list(&self) -> Result<(), ApiError> {
        if self.caller.may_list() {
            return Ok(());
        }
        if self.caller.user().is_some() && !self.caller.is_entitled_to_list() {
            let message = format!("{} may not list the repositories", self.caller.subject());
            return Err(ApiError::new(StatusCode::FORBIDDEN, ErrorCode::Denied, message));
        }
        Err(self.challenge())
    }

    /// Checks that the caller may read from `repository`, which needs the right to pull. For a `HEAD`, the right to
    /// push or delete is enough: clients check first whether the content exists.
    pub fn require_read(&self, repository: &RepositoryName) -> Result<(), ApiError> {
        let changes = [Action::Push, Action::Delete];
        if *self.method == Method::HEAD {
            if changes.iter().any(|action| self.caller.may(repository, *action)) {
                return Ok(());
            }
            let entitled = |action: &Action| self.caller.is_entitled(repository, *action);
            if !entitled(&Action::Pull)
                && let Some(action) = changes.into_iter().find(entitled)
            {
                // A challenge for `pull` alone would lead to a token that grants nothing.
                let actions = vec![Action::Pull, action];
                return Err(
                    self.challenge_for(&[RequiredScope { repository: Some(repository.clone()), actions }])
                );
            }
        }
        self.require(repository, Action::Pull)
    }

    /// `401` with a challenge for what the request needs.
    pub fn challenge(&self) -> ApiError {
        self.challenge_for(&self.wanted)
    }

    /// `401` with a challenge for these scopes.
    pub fn challenge_for(&self, wanted: &[RequiredScope]) -> ApiError {
        let why = if self.caller.is_expired() {
            ChallengeReason::Invalid
        } else if self.headers.contains_key(http::header::AUTHORIZATION) {
            ChallengeReason::Insufficient
        } else {
            ChallengeReason::Missing
        };
        challenge::unauthorized(&self.realm, self.access.service(), wanted, why)
    }

    /// The entity tags of a conditional header, without quotes; `*` is returned as it is.
    pub fn entity_tags(&self, name: HeaderName) -> impl Iterator<Item = &str> {
        let values = self.headers.get_all(name).iter().filter_map(|value: &HeaderValue| value.to_str().ok());
        let tags = values.flat_map(|value| value.split(',')).map(str::trim).filter(|tag| !tag.is_empty());
        tags.map(|tag| tag.trim_matches('"'))
    }
}

impl Query {
    /// The parameter `n`, the page size. The list caps large values.
    ///
    /// # Errors
    /// `400` unless it is a whole number.
    pub fn page_size(&self) -> Result<Option<usize>, ApiError> {
        match self.get("n") {
            None => Ok(None),
            Some(text) if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) => {
                Ok(Some(text.parse().unwrap_or(usize::MAX)))
            }
            Some(_) => Err(ApiError::bad(ErrorCode::PaginationNumberInvalid, "n is not a whole number")),
        }
    }
}

/// Whether a host, with or without a port, is a name or address of the machine itself.
fn is_loopback(host: &str) -> bool {
    let (name, port) = host.rsplit_once(':').unwrap_or((host, ""));
    let name = if port.bytes().all(|byte| byte.is_ascii_digit()) { name } else { host };
    let address = name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
    name == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_the_own_machine_are_known() {
        for host in ["localhost", "localhost:5000", "127.0.0.1:5000", "127.1.2.3", "[::1]:5000", "[::1]"] {
            assert!(is_loopback(host), "{host}");
        }
        for host in ["", "registry.lan:5000", "localhost.example.org", "192.0.2.1:5000", "[2001:db8::1]:5000"]
        {
            assert!(!is_loopback(host), "{host}");
        }
    }
}
