//! The history of a tag: the images that it has pointed to, and that still exist.
//!
//! Each node records the history in its ledger (metadata database). A swarm is a group of nodes, its members, with a
//! ledger each. The *holders* of a repository are the members that have a replica of it. A *source* is any other place
//! with images, such as an upstream registry or a container engine.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dockless_fetch::{Fetcher, RequestContext};
use dockless_local::{Error, LocalStorage, NamesError};
use dockless_meta::Keeper;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::BoxFuture;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::contents::Contents;
use crate::contents::lookup::{Lookup, TagUse};
use crate::jobs::{Jobs, RepositoryQuestion};

/// Asks for the earlier images of a tag. A user is waiting.
const HISTORY: RepositoryQuestion<Tag, Vec<TaggedImage>> =
    RepositoryQuestion::new("history", Duration::from_secs(3));

/// The maximum number of earlier images of a tag that are listed.
const IMAGES_MAX: usize = 1_000;

/// An image that a tag names, or has named.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TaggedImage {
    /// Its manifest.
    pub digest: Digest,
    /// When the tag was set to it, in milliseconds since 1970; null if that is unknown.
    pub since_ms: Option<u64>,
    /// When the tag was moved or deleted; null for the current image.
    pub until_ms: Option<u64>,
    /// The user or robot that set the tag to it, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pushed_by: Option<String>,
    /// The one that deleted the tag, if it was its last image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted_by: Option<String>,
}

impl TaggedImage {
    fn new(digest: Digest, since_ms: Option<u64>, until_ms: Option<u64>) -> Self {
        Self { digest, since_ms, until_ms, pushed_by: None, deleted_by: None }
    }
}

/// Reads the history in this node's ledger, and answers the history requests of other members. In a swarm, only the
/// members that store an image have its history entry.
pub(crate) struct TagHistory {
    local: Arc<LocalStorage>,
    fetcher: Weak<Fetcher>,
}

impl TagHistory {
    pub(crate) fn new(local: Arc<LocalStorage>, fetcher: Weak<Fetcher>, jobs: &Jobs) -> Arc<Self> {
        let history = Arc::new(Self { local, fetcher });
        HISTORY.answer(jobs, &history, |history, asker, tag| async move {
            Ok(history.answer(&asker.repository, &tag).await?)
        });
        history
    }

    fn earlier(&self, repository: &RepositoryName, tag: &Tag) -> Result<Vec<TaggedImage>, Error> {
        let targets = self.local.view()?.earlier_targets(repository, tag, IMAGES_MAX)?.into_iter();
        Ok(targets
            .map(|target| TaggedImage::new(target.digest, target.since_ms, Some(target.until_ms)))
            .collect())
    }

    async fn answer(&self, repository: &RepositoryName, tag: &Tag) -> Result<Vec<TaggedImage>, Error> {
        // Refresh the tag first: the history gets its entry only when this node learns that the tag has changed
        // elsewhere.
        let is_here = self.local.view().is_ok_and(|view| matches!(view.tag(repository, tag), Ok(Some(_))));
        if let Some(fetcher) = self.fetcher.upgrade()
            && is_here
        {
            fetcher.names.catch_up(repository, &[Reference::Tag(tag.clone())]).await;
        }
        self.earlier(repository, tag)
    }
}

