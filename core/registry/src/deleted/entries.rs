//! Merges the recycle bin entries of all members (nodes) of a registry, and lists the deleted images. Platform
//! manifests and referrers that were deleted with an image are not listed separately.
//!
//! A *stamp* is the timestamp with which a change is replicated to other members. It can be later than the real time of
//! a deletion, because it must be later than the push. A *part* is a platform manifest or referrer of a deleted
//! manifest.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use dockless_local::signature_subject;
use dockless_meta::{BinContent, BinEntry};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};

use super::DeletedImage;

type ManifestKey = (RepositoryName, Digest);

/// Replaces the stamps in entries with the real times of their deletions.
///
/// Other members know a deletion only by its stamp. The deleting member's `BinContent::Stamp` entries map stamps to
/// deletion times. This function uses those entries, and removes them from the list.
pub(super) fn restore_times(entries: &mut Vec<BinEntry>) {
    let mut times = BTreeMap::new();
    entries.retain(|entry| {
        let BinContent::Stamp { stamp_ms } = entry.content else { return true };
        times.insert((entry.repository.clone(), stamp_ms), entry.time.deleted_ms());
        false
    });
    for entry in entries {
        if let Some(stamp_ms) = &mut entry.time.stamp_ms
            && let Some(deleted_ms) = times.get(&(entry.repository.clone(), *stamp_ms))
        {
            *stamp_ms = *deleted_ms;
        }
    }
}

/// The entries for deleted tags, manifests and parts, without duplicates. They are grouped by repository and manifest
/// digest.
#[derive(Default)]
pub(super) struct Entries(BTreeMap<ManifestKey, Vec<BinEntry>>);

impl Entries {
    /// Adds an entry, unless a better entry for the same item exists.
    ///
    /// The entry from the member that accepted the deletion (the entry without a stamp) is best, because other members
    /// know only the stamps, which can differ within one deletion. Otherwise the later entry wins.
    pub(super) fn add(&mut self, entry: BinEntry) {
        let rank = |entry: &BinEntry| (entry.time.stamp_ms.is_none(), entry.time.deleted_ms());
        let known = self.0.entry((entry.repository.clone(), entry.digest.clone())).or_default();
        // Sorted by tag, because one manifest can have very many.
        let tag = tag_of(&entry);
        let at = known.partition_point(|existing| tag_of(existing) < tag);
        let mut same_tag = known[at..].iter().take_while(|existing| tag_of(existing) == tag);
        match same_tag.position(|existing| is_same_item(&existing.content, &entry.content)) {
            Some(offset) if rank(&known[at + offset]) < rank(&entry) => known[at + offset] = entry,
            Some(_) => {}
            None => known.insert(at, entry),
        }
    }

    fn all(&self) -> impl Iterator<Item = &BinEntry> {
        self.0.values().flatten()
    }

    fn of(&self, repository: &RepositoryName, digest: &Digest) -> &[BinEntry] {
        self.0.get(&(repository.clone(), digest.clone())).map_or(&[], Vec::as_slice)
    }

    pub(super) fn has(&self, repository: &RepositoryName, digest: &Digest) -> bool {
        !self.of(repository, digest).is_empty()
    }

    /// If `entry` is a signature or another referrer that was deleted together with its subject, returns the subject.
    fn deleted_with(&self, entry: &BinEntry) -> Option<Digest> {
        let subject = subject_of(entry)?;
        let is_together = |other: &BinEntry| other.time.deleted_ms() == entry.time.deleted_ms();
        self.of(&entry.repository, &subject).iter().any(is_together).then_some(subject)
    }

    /// Whether a manifest needs no listing of its own: either it is listed under one of its tags, or it was deleted
    /// with or before its index.
    fn is_covered(&self, manifest: &BinEntry) -> bool {
        let deleted_ms = manifest.time.deleted_ms();
        self.of(&manifest.repository, &manifest.digest).iter().any(|other| match other.content {
            BinContent::Tag { .. } | BinContent::Part => other.time.deleted_ms() >= deleted_ms,
            _ => false,
        })
    }

