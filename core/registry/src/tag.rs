//! Tags: listing them, and setting them to existing manifests.

use std::collections::BTreeSet;

use dockless_meta::command::Command;
use dockless_oci::manifest::{ParsedManifest, ReferenceKind};
use dockless_oci::{Digest, Index, Reference, RepositoryName, Tag};
use dockless_runtime::BoxFuture;

use crate::error::Error;
use crate::page::{PAGE_ITEMS_MAX, Page};
use crate::prefetch::part_name;
use crate::registry::Registry;
use crate::source::RequestContext;
use crate::statistics::Content;

/// The maximum number of manifests of an image that is copied. An index has a few dozen.
const MANIFESTS_MAX: usize = 10_000;

impl Registry {
    /// One page of the tags of a repository, in byte order, after `last` (which need not exist). It has at most `n`
    /// items, and at most [`PAGE_ITEMS_MAX`]. Tags of sources that answer in time are included.
    pub fn tags<'a>(
        &'a self,
        context: &'a RequestContext,
        n: Option<usize>,
        last: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Page<Tag>, Error>> {
        Box::pin(async move {
            let limit = n.unwrap_or(PAGE_ITEMS_MAX).min(PAGE_ITEMS_MAX);
            self.mirror.names.refresh_list(&context.repository).await?;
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
        })
    }

    /// Like [`Registry::tags`], but for a mirrored repository the list of its registry is complete, or there is an
    /// error. Programs that copy or update by this list would take a missing tag for a deleted one.
    pub fn all_tags<'a>(
        &'a self,
        context: &'a RequestContext,
        n: Option<usize>,
        last: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Page<Tag>, Error>> {
        Box::pin(async move {
            if !self.is_mirrored(&context.repository) {
                return self.tags(context, n, last).await;
            }
            let limit = n.unwrap_or(PAGE_ITEMS_MAX).min(PAGE_ITEMS_MAX);
            let upstream = self.mirror.paged_tags(context, last.is_some()).await;
            match (self.tags_here(&context.repository, limit, last), upstream) {
                (here, Err(Error::NameUnknown)) => here,
                (Err(Error::NameUnknown), tags) => {
                    Ok(Page::default().merged(tags?.iter().cloned(), last, limit))
                }
                (here, tags) => Ok(here?.merged(tags?.iter().cloned(), last, limit)),
            }
        })
    }

    /// The tags of container engines for a repository, including those that the node has too.
    pub fn tags_of_engines<'a>(&'a self, context: &'a RequestContext) -> BoxFuture<'a, Vec<Tag>> {
        Box::pin(async move { self.mirror.tags_of_engines(context).await })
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

    /// Fetches the parts of an image that only sources have, before it is copied to another repository, where they
    /// would not be found. A part that was never pushed here stays missing, as clients may push single platforms.
    ///
    /// [`Error::Unavailable`] names a part that could not be fetched, or that an upstream registry lacks.
    pub(crate) async fn fetch_parts(&self, context: &RequestContext, image: &Digest) -> Result<(), Error> {
        if self.mirror.is_empty() {
            return Ok(());
        }
        let (repository, mut seen) = (&context.repository, BTreeSet::new());
        let mut open = vec![(image.clone(), image.to_string())];
        while let Some((digest, name)) = open.pop() {
            if !seen.insert(digest.clone()) {
                continue;
            }
            if seen.len() > MANIFESTS_MAX {
                return Err(Error::ManifestInvalid(format!(
                    "the image has more than {MANIFESTS_MAX} manifests"
                )));
            }
            match self.fetch_manifest_and_blobs(context, digest.clone()).await {
                Ok(children) => open.extend(children),
                Err(Error::ManifestUnknown) if digest == *image || !self.is_mirrored(repository) => {}
                Err(Error::ManifestUnknown) => {
                    return Err(Error::Unavailable(format!("the registry of {repository} lacks {name}")));
                }
                Err(Error::Unavailable(why) | Error::Denied(why)) => {
                    return Err(Error::Unavailable(format!("cannot fetch {name} of {repository}: {why}")));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns the manifests that it references, with their names for messages.
    async fn fetch_manifest_and_blobs(
        &self,
        context: &RequestContext,
        digest: Digest,
    ) -> Result<Vec<(Digest, String)>, Error> {
        let (manifest, _) = self.mirror.find_manifest(context, &Reference::Digest(digest)).await?;
        let parsed = ParsedManifest::parse(&manifest.bytes, Some(&manifest.media_type))
            .map_err(|error| Error::ManifestInvalid(error.to_string()))?;
        for (blob, kind) in self.local.missing_references(&context.repository, &parsed.facts).await? {
            if kind == ReferenceKind::Blob {
                let (copied, name) = (self.mirror.copy(context, &blob).await, Reference::Digest(blob));
                match self.mirror.unless_unreachable(&context.repository, Some(&name), copied).await {
                    Err(Error::BlobUnknown) if self.is_mirrored(&context.repository) => {
                        return Err(Error::Unavailable(format!(
                            "its registry lacks the blob {}",
                            name.as_str()
                        )));
                    }
                    Ok(_) | Err(Error::BlobUnknown) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        let index: Index = serde_json::from_slice(&manifest.bytes).unwrap_or_default();
        let children = parsed.facts.references.iter().filter(|part| part.kind == ReferenceKind::Manifest);
        Ok(children.map(|part| (part.digest.clone(), part_name(&index, &part.digest))).collect())
    }

    /// Sets a tag to a manifest of the repository.
    pub fn set_tag<'a>(
        &'a self,
        repository: &'a RepositoryName,
        tag: &'a Tag,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            self.local.writable()?;
            self.mirror
                .names
                .before_change(repository, vec![Reference::Tag(tag.clone())], Some(digest))
                .await?;
            let facts = self.local.view()?.facts(repository, digest)?.unwrap_or_default();
            self.secure_layers(&RequestContext::by_owner(repository), &facts).await?;
            if self.is_immutably_tagged(repository, tag, digest) {
                return self.mirror.names.replicated(repository).await;
            }
            let immutable = self.settings().is_immutable(repository, tag);
            let repeated = self.local.repeated_tags(repository, digest, std::slice::from_ref(tag))?;
            let command = Command::SetTag {
                repository: repository.clone(),
                tag: tag.clone(),
                digest: digest.clone(),
                immutable,
            };
            let not_expiring = self.local.expiry.read().await;
            if immutable {
                // The ledger checks the tag itself, but a concurrent delete of the manifest checks for immutable tags
                // before.
                self.local.submit_checked("tag set", repository.clone(), command, |_, _| Ok(())).await?;
            } else {
                self.local.submit(command).await??;
            }
            drop(not_expiring);
            self.local.outlast_expiry(repository, digest, repeated).await?;
            self.local.statistics.push(Content::Tag);
            self.mirror.names.replicated(repository).await
        })
    }
}
