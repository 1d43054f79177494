//! Resolves the repository name in a request, and checks the caller's permission for the resolved repository. A `Gate`
//! represents one caller's access to the registry.
//!
//! One repository has several spellings: a client may write `docker.io/you/app` as `you/app`. Permissions are for
//! repositories, so a server that checked one spelling and read another would give private images away. Therefore:
//!
//! - Only a [`Gate`] resolves a name, and it returns a [`RequestContext`] only for a repository that its caller may read.
//! - Where another check has admitted a request, as for members and the clients of agents, the gate is bound to the
//!   checked repository by [`Gate::only_for`]. It then takes names literally, and refuses every other repository.
//!
//! For example, suppose that this node has `docker.io/you/app`. A member that may read `you/app` and asks for that name
//! gets 404. The member must resolve its client's short name itself and ask for the full name, whose permission is
//! checked separately.
//!
//! A *member* is another node of the same swarm or cluster. An *agent* is a node that caches images for one machine.

use dockless_access::Action;
use dockless_fetch::{RequestContext, UpstreamName};
use dockless_local::Error;
use dockless_oci::{Reference, RepositoryName};
use dockless_runtime::BoxFuture;

use super::Gate;

/// A repository that the name in a request may mean.
pub enum Meaning {
    /// The caller may read the repository.
    Readable(RequestContext),
    /// The caller may not read the repository, or needs a token for it.
    Refused(RepositoryName),
}

impl<'a> Gate<'a> {
    /// Binds the gate to `repository`, to which the request's name has been resolved. A gate that is already bound
    /// keeps its repository.
    #[must_use]
    pub fn only_for(self, repository: &'a RepositoryName) -> Self {
        Self { resolved: self.resolved.or(Some(repository)), ..self }
    }

    /// The repositories that a request may mean, in the order in which to try them. `reference` is the requested tag or
    /// digest.
    pub fn resolve(
        self,
        asked: &'a RequestContext,
        reference: Option<&'a Reference>,
    ) -> BoxFuture<'a, Result<Vec<Meaning>, Error>> {
        Box::pin(async move {
            let meant = match self.resolved {
                Some(_) => vec![asked.clone()],
                None => self.registry.views.reader.meant(asked, reference).await?,
            };
            self.check_meanings(asked, meant)
        })
    }

    /// Asks the upstream whether the cached repository that a read may mean is public, if the caller's permission
    /// depends on that. Must precede the permission checks of the read.
    pub fn confirm_public(
        self,
        asked: &'a RequestContext,
        reference: Option<&'a Reference>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let fetcher = &self.registry.fetcher;
            let Some(UpstreamName { repository, .. }) = fetcher.sources.upstream_name(asked) else { return };
            if !self.caller.awaits_upstream(&repository) {
                return;
            }
            // The upstream must not learn the names of this registry's own repositories.
            let meant = self.registry.views.reader.meant(asked, reference).await.unwrap_or_default();
            if meant.iter().any(|context| context.repository == repository) {
                fetcher.visibilities.check(&repository, reference).await;
            }
        })
    }

    /// The repository of an upstream registry that a request may mean, even if a local repository has the same name.
    #[must_use]
    pub fn upstream_name(self, asked: &RequestContext) -> Option<UpstreamName> {
        match self.resolved {
            Some(_) => None,
            None => self.registry.fetcher.upstream_name(asked),
        }
    }

    /// The imported repository that a request may mean, if only other members of a swarm can have it.
    #[must_use]
    pub fn imported_elsewhere(self, asked: &RequestContext) -> Option<UpstreamName> {
        match self.resolved {
            Some(_) => None,
            None => self.registry.views.reader.imported_elsewhere(asked),
        }
    }

    /// Checks the caller's permission for each of the repositories (`meant`) that the request `asked` may mean.
    pub(super) fn check_meanings(
        self,
        asked: &RequestContext,
        meant: Vec<RequestContext>,
    ) -> Result<Vec<Meaning>, Error> {
        let has_alternative = meant.len() > 1;
        let mut meanings = Vec::new();
        for context in meant {
            let repository = &context.repository;
            let is_as_asked = *repository == asked.repository;
            let permitted = if is_as_asked {
                self.require_any(repository)
            } else {
                self.require(repository, Action::Pull)
            };
            if permitted.is_ok() {
                meanings.push(Meaning::Readable(context));
                continue;
            }
            // Leave out a forbidden alternative that this node neither mirrors nor stores. Otherwise, as soon as
            // another member mirrors a registry, every unknown name would be reported as forbidden.
            let is_here = self.registry.is_mirrored(repository)
                || self.registry.local.view()?.repository_exists(repository)?;
            if is_as_asked || is_here || !has_alternative {
                meanings.push(Meaning::Refused(context.repository));
            }
        }
        Ok(meanings)
    }

    /// Fails if the gate is bound to a different repository.
    pub(super) fn require_resolved(self, repository: &RepositoryName) -> Result<(), Error> {
        match self.resolved {
            Some(resolved) if resolved != repository => {
                Err(Error::Denied(format!("this request is for {resolved}, not for {repository}")))
            }
            _ => Ok(()),
        }
    }
}

impl Meaning {
    /// The repository, whether or not the caller may read it.
    #[must_use]
    pub fn repository(&self) -> &RepositoryName {
        match self {
            Self::Readable(context) => &context.repository,
            Self::Refused(repository) => repository,
        }
    }
}
