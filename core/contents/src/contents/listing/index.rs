//! An in-memory index of the repositories, in each sort order of the list. It is read once from the ledger (the
//! metadata database), and then updated from the ledger's events.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;

use dockless_local::{Error, scan, signature_subject};
use dockless_meta::{Event, EventFollower, View};
use dockless_oci::{RepositoryName, Tag};

use super::ListOrder;
use crate::kind::{CANDIDATES_MAX, Category, describing_tag};

/// The maximum number of tags in memory, which take about 30 MB. If the registry has more tags, each repository gets an
/// equal share of this limit, and keeps its newest tags.
const TAGS_MAX: u64 = 500_000;

/// The maximum number of tags that are kept for one repository. They are sorted again whenever the repository changes.
const TAGS_OF_ONE_MAX: usize = 10_000;

/// If more than this many events have occurred since the last update, the index is rebuilt from scratch.
const EVENTS_MAX: usize = 100_000;

/// When a manifest is pushed again, the push time of at most this many of its tags is read again.
const REPUSHED_MAX: usize = 100;

/// A position in a list: by descending rank (push time, pulls or size), and then by name.
pub(super) type Place = (Reverse<u64>, RepositoryName);

/// The tags that may have changed, by repository.
type Changes = BTreeMap<RepositoryName, BTreeSet<Tag>>;

/// What is kept of a repository.
#[derive(Default)]
pub(super) struct IndexedRepository {
    bytes: u64,
    /// The tags, newest first, each with its push time in milliseconds since 1970 (0 if unknown). Signature tags are
    /// left out.
    newest: Vec<(u64, Tag)>,
    /// Whether the repository has older tags that are not in `newest`.
    pub(super) has_older: bool,
    /// The kind of artifact in the repository. It is read when a filter first needs it.
    category: OnceCell<Option<Category>>,
}

impl IndexedRepository {
    pub(super) fn pushed_ms(&self) -> u64 {
        self.newest.first().map_or(0, |(ms, _)| *ms)
    }

    pub(super) fn tags(&self) -> impl Iterator<Item = &Tag> {
        self.newest.iter().map(|(_, tag)| tag)
    }

    /// The category of the tag that represents the repository.
    pub(super) fn category(&self, view: &View, name: &RepositoryName) -> Result<Option<Category>, Error> {
        if let Some(known) = self.category.get() {
            return Ok(*known);
        }
        let newest: Vec<Tag> = self.tags().take(CANDIDATES_MAX).cloned().collect();
        let category = match describing_tag(view, name, &newest)? {
            Some(tag) => Category::of_tag(view, name, &tag)?,
            None => None,
        };
        Ok(*self.category.get_or_init(|| category))
    }
}

/// The repositories that have a manifest.
#[derive(Default)]
pub(super) struct Index {
    /// The number of the newest ledger command that the index reflects; `None` while the index is incomplete.
    applied: Option<u64>,
    entries: BTreeMap<String, (RepositoryName, IndexedRepository)>,
    by_push: BTreeSet<Place>,
    by_size: BTreeSet<Place>,
}

impl Index {
    /// Brings the index to the state of `view`. Blocks.
    pub(super) fn update(&mut self, view: &View) -> Result<(), Error> {
        let totals = view.totals()?;
        let share = if totals.tags <= TAGS_MAX { TAGS_MAX } else { TAGS_MAX / totals.repositories.max(1) };
        let tags_max = usize::try_from(share).unwrap_or(usize::MAX).clamp(1, TAGS_OF_ONE_MAX);
        // Clear `applied`, so that the index is rebuilt if this update fails halfway.
        let applied = self.applied.take().filter(|applied| *applied <= view.index());
        if let Some(applied) = applied
            && let Some(changes) = changes_since(view, applied)?
        {
            for (name, tags) in changes {
                self.read(view, name, &tags, tags_max)?;
            }
        } else {
            *self = Self::default();
            for name in scan(|after, limit| view.repositories(after.map(RepositoryName::as_str), limit)) {
                self.read(view, name?, &BTreeSet::new(), tags_max)?;
            }
        }
        self.applied = Some(view.index());
        Ok(())
    }

    /// Reads a repository again, and keeps at most `tags_max` tags. If it is indexed already, only the `changed` tags
    /// are read.
    fn read(
        &mut self,
        view: &View,
        name: RepositoryName,
        changed: &BTreeSet<Tag>,
        tags_max: usize,
    ) -> Result<(), Error> {
        let IndexedRepository { mut newest, mut has_older, .. } = self.remove(&name).unwrap_or_default();
        let usage = view.usage(&name)?;
        if usage.manifests == 0 {
            return Ok(());
        }
        newest.retain(|(_, tag)| !changed.contains(tag));
        if newest.is_empty() {
            newest = view.tag_times(&name)?;
            has_older = false;
        } else {
            for tag in changed {
                if let Some(digest) = view.tag(&name, tag)? {
                    newest.push((view.tagged_since(&name, tag, &digest)?.unwrap_or(0), tag.clone()));
                }
            }
        }
        newest.retain(|(_, tag)| signature_subject(tag).is_none());
        newest.sort_by(|a, b| b.cmp(a));
        has_older |= newest.len() > tags_max;
        newest.truncate(tags_max);
        newest.shrink_to_fit();
        let entry = IndexedRepository { bytes: usage.bytes, newest, has_older, category: OnceCell::new() };
        self.by_push.insert((Reverse(entry.pushed_ms()), name.clone()));
        self.by_size.insert((Reverse(entry.bytes), name.clone()));
        self.entries.insert(name.to_string(), (name, entry));
        Ok(())
    }

