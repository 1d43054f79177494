//! The repositories that a name in a request may mean. Servers get them from the `Gate`, which adds the permissions.

use dockless_fetch::{RequestContext, UpstreamName, public_name};
use dockless_local::Error;
use dockless_oci::{Reference, RepositoryName};
use dockless_runtime::BoxFuture;

use crate::reader::Reader;

impl Reader {
    /// The repositories that a client may mean, the most likely first.
    ///
    /// `library/alpine` can mean the repository on docker.io, unless somebody has pushed to that name. `reference` is
    /// the requested tag or digest.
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
            if explicit {
                // Somebody may have pushed to an alias such as `index.docker.io/app` before a member became a mirror.
                let is_alias = context.namespace.is_none() && upstream.repository != *asked;
                if is_alias && self.was_pushed_to(asked)? {
                    return Ok(vec![upstream, context.clone()]);
                }
                return Ok(vec![upstream]);
            }
            let is_by_digest = matches!(reference, Some(Reference::Digest(_)));
            if !is_by_digest && let Some(names) = &self.fetcher.names.0 {
                // Any tag that was pushed to another node hides the upstream repository, not only the requested one.
                let is_held = self.local.view()?.usage(asked)?.manifests > 0 && self.was_pushed_to(asked)?;
                let wanted = if is_held { reference.map(std::slice::from_ref) } else { None };
                names.refresh(asked, wanted).await;
            }
            if self.was_pushed_to(asked)? {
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

    /// The imported repository that a client may mean, if only other members of a swarm can have it.
    pub fn imported_elsewhere(&self, context: &RequestContext) -> Option<UpstreamName> {
        self.fetcher.names.0.as_ref()?;
        let name = public_name::imported(context)?;
        if self.fetcher.upstream_name(context).is_some() {
            return None;
        }
        if name.explicit {
            return Some(name);
        }
        let was_pushed = self.was_pushed_to(&context.repository).ok()?;
        if was_pushed { None } else { Some(name) }
    }

    /// Whether a repository exists because of a push. A member of a swarm also has copies that pulls have left.
    fn was_pushed_to(&self, repository: &RepositoryName) -> Result<bool, Error> {
        let view = self.local.view()?;
        let usage = view.usage(repository)?;
        if usage.tags > 0 {
            return Ok(true);
        }
        if usage.manifests == 0 {
            // The first push has begun.
            return Ok(usage.blobs > 0);
        }
        Ok(view.member()?.is_none() || view.knows_push_to(repository)?)
    }
}
