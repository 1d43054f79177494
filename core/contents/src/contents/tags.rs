//! Lists the tags of a repository.
//!
//! The list includes the tags of the registry's other member nodes, which `fetcher.names` merges into this node's
//! database. It also includes the tags of *sources*, such as upstream registries and container engines.

use dockless_fetch::RequestContext;
use dockless_local::{Checked, Error, PAGE_ITEMS_MAX, Page};
use dockless_oci::{RepositoryName, Tag};
use dockless_runtime::BoxFuture;

use crate::contents::Contents;

impl Contents {
    /// One page of the tags of a repository, in byte order. The page begins after the tag `last`, which need not exist.
    ///
    /// The page has at most `n` items, and never more than [`PAGE_ITEMS_MAX`]. It includes the tags of the sources that
    /// answer in time.
    pub fn tags<'a>(
        &'a self,
        context: &'a RequestContext,
        n: Option<usize>,
        last: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Checked<Page<Tag>>, Error>> {
        self.unless_renaming(&context.repository, self.present_tags(context, n, last))
    }

    fn present_tags<'a>(
        &'a self,
        context: &'a RequestContext,
        n: Option<usize>,
        last: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Checked<Page<Tag>>, Error>> {
        let read = async move {
            let limit = n.unwrap_or(PAGE_ITEMS_MAX).min(PAGE_ITEMS_MAX);
            let here = self.tags_here(&context.repository, limit, last);
            self.tags_of_sources(context).await.map(|elsewhere| match here {
                Ok(here) => Ok(here.merged(elsewhere.unwrap_or_default(), last, limit)),
                Err(Error::NameUnknown) => Ok(Page::default().merged(elsewhere?, last, limit)),
                Err(error) => Err(error),
            })
        };
        self.list_of_tags(&context.repository, Box::pin(read))
    }

    /// Like [`Contents::tags`], but does not check for completeness: it lists the tags of the members that answer.
    pub fn tag_page<'a>(
        &'a self,
        context: &'a RequestContext,
        n: Option<usize>,
        last: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Page<Tag>, Error>> {
        Box::pin(async move { Ok(self.present_tags(context, n, last).await?.with_gap().0) })
    }

    /// The tags that the sources have, unsorted. [`Error::NameUnknown`] if none has the repository.
    pub(super) async fn tags_of_sources(&self, context: &RequestContext) -> Checked<Result<Vec<Tag>, Error>> {
        if self.fetcher.sources.is_empty() {
            return Checked::current(Err(Error::NameUnknown));
        }
        self.fetcher.lists.available_tags(context).await
    }

    /// Like [`Contents::tags`], but waits for the whole list of an upstream registry. Without it, the tags here are marked as stale.
    ///
    /// This protects programs that copy or update images based on the list, which would mistake a missing tag for a
    /// deleted tag.
    pub fn all_tags<'a>(
        &'a self,
        context: &'a RequestContext,
        n: Option<usize>,
        last: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Checked<Page<Tag>>, Error>> {
        if !self.fetcher.sources.is_mirrored(&context.repository) {
            return self.tags(context, n, last);
        }
        Box::pin(async move {
            let limit = n.unwrap_or(PAGE_ITEMS_MAX).min(PAGE_ITEMS_MAX);
            let upstream = self.fetcher.lists.paged_tags(context, last.is_some()).await;
            let (here, (tags, freshness)) = match (self.tags_here(&context.repository, limit, last), upstream)
            {
                (here, Err(Error::NameUnknown)) => return here.map(Checked::current),
                (Err(Error::NameUnknown), listed) => (Page::default(), listed?),
                (here, listed) => (here?, listed?),
            };
            Ok(Checked::new(here.merged(tags.iter().cloned(), last, limit), Ok(freshness)))
        })
    }

    /// The tags that container engines have in a repository, whether or not this node also stores them.
    pub fn tags_of_engines<'a>(&'a self, context: &'a RequestContext) -> BoxFuture<'a, Vec<Tag>> {
        Box::pin(async move { self.fetcher.lists.tags_of_engines(context).await })
    }

    fn tags_here(
        &self,
        repository: &RepositoryName,
        limit: usize,
        last: Option<&str>,
    ) -> Result<Page<Tag>, Error> {
        let view = self.local.view()?;
        if !view.repository_exists(repository)? {
            return Err(Error::NameUnknown);
        }
        if limit == 0 {
            return Ok(Page::default());
        }
        let items: Vec<Tag> = view.tags(repository, last, limit)?.into_iter().map(|(tag, _)| tag).collect();
        let next = match items.last() {
            Some(last)
                if items.len() == limit && !view.tags(repository, Some(last.as_str()), 1)?.is_empty() =>
            {
                Some(last.to_string())
            }
            _ => None,
        };
        Ok(Page { items, next })
    }
}