impl Contents {
    /// The current image of a tag that was pushed to this registry. `None` if the tag does not exist, or if only a
    /// source has it.
    ///
    /// Fails with [`Error::Unavailable`] if a member that does not answer may have the tag.
    pub fn stored_tag<'a>(
        &'a self,
        repository: &'a RepositoryName,
        tag: &'a Tag,
    ) -> BoxFuture<'a, Result<Option<TaggedImage>, Error>> {
        Box::pin(async move { self.lookup_stored(repository, tag, TagUse::Report).await?.optional() })
    }

    /// The [lookup](Contents::lookup) of a tag that was pushed to this registry. No source is asked.
    pub fn lookup_stored<'a>(
        &'a self,
        repository: &'a RepositoryName,
        tag: &'a Tag,
        tag_use: TagUse,
    ) -> BoxFuture<'a, Result<Lookup<TaggedImage>, Error>> {
        Box::pin(async move {
            let read = |stand_in| async move {
                let view = self.local.view()?;
                let digest = match stand_in {
                    Some(Reference::Digest(previous)) => Some(previous),
                    _ => self.local.unrecorded.latest_target(&view, repository, tag)?,
                };
                let digest = digest.ok_or(Error::ManifestUnknown)?;
                let since_ms = view.tagged_since(repository, tag, &digest)?;
                Ok(TaggedImage::new(digest, since_ms, None))
            };
            let tag_use = if self.fetcher.sources.is_mirrored(repository) { TagUse::Report } else { tag_use };
            self.lookup(repository, &Reference::Tag(tag.clone()), tag_use, read).await
        })
    }

    /// Whether a manifest was pushed to this registry, and still exists. A manifest that only a source has does not
    /// count.
    pub fn has_manifest<'a>(
        &'a self,
        repository: &'a RepositoryName,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            if self.local.view()?.manifest_head(repository, digest)?.is_some() {
                return Ok(true);
            }
            self.fetcher.names.catch_up(repository, &[Reference::Digest(digest.clone())]).await;
            if self.reader.is_known_as_pushed(repository, digest)?
                && !self.fetcher.sources.is_mirrored(repository)
            {
                self.reader.copy_manifest_of_members(&RequestContext::by_owner(repository), digest).await?;
            }
            Ok(self.local.view()?.manifest_head(repository, digest)?.is_some())
        })
    }

    /// Whether a tag or manifest is known to have been pushed to any member. A copy that was cached by a pull does not
    /// count. Neither does a push that only an unreachable member knows of.
    pub fn was_pushed<'a>(
        &'a self,
        repository: &'a RepositoryName,
        reference: &'a Reference,
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            let is_known = || -> Result<bool, Error> {
                let view = self.local.view()?;
                let digest = match reference {
                    Reference::Tag(tag) => {
                        return Ok(self.local.unrecorded.latest_target(&view, repository, tag)?.is_some());
                    }
                    Reference::Digest(digest) => digest,
                };
                // Outside a swarm, every stored manifest was pushed. Only members of a swarm cache pulled copies in
                // repositories that accept pushes.
                if view.member()?.is_none() {
                    return Ok(view.manifest_head(repository, digest)?.is_some());
                }
                // A manifest also counts as pushed if a tag keeps it from being garbage collected.
                Ok(self.reader.is_known_as_pushed(repository, digest)?
                    || matches!(view.keeper(repository, digest)?, Some(Keeper::Tag { .. })))
            };
            if is_known()? {
                return Ok(true);
            }
            self.fetcher.names.catch_up(repository, std::slice::from_ref(reference)).await;
            is_known()
        })
    }

    /// The current image of a tag, if any, and then its earlier images, the latest first.
    ///
    /// Fails with [`Error::Unavailable`] if this node has no replica of the repository and none of the holders answers.
    pub fn tag_history<'a>(
        &'a self,
        repository: &'a RepositoryName,
        tag: &'a Tag,
    ) -> BoxFuture<'a, Result<Vec<TaggedImage>, Error>> {
        Box::pin(async move {
            let mut images = Vec::from_iter(self.stored_tag(repository, tag).await?);
            images.extend(self.history.earlier(repository, tag)?);
            let mut members = self.holders.storage_members();
            members.retain(|member| self.jobs.shares_with(member, repository));
            let answers = self.holders.ask_all(&HISTORY, &members, repository, tag).await;
            let mut failed = Vec::new();
            for (member, answer) in members.into_iter().zip(answers) {
                match answer {
                    // A member that refuses does not share the repository, so it has no history of it to tell.
                    Ok(earlier) => images.extend(earlier.unwrap_or_default()),
                    Err(_) => failed.push(member),
                }
            }
            if !failed.is_empty() {
                let holders = self.holders.of(repository).await;
                if !holders.is_empty() && holders.iter().all(|holder| failed.contains(holder)) {
                    return Err(NamesError::ListersUnreachable.into());
                }
            }
            images.sort_by_key(|image| Reverse(image.until_ms.unwrap_or(u64::MAX)));
            let mut seen = HashSet::new();
            images.retain(|image| seen.insert(image.digest.clone()));
            images.truncate(IMAGES_MAX);
            Ok(images)
        })
    }
}
