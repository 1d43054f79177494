//! Decides which repositories other members may read, and whose changes this node accepts.

use std::sync::Arc;

use dockless_meta::NameChange;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_registry::{Access, Error, Principal, Registry, WITHDRAWN_PREFIX};
use dockless_transport::Member;

use crate::settings::{Private, Settings};

/// The number of repositories that are read from the metadata store at once.
const PAGE: usize = 1_000;

/// The maximum number of repositories that are examined when looking for a shared repository that contains a digest.
const REPOSITORIES_MAX: usize = 1_000;

/// This node's rules for sharing with other members.
#[derive(Clone)]
pub struct Sharing {
    pub settings: Arc<Settings>,
    pub access: Arc<Access>,
    pub registry: Registry,
    /// Whether this node uses the user accounts that the members of its swarm share.
    pub shares_accounts: bool,
}

impl Sharing {
    /// Whether this node has access control.
    pub fn has_accounts(&self) -> bool {
        self.access.required()
    }

    /// Whether a member may read a repository of this node. Public repositories are shared with all members, and
    /// private ones by default only with members that have the same accounts.
    pub fn may_read(&self, member: Option<&Member>, repository: &RepositoryName) -> bool {
        let name = repository.as_str();
        if !self.is_offered(repository) {
            return false;
        }
        let is_public = self.access.may_pull(&Principal::Anonymous, name)
            && !self.registry.is_private_upstream(repository);
        if is_public {
            return true;
        }
        let Some(member) = member else { return false };
        if !member.accounts {
            return false;
        }
        self.settings.private == Private::Members
            || (member.shares_accounts && self.is_for_same_accounts(repository))
    }

    /// Whether a repository is private, and exchanged with the members that have the same accounts.
    fn is_for_same_accounts(&self, repository: &RepositoryName) -> bool {
        self.settings.private == Private::Shared
            && self.shares_accounts
            && !self.access.may_pull(&Principal::Anonymous, repository.as_str())
            && !self.registry.is_private_upstream(repository)
    }

    /// Whether some members get private repositories.
    pub fn shares_private(&self) -> bool {
        self.settings.private == Private::Members
            || (self.settings.private == Private::Shared && self.shares_accounts && self.has_accounts())
    }

    /// Whether a member's view of a repository is ignored. On a member with other accounts, the name of the
    /// repository's owner may belong to a different user.
    pub fn excludes(&self, member: &Member, repository: &RepositoryName) -> bool {
        !member.shares_accounts
            && !self.settings.is_writer(&member.node)
            && self.is_for_same_accounts(repository)
    }

    /// Whether this node exchanges anything about a repository with other members.
    pub fn is_shared(&self, repository: &RepositoryName) -> bool {
        self.is_offered(repository)
            && (self.settings.private == Private::Members
                || self.access.may_pull(&Principal::Anonymous, repository.as_str())
                || self.is_for_same_accounts(repository))
    }

    /// Whether a repository stays on this node only because it needs a login, and not because `swarm.share` leaves it
    /// out.
    pub fn is_withheld_as_private(&self, repository: &RepositoryName) -> bool {
        self.is_offered(repository) && !self.is_shared(repository)
    }

    /// Whether this node accepts a change of a tag.
    ///
    /// A node with access control accepts only changes of nodes with access control, and of configured writers.
    /// Otherwise anybody could overwrite its protected tags through a node without access control.
    pub(crate) fn accepts(&self, change: &NameChange) -> bool {
        !self.has_accounts() || change.accounts || self.settings.is_writer(&change.stamp.node)
    }

    /// Whether a member is trusted for answers that no digest can verify, such as the target of a tag.
    pub fn trusts_names_of(&self, member: &Member) -> bool {
        !self.has_accounts() || member.accounts || self.settings.is_writer(&member.node)
    }

    /// Whether this node's access control is at least as strict as a member's, so that the member trusts every node
    /// that this one trusts.
    pub fn is_as_strict_as(&self, member: &Member) -> bool {
        if !member.accounts {
            return true;
        }
        self.has_accounts() && (self.shares_accounts || !member.shares_accounts)
    }

    /// The shared repositories of which this node has a manifest.
    pub fn shared_here(&self) -> Result<Vec<RepositoryName>, Error> {
        self.repositories_here(|repository| self.is_shared(repository))
    }

    /// The pushed repositories that the settings keep on this node alone.
    pub fn unshared_here(&self) -> Result<Vec<RepositoryName>, Error> {
        self.repositories_here(|name| !self.is_shared(name) && !self.registry.is_mirrored(name))
    }

    /// The repositories that are not a cache of an upstream registry.
    pub fn pushed_here(&self) -> Result<Vec<RepositoryName>, Error> {
        self.repositories_here(|name| !self.registry.is_mirrored(name))
    }

    fn repositories_here(
        &self,
        is_wanted: impl Fn(&RepositoryName) -> bool,
    ) -> Result<Vec<RepositoryName>, Error> {
        let view = self.registry.stored().view()?;
        let mut found = Vec::new();
        let mut after = None;
        loop {
            let page = view.repositories(after.as_deref(), PAGE)?;
            let Some(last) = page.last() else { return Ok(found) };
            after = Some(last.to_string());
            found.extend(page.into_iter().filter(&is_wanted));
        }
    }

    /// A repository that contains a blob and is shared with the member.
    pub fn shared_holder(
        &self,
        member: Option<&Member>,
        digest: &Digest,
    ) -> Result<Option<RepositoryName>, Error> {
        let holders = self.registry.stored().view()?.blob_holders(digest, None, REPOSITORIES_MAX)?;
        Ok(holders.into_iter().find(|name| self.may_read(member, name)))
    }

    /// Whether this node has a digest in any repository that the member may read. Always false for a tag.
    pub fn has(&self, member: Option<&Member>, name: &Reference) -> Result<bool, Error> {
        let Reference::Digest(digest) = name else { return Ok(false) };
        let view = self.registry.stored().view()?;
        let mut holders = view.blob_holders(digest, None, REPOSITORIES_MAX)?;
        holders.extend(view.manifest_holders(digest, REPOSITORIES_MAX)?);
        Ok(holders.iter().any(|repository| self.may_read(member, repository)))
    }

    /// Whether a repository may leave this node at all.
    pub fn is_offered(&self, repository: &RepositoryName) -> bool {
        let name = repository.as_str();
        !name.starts_with(WITHDRAWN_PREFIX) && self.settings.share.iter().any(|pattern| pattern.matches(name))
    }
}
