//! Tags: listing them, and setting them to existing manifests.

use dockless_meta::command::Command;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};

use crate::error::Error;
use crate::page::{PAGE_ITEMS_MAX, Page};
use crate::registry::Registry;
use crate::source::RequestContext;
use crate::statistics::Content;

impl Registry {
    /// One page of the tags of a repository, in byte order, after `last` (which need not exist). It has at most `n`
    /// items, and at most [`PAGE_ITEMS_MAX`]. Tags of sources that answer in time are included.
    pub async fn tags(
        &self,
        context: &RequestContext,
        n: Option<usize>,
        last: Option<&str>,
    ) -> Result<Page<Tag>, Error> {
        let limit = n.unwrap_or(PAGE_ITEMS_MAX).min(PAGE_ITEMS_MAX);
        self.mirror.names.refresh(&context.repository, None).await;
        let here = self.tags_here(&context.repository, limit, last);
        let listed = if self.mirror.is_empty() {
            here
        } else {
            match (here, self.mirror.available_tags(context).await) {
                (Ok(here), elsewhere) => Ok(here.merged(elsewhere.unwrap_or_default(), last, limit)),
                (Err(Error::NameUnknown), elsewhere) => {
                    elsewhere.map(|tags| Page::default().merged(tags, last, limit))
                }
                (Err(error), _) => Err(error),
            }
        };
        self.mirror.unless_unreachable(&context.repository, None, listed).await
    }

    /// Like [`Registry::tags`], but for a mirrored repository the list of its registry is complete, or there is an
    /// error. Programs that copy or update by this list would take a missing tag for a deleted one.
    pub async fn all_tags(
        &self,
        context: &RequestContext,
        n: Option<usize>,
        last: Option<&str>,
    ) -> Result<Page<Tag>, Error> {
        if !self.is_mirrored(&context.repository) {
            return self.tags(context, n, last).await;
        }
        let limit = n.unwrap_or(PAGE_ITEMS_MAX).min(PAGE_ITEMS_MAX);
        let upstream = self.mirror.paged_tags(context, last.is_some()).await;
        match (self.tags_here(&context.repository, limit, last), upstream) {
            (here, Err(Error::NameUnknown)) => here,
            (Err(Error::NameUnknown), tags) => Ok(Page::default().merged(tags?.iter().cloned(), last, limit)),
            (here, tags) => Ok(here?.merged(tags?.iter().cloned(), last, limit)),
        }
    }

    /// The tags of container engines for a repository, including those that the node has too.
    pub async fn tags_of_engines(&self, context: &RequestContext) -> Vec<Tag> {
        self.mirror.tags_of_engines(context).await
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
        let next = match items.last().filter(|_| items.len() == limit) {
            Some(last) if !view.tags(repository, Some(last.as_str()), 1)?.is_empty() => {
                Some(last.to_string())
            }
            _ => None,
        };
        Ok(Page { items, next })
    }

    /// Sets a tag to a manifest of the repository.
    pub async fn set_tag(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        digest: &Digest,
    ) -> Result<(), Error> {
        self.local.writable()?;
        self.mirror.names.before_change(repository, vec![Reference::Tag(tag.clone())], Some(digest)).await?;
        let facts = self.local.view()?.facts(repository, digest)?.unwrap_or_default();
        self.secure_layers(&RequestContext::by_owner(repository), &facts).await?;
        let immutable = self.settings().is_immutable(repository, tag);
        let (tag, digest) = (tag.clone(), digest.clone());
        let command = Command::SetTag { repository: repository.clone(), tag, digest, immutable };
        let not_expiring = self.local.expiry.read().await;
        if immutable {
            // The ledger checks the tag itself, but a concurrent delete of the manifest checks for immutable tags
            // before.
            self.local.submit_checked("tag set", repository.clone(), command, |_, _| Ok(())).await?;
        } else {
            self.local.submit(command).await??;
        }
        drop(not_expiring);
        self.local.statistics.push(Content::Tag);
        self.mirror.names.replicated(repository).await
    }
}