    fn remove(&mut self, name: &RepositoryName) -> Option<IndexedRepository> {
        let (_, entry) = self.entries.remove(name.as_str())?;
        self.by_push.remove(&(Reverse(entry.pushed_ms()), name.clone()));
        self.by_size.remove(&(Reverse(entry.bytes), name.clone()));
        Some(entry)
    }

    pub(super) fn entry(&self, name: &RepositoryName) -> Option<&IndexedRepository> {
        self.entries.get(name.as_str()).map(|(_, entry)| entry)
    }

    /// The entries in order of name, beginning at the name `first`.
    fn starting_at<'a>(
        &'a self,
        first: &str,
    ) -> impl Iterator<Item = &'a (RepositoryName, IndexedRepository)> + use<'a> {
        self.entries.range::<str, _>((Bound::Included(first), Bound::Unbounded)).map(|(_, entry)| entry)
    }

    /// The positions of the repositories whose names begin with one of `prefixes`, in list order, beginning after the
    /// position `after`.
    ///
    /// If a prefix is empty, all repositories match, and only the repositories in `pulls` need sorting. Otherwise the
    /// matching repositories are collected and sorted.
    pub(super) fn places<'a>(
        &'a self,
        order: ListOrder,
        prefixes: &[String],
        pulls: &'a HashMap<RepositoryName, u64>,
        after: Option<&'a Place>,
    ) -> Box<dyn Iterator<Item = Place> + 'a> {
        let is_later = move |place: &Place| Some(place) > after;
        let sorted = |mut places: Vec<Place>| {
            places.retain(is_later);
            places.sort_unstable();
            places.into_iter()
        };
        let covers_all_names = prefixes.iter().any(String::is_empty);
        if !covers_all_names {
            let mut places = Vec::new();
            for prefix in prefixes {
                for (name, entry) in
                    self.starting_at(prefix).take_while(|(name, _)| name.as_str().starts_with(prefix))
                {
                    let rank = match order {
                        ListOrder::Pushed => entry.pushed_ms(),
                        ListOrder::Pulls => pulls.get(name).copied().unwrap_or(0),
                        ListOrder::Size => entry.bytes,
                        ListOrder::Name => 0,
                    };
                    places.push((Reverse(rank), name.clone()));
                }
            }
            return Box::new(sorted(places));
        }
        let rest = (after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        match order {
            ListOrder::Pushed => Box::new(self.by_push.range::<Place, _>(rest).cloned()),
            ListOrder::Size => Box::new(self.by_size.range::<Place, _>(rest).cloned()),
            ListOrder::Pulls | ListOrder::Name => {
                // The pulled repositories come first. All others have rank 0, and follow by name. For the order by
                // name, callers pass an empty `pulls`.
                let pulled =
                    sorted(pulls.iter().map(|(name, count)| (Reverse(*count), name.clone())).collect());
                let first_name =
                    after.filter(|(rank, _)| *rank == Reverse(0)).map_or("", |(_, name)| name.as_str());
                let never_pulled =
                    self.starting_at(first_name).filter(move |(name, _)| !pulls.contains_key(name));
                Box::new(
                    pulled.chain(never_pulled.map(|(name, _)| (Reverse(0), name.clone())).filter(is_later)),
                )
            }
        }
    }
}

/// The changes since the ledger command `after`; `None` if they are unknown, or too many to read quickly.
fn changes_since(view: &View, after: u64) -> Result<Option<Changes>, Error> {
    let mut changes = Changes::new();
    let is_complete = EventFollower::after(after).visit_rest(view, EVENTS_MAX, |event| {
        let (repository, tags) = match event {
            Event::TagSet { repository, tag, .. } | Event::TagDeleted { repository, tag, .. } => {
                (repository, vec![tag])
            }
            // Treat the manifest's tags as changed, because pushing a tag again changes its time without a tag event.
            Event::ManifestPut { repository, digest, created: false, .. } => {
                let tags = view.tags_of(&repository, &digest, REPUSHED_MAX)?;
                (repository, tags)
            }
            Event::ManifestPut { repository, .. }
            | Event::ManifestDeleted { repository, .. }
            | Event::BlobLinked { repository, .. }
            | Event::BlobUnlinked { repository, .. } => (repository, Vec::new()),
            Event::BlobOrphaned { .. } => return Ok(()),
        };
        changes.entry(repository).or_default().extend(tags);
        Ok::<_, Error>(())
    })?;
    Ok(is_complete.then_some(changes))
}
