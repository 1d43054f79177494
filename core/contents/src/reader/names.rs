//! Finds the repositories that a name in a request may mean: a pushed repository, or the mirror of an upstream
//! registry.
//!
//! Servers call these functions through the `Gate`, which also checks permissions. A swarm is a group of nodes, its
//! members, that form one registry. `fetcher.names` learns of the pushes to other members.

use dockless_fetch::{RequestContext, UpstreamName, public_name};
use dockless_local::Error;
use dockless_oci::{Reference, RepositoryName};
use dockless_runtime::BoxFuture;

use crate::reader::Reader;

impl Reader {
    /// The repositories that a client may mean, the most likely first.
    ///
    /// `library/alpine` can mean the repository on docker.io, unless that name has or had images here, or is being
    /// moved in. `reference` is the requested tag or digest.
    pub fn meant<'a>(
        &'a self,
        context: &'a RequestContext,
        reference: Option<&'a Reference>,
    ) -> BoxFuture<'a, Result<Vec<RequestContext>, Error>> {
        Box::pin(async move {
            let Some(UpstreamName { repository, explicit }) = self.fetcher.upstream_name(context) else {
                return Ok(vec![context.clone()]);
            };
            let asked = &context.repository;
            let upstream = RequestContext { repository, namespace: None, ..context.clone() };
            // `explicit` means that the client has named the upstream registry.
            if explicit {
                // Also offer the name as it was requested, if it is an alias such as `index.docker.io/app`. Somebody
                // may have pushed to the alias before a member became a mirror.
                let is_alias = context.namespace.is_none() && upstream.repository != *asked;
                if is_alias && self.was_pushed_to(asked)? {
                    return Ok(vec![upstream, context.clone()]);
                }
                return Ok(vec![upstream]);
            }
            let is_by_digest = matches!(reference, Some(Reference::Digest(_)));
            if !is_by_digest && let Some(names) = &self.fetcher.names.0 {
                // Ask the other members for all tags, because any pushed tag hides the upstream repository. If this
                // node already stores pushed content under the name, the requested tag is enough.
                let has_pushed_content =
                    self.local.view()?.usage(asked)?.manifests > 0 && self.was_pushed_to(asked)?;
                match reference {
                    Some(tag) if has_pushed_content => names.catch_up(asked, std::slice::from_ref(tag)).await,
                    // A mirror also serves its upstream while members are away.
                    _ => drop(names.look_up_tags(asked).await),
                }
            }
            // Look into the ledger again afterwards, because the repository may have arrived meanwhile.
            let is_arriving =
                !is_by_digest && !self.is_own(asked)? && self.fetcher.sources.hand_over(asked).await?;
            if is_arriving || self.is_own(asked)? {
                return Ok(vec![context.clone()]);
            }
            // Try the local repository first: a digest means the same content in both, and a copy here saves an
            // upstream request.
            if is_by_digest && self.local.view()?.repository_exists(asked)? {
                return Ok(vec![context.clone(), upstream]);
            }
            Ok(vec![upstream, context.clone()])
        })
    }

    /// The local repository with images that were imported from another registry, if the client may mean that
    /// repository and only other members of a swarm can have it.
    pub fn imported_elsewhere(&self, context: &RequestContext) -> Option<UpstreamName> {
        self.fetcher.names.0.as_ref()?;
        let name = public_name::imported(context)?;
        if self.fetcher.upstream_name(context).is_some() {
            return None;
        }
        if name.explicit {
            return Some(name);
        }
        if self.is_own(&context.repository).ok()? { None } else { Some(name) }
    }

    /// Whether a name has or had pushed images, so that it never stands for the repository of another registry.
    fn is_own(&self, repository: &RepositoryName) -> Result<bool, Error> {
        Ok(self.was_pushed_to(repository)? || self.local.view()?.is_reserved(repository)?)
    }

    /// Whether a repository exists because of a push. On a member of a swarm, a repository can also exist because pulls
    /// have cached copies in it.
    fn was_pushed_to(&self, repository: &RepositoryName) -> Result<bool, Error> {
        let view = self.local.view()?;
        let usage = view.usage(repository)?;
        if usage.tags > 0 || self.local.unrecorded.any_target(&view, repository, |_| true) {
            return Ok(true);
        }
        if usage.manifests == 0 {
            // Blobs without a manifest mean that the first push has begun.
            return Ok(usage.blobs > 0);
        }
        Ok(view.member()?.is_none() || view.knows_push_to(repository)?)
    }
}
