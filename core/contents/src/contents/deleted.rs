//! Leaves deleted images out of the lists of callers who may not see them.

use dockless_access::Caller;
use dockless_fetch::RequestContext;
use dockless_local::{Error, PAGE_ITEMS_MAX, Page, signature_subject};
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_runtime::BoxFuture;

use crate::contents::Contents;
use crate::stored::deleted::{are_shown, is_tagged, names_untagged};

/// The manifests of a layer that are looked at. A layer that is left out wrongly costs only a delta.
const PARENTS_MAX: usize = 64;

impl Contents {
    /// Whether a caller is shown the deleted and untagged images of a repository.
    #[must_use]
    pub fn shows_deleted(&self, caller: &Caller, repository: &RepositoryName) -> bool {
        are_shown(caller, repository)
    }

    /// Whether a list for this caller may name a manifest.
    pub fn shows_image(
        &self,
        caller: &Caller,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<bool, Error> {
        Ok(are_shown(caller, repository) || is_tagged(&self.local.view()?, repository, digest)?)
    }

    /// Whether a list for this caller may name a layer.
    pub fn shows_layer(
        &self,
        caller: &Caller,
        repository: &RepositoryName,
        layer: &Digest,
    ) -> Result<bool, Error> {
        if are_shown(caller, repository) {
            return Ok(true);
        }
        let view = self.local.view()?;
        for manifest in view.referencing(repository, layer, PARENTS_MAX)? {
            if is_tagged(&view, repository, &manifest)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Those of `tags` that a list for this caller may have. A mirror lists what its upstream lists.
    pub fn shown_tags(
        &self,
        caller: &Caller,
        repository: &RepositoryName,
        tags: Vec<Tag>,
    ) -> Result<Vec<Tag>, Error> {
        if !tags.iter().any(|tag| signature_subject(tag).is_some())
            || are_shown(caller, repository)
            || self.fetcher.sources.is_mirrored(repository)
        {
            return Ok(tags);
        }
        let view = self.local.view()?;
        let mut shown = Vec::with_capacity(tags.len());
        for tag in tags {
            if !names_untagged(&view, repository, &tag)? {
                shown.push(tag);
            }
        }
        Ok(shown)
    }

    /// [`Contents::shown_tags`] for a page of [`Contents::tags`], or of [`Contents::newest_tags`] with `filter`.
    ///
    /// The cursor of a page names its last tag. If that is left out, the page goes on to the next tag that is shown.
    pub fn shown_page<'a>(
        &'a self,
        caller: &'a Caller,
        context: &'a RequestContext,
        filter: Option<&'a str>,
        mut page: Page<Tag>,
    ) -> BoxFuture<'a, Result<Page<Tag>, Error>> {
        Box::pin(async move {
            let shown = |tags: &[Tag]| self.shown_tags(caller, &context.repository, tags.to_vec());
            let mut items = shown(&page.items)?;
            while page.items.last().is_some_and(|last| items.last() != Some(last))
                && let Some(cursor) = page.next.take()
            {
                page = self.tags_after(context, filter, PAGE_ITEMS_MAX, &cursor).await?;
                let first = shown(&page.items)?.into_iter().next();
                if let Some(at) = page.items.iter().position(|tag| Some(tag) == first.as_ref()) {
                    page = self.tags_after(context, filter, at + 1, &cursor).await?;
                    items.extend(shown(&page.items)?);
                }
            }
            Ok(Page { items, next: page.next })
        })
    }

    async fn tags_after(
        &self,
        context: &RequestContext,
        filter: Option<&str>,
        n: usize,
        cursor: &str,
    ) -> Result<Page<Tag>, Error> {
        match filter {
            Some(filter) => Ok(self.newest_tags(context, filter, n, Some(cursor)).await?.with_gap().0),
            None => self.tag_page(context, Some(n), Some(cursor)).await,
        }
    }
}
