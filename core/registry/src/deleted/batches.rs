//! Reads the bins of all members side by side, in the order of their keys, and holds only a page of each.
//!
//! A *batch* has the entries of all members between two keys. Whether an entry is listed also depends on the other
//! entries of its manifest, and on those of its subject. These may lie outside of the batch if it has only a part of
//! their repository, and are then read in addition.

use std::collections::BTreeSet;

use dockless_contents::jobs::Worker;
use dockless_local::Error;
use dockless_meta::{BinContent, BinEntry, BinScope};
use dockless_oci::RepositoryName;
use futures_util::{FutureExt as _, StreamExt as _, stream};

use super::entries::subject_of;
use super::members::MEMBERS_AT_ONCE;
use super::{Bin, DeletedImage};

/// The number of entries that are read from one member at once.
const BATCH: usize = 1_000;

/// What was read of one member's bin, and is in no batch yet.
struct Feed {
    /// `None` stands for this node.
    member: Option<Worker>,
    /// With their keys.
    entries: Vec<(String, BinEntry)>,
    read_until: Option<String>,
    is_at_end: bool,
}

pub(super) struct Batches<'a> {
    bin: &'a Bin,
    scope: &'a BinScope,
    is_visible: &'a (dyn Fn(&RepositoryName) -> bool + Sync),
    feeds: Vec<Feed>,
    /// The key at which the last batch has ended.
    after: Option<String>,
    is_at_end: bool,
    /// The members that have not answered, each with the reason.
    pub(super) missing: Vec<String>,
}

impl<'a> Batches<'a> {
    pub(super) async fn after(
        bin: &'a Bin,
        scope: &'a BinScope,
        is_visible: &'a (dyn Fn(&RepositoryName) -> bool + Sync),
        after: Option<String>,
    ) -> Result<Self, Error> {
        bin.members.catch_up().await?;
        let mut feeds = Vec::new();
        for member in bin.members.others_with_own_ledger(scope).into_iter().map(Some).chain([None]) {
            feeds.push(Feed { member, entries: Vec::new(), read_until: after.clone(), is_at_end: false });
        }
        if let BinScope::Repository(repository) = scope
            && is_visible(repository)
        {
            let of_caches = bin.members.deleted_at_caches(repository).await;
            let mut entries = Vec::from_iter(of_caches.into_iter().map(|entry| (entry.key(), entry)));
            entries.retain(|(key, _)| Some(key) > after.as_ref());
            entries.sort_by(|(one, _), (other, _)| one.cmp(other));
            feeds.push(Feed { member: None, entries, read_until: None, is_at_end: true });
        }
        Ok(Self { bin, scope, is_visible, feeds, after, is_at_end: false, missing: Vec::new() })
    }

    /// The key after which the next batch begins; `None` after the last batch.
    pub(super) fn continues_after(&self) -> Option<String> {
        if self.is_at_end { None } else { self.after.clone() }
    }

    /// The images of the next batch with their keys, in that order. It may have none.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<(String, DeletedImage)>>, Error> {
        if self.is_at_end {
            return Ok(None);
        }
        self.fill().await?;
        let unfinished = self.feeds.iter().filter(|feed| !feed.is_at_end);
        let until = unfinished.filter_map(|feed| feed.read_until.clone()).min();
        let is_before_end = |key: &String| until.as_ref().is_none_or(|until| key <= until);
        let mut entries = Vec::new();
        for feed in &mut self.feeds {
            let count = feed.entries.partition_point(|(key, _)| is_before_end(key));
            entries.extend(feed.entries.drain(..count).map(|(_, entry)| entry));
        }

        let names = BTreeSet::from_iter(entries.iter().map(|entry| &entry.repository));
        let first = if self.after.is_some() { names.first().copied() } else { None };
        let last = if until.is_some() { names.last().copied() } else { None };
        let mut related = BTreeSet::new();
        for entry in &entries {
            if ![first, last].contains(&Some(&entry.repository)) {
                continue;
            }
            related.extend(subject_of(entry).map(|subject| (entry.repository.clone(), subject)));
            // The time of a deletion at another member depends on the `Stamp` entry of the manifest.
            if matches!(entry.content, BinContent::Manifest { .. }) || entry.time.stamp_ms.is_some() {
                related.insert((entry.repository.clone(), entry.digest.clone()));
            }
        }
        if !related.is_empty() {
            entries.extend(self.bin.members.related(self.scope, &related).await?);
        }

        let merged = self.bin.merge(entries).await?;
        let mut images = merged.images_by_key(self.bin.grace_ms());
        images.retain(|(key, _)| Some(key) > self.after.as_ref() && is_before_end(key));
        self.is_at_end = until.is_none();
        self.after = until;
        tokio::task::yield_now().await;
        Ok(Some(images))
    }

    /// Reads a page from each member of which less than a page is left.
    async fn fill(&mut self) -> Result<(), Error> {
        let (members, scope, is_visible) = (&self.bin.members, self.scope, self.is_visible);
        let mut reading = Vec::new();
        for feed in &mut self.feeds {
            if feed.is_at_end || feed.entries.len() >= BATCH {
                continue;
            }
            let read = async move {
                let page = members.page_of(feed.member.as_ref(), scope, feed.read_until.clone(), BATCH).await;
                (feed, page)
            };
            reading.push(read.boxed());
        }
        let pages: Vec<_> = stream::iter(reading).buffered(MEMBERS_AT_ONCE).collect().await;
        for (feed, page) in pages {
            match page? {
                Ok(page) => {
                    let visible = page.entries.into_iter().filter(|entry| is_visible(&entry.repository));
                    feed.entries.extend(visible.map(|entry| (entry.key(), entry)));
                    feed.is_at_end = page.next.is_none();
                    feed.read_until = page.next;
                }
                Err(why) => {
                    feed.is_at_end = true;
                    self.missing.push(why);
                }
            }
        }
        Ok(())
    }
}
