//! The recycle bin of the whole registry: lists deleted images, restores them, and purges them.
//!
//! Each ledger (a node's metadata store) has its own bin ([`LocalBin`]). In a *swarm*, every member has its own ledger.
//! The deleted tags are on the member that accepted the deletion, while the manifests and layers are on the members
//! that stored the images. All members are therefore asked. In a *cluster*, the members replicate one ledger, so they
//! have the same bin entries, but each member has its own files.

mod batches;
mod cache_rows;
mod entries;
mod members;
mod missed_purges;
mod pages;
mod purge;
mod purge_notices;
mod purge_record;
mod purge_reports;
mod purged_content;
mod restore;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dockless_contents::Authors;
use dockless_fetch::Fetcher;
use dockless_local::gc::millis;
use dockless_local::{Error, LocalStorage};
use dockless_meta::{BinContent, BinEntry, BinScope, ImageChange, View};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use serde::{Deserialize, Serialize};

use self::entries::{Entries, restore_times};
pub(crate) use self::members::BinMembers;
pub use self::pages::BinCursor;
pub use self::purge::Purged;
pub(crate) use self::purge::Purges;
pub use self::purge_notices::{CachedContent, PurgeNotice, PurgeQuery};
pub use self::purge_reports::{CacheReport, CompleteRound, UnconfirmedCaches};
pub use self::restore::Restored;
use crate::push::Pusher;
use crate::retention::RetentionRules;

/// The number of repositories whose tag and manifest changes are fetched from other members concurrently.
const REFRESHED_AT_ONCE: usize = 16;

/// A tag or an untagged image that was deleted. The image's platform manifests and signatures are not listed
/// separately.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DeletedImage {
    /// The repository from which the image was deleted.
    pub repository: RepositoryName,
    /// `None` for an image that had no tag.
    pub tag: Option<Tag>,
    /// Its manifest.
    pub digest: Digest,
    /// When the tag was pushed, in milliseconds since 1970, if that is known.
    pub pushed_ms: Option<u64>,
    /// When the image was deleted. All images of one deletion have the same time.
    pub deleted_ms: u64,
    /// When garbage collection removes the image from the bin.
    pub until_ms: u64,
}

impl DeletedImage {
    /// Its tag, or else its digest.
    #[must_use]
    pub fn reference(&self) -> Reference {
        self.tag.clone().map_or_else(|| Reference::Digest(self.digest.clone()), Reference::Tag)
    }
}

/// A listing of the bin.
#[derive(Debug)]
pub struct BinContents {
    /// The deleted images.
    pub images: Vec<DeletedImage>,
    /// The members that have not answered, each with the reason.
    pub missing: Vec<String>,
}

/// Selects the deletions that a restore undoes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deletions {
    /// The latest deletion that removed one of the requested images.
    Latest,
    /// The deletion at this time, in milliseconds since 1970.
    At(u64),
    /// All deletions from this time on.
    Since(u64),
}

/// Lists, restores and purges deleted images. Its methods check no permission.
#[derive(Clone)]
pub struct Bin {
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) members: Arc<BinMembers>,
    pub(crate) authors: Arc<Authors>,
    pub(crate) pusher: Arc<Pusher>,
    pub(crate) retention: Arc<RetentionRules>,
    pub(crate) purges: Arc<Purges>,
}

impl Bin {
    /// The deleted images of the repositories that `is_visible` accepts, the latest deletion first.
    pub fn list<'a>(
        &'a self,
        scope: &'a BinScope,
        is_visible: &'a (dyn Fn(&RepositoryName) -> bool + Sync),
    ) -> BoxFuture<'a, Result<BinContents, Error>> {
        Box::pin(async move {
            let (entries, missing) = self.entries(scope, is_visible).await?;
            Ok(BinContents { images: entries.images(self.grace_ms()), missing })
        })
    }

    /// The user who has deleted each of the images, if that is known.
    pub async fn deleted_by(&self, images: &[DeletedImage]) -> Result<Vec<Option<String>>, Error> {
        let change = |image: &DeletedImage| ImageChange {
            deleted: true,
            repository: image.repository.clone(),
            tag: image.tag.clone(),
            digest: image.tag.is_none().then(|| image.digest.clone()),
        };
        self.authors
            .of_deletions(images.iter().map(|image| (change(image), image.deleted_ms)).collect())
            .await
    }

    fn grace_ms(&self) -> u64 {
        millis(self.grace())
    }

    /// How long deleted images can be restored.
    #[must_use]
    pub fn grace(&self) -> Duration {
        self.local.settings.gc_grace
    }

    async fn entries_of(&self, repository: &RepositoryName) -> Result<(Entries, Vec<String>), Error> {
        self.entries(&BinScope::Repository(repository.clone()), &|_| true).await
    }

    /// The merged bin entries of all members, and the members that have not answered.
    async fn entries(
        &self,
        scope: &BinScope,
        is_visible: &(dyn Fn(&RepositoryName) -> bool + Sync),
    ) -> Result<(Entries, Vec<String>), Error> {
        let (all, missing) = self.members.entries(scope, is_visible).await?;
        Ok((self.merge(all).await?, missing))
    }

    /// Merges the entries of several members, without those that are outdated.
    async fn merge(&self, mut all: Vec<BinEntry>) -> Result<Entries, Error> {
        let mut repositories = BTreeSet::from_iter(all.iter().map(|entry| entry.repository.clone()));
        // Mirrored repositories are left out: a mirror deletes only cached copies.
        repositories.retain(|name| !self.fetcher.sources.is_mirrored(name));
        all.retain(|entry| repositories.contains(&entry.repository));
        // Fetch the latest tag and manifest changes, so that `is_restored` sees restores on other members.
        let refreshing = repositories.iter().map(|name| self.fetcher.names.look_up_tags(name).boxed());
        stream::iter(Vec::from_iter(refreshing)).buffer_unordered(REFRESHED_AT_ONCE).count().await;
        restore_times(&mut all);
        let view = self.local.view()?;
        let mut entries = Entries::default();
        for entry in all {
            if !is_restored(&view, &entry)? {
                entries.add(entry);
            }
        }
        Ok(entries)
    }
}

/// Whether the deleted tag or manifest of an entry exists again. A member keeps the entry until it learns of the
/// restore.
fn is_restored(view: &View, BinEntry { repository, digest, content, .. }: &BinEntry) -> Result<bool, Error> {
    Ok(match content {
        BinContent::Tag { tag, .. } => view.tag(repository, tag)?.as_ref() == Some(digest),
        BinContent::Manifest { .. } => {
            let change = view.change(repository, &Reference::Digest(digest.clone()))?;
            view.manifest_head(repository, digest)?.is_some()
                || !view.tags_of(repository, digest, 1)?.is_empty()
                || change.is_some_and(|change| change.target.is_some())
        }
        BinContent::Part | BinContent::Blob { .. } | BinContent::Stamp { .. } => false,
    })
}

/// The error for an image that no responding member has: unknown, or unavailable if some members are `missing`.
fn unknown(missing: &[String]) -> Error {
    if missing.is_empty() {
        return Error::ManifestUnknown;
    }
    Error::Unavailable(format!("it may be in the bin of a member that is away ({})", missing.join("; ")))
}