    /// The entries of tags and untagged images.
    fn listed(&self) -> impl Iterator<Item = &BinEntry> {
        self.all().filter(|entry| self.deleted_with(entry).is_none()).filter(|entry| match &entry.content {
            BinContent::Tag { .. } => true,
            BinContent::Manifest { is_scan: false, .. } => !self.is_covered(entry),
            _ => false,
        })
    }

    /// The tags and untagged images with the keys of their entries, in that order.
    pub(super) fn images_by_key(&self, grace_ms: u64) -> Vec<(String, DeletedImage)> {
        let mut images = Vec::from_iter(self.listed().map(|entry| (entry.key(), image(entry, grace_ms))));
        images.sort_by(|(one, _), (other, _)| one.cmp(other));
        images
    }

    /// The tags and untagged images, the latest deletion first.
    pub(super) fn images(&self, grace_ms: u64) -> Vec<DeletedImage> {
        let mut images = Vec::from_iter(self.listed().map(|entry| image(entry, grace_ms)));
        images.sort_by_cached_key(|image| {
            (
                Reverse(image.deleted_ms),
                image.repository.clone(),
                image.tag.is_none(),
                image.reference().to_string(),
            )
        });
        images
    }

    /// The deleted signatures and other referrers, grouped by the subject with which they were deleted. All entries
    /// must belong to one repository.
    pub(super) fn attachments(&self) -> BTreeMap<Digest, Vec<DeletedImage>> {
        let mut attached = BTreeMap::<Digest, Vec<DeletedImage>>::new();
        for entry in self.all() {
            if let Some(subject) = self.deleted_with(entry) {
                // The grace period is left at 0, because the expiry time of a referrer is not used.
                attached.entry(subject).or_default().push(image(entry, 0));
            }
        }
        attached
    }

    /// The deleted manifests that a tag or digest referred to.
    pub(super) fn digests_of(&self, reference: &Reference) -> BTreeSet<Digest> {
        let is_named = |entry: &&BinEntry| match (reference, &entry.content) {
            (Reference::Tag(wanted), BinContent::Tag { tag, .. }) => wanted == tag,
            (Reference::Tag(_), _) => false,
            (Reference::Digest(digest), _) => *digest == entry.digest,
        };
        self.all().filter(is_named).map(|entry| entry.digest.clone()).collect()
    }
}

/// The manifest to which a signature tag or a referrer belongs.
pub(super) fn subject_of(entry: &BinEntry) -> Option<Digest> {
    match &entry.content {
        BinContent::Tag { tag, .. } => signature_subject(tag),
        BinContent::Manifest { subject, .. } => subject.clone(),
        _ => None,
    }
}

fn tag_of(entry: &BinEntry) -> Option<&Tag> {
    if let BinContent::Tag { tag, .. } = &entry.content { Some(tag) } else { None }
}

/// Whether two entries of one manifest describe the same item. Tag entries must name the same tag; other entries only
/// need to be of the same kind.
fn is_same_item(existing: &BinContent, new: &BinContent) -> bool {
    match (existing, new) {
        (BinContent::Tag { tag: existing_tag, .. }, BinContent::Tag { tag: new_tag, .. }) => {
            existing_tag == new_tag
        }
        _ => std::mem::discriminant(existing) == std::mem::discriminant(new),
    }
}

/// Describes an entry as a deleted image. `grace_ms` is how long the bin keeps entries.
fn image(entry: &BinEntry, grace_ms: u64) -> DeletedImage {
    let (tag, pushed_ms) = match &entry.content {
        BinContent::Tag { tag, pushed_ms } => (Some(tag.clone()), *pushed_ms),
        _ => (None, None),
    };
    DeletedImage {
        repository: entry.repository.clone(),
        tag,
        digest: entry.digest.clone(),
        pushed_ms,
        deleted_ms: entry.time.deleted_ms(),
        until_ms: entry.time.since_ms.saturating_add(grace_ms),
    }
}
