//! The order in which the manifests of an image are visited, wherever they are read from.

use std::collections::{HashSet, VecDeque};

use crate::Digest;
use crate::manifest::{ReferenceFact, ReferenceKind};

/// The maximum number of manifests of one image. An index has a few dozen, each with a few referrers.
pub const IMAGE_MANIFESTS_MAX: usize = 10_000;

/// A walk has left out manifests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the image has more than {IMAGE_MANIFESTS_MAX} manifests")]
pub struct TooManyManifests;

/// Yields each manifest of an image once, breadth first. The caller reads it, and adds what belongs to it.
#[derive(Debug)]
pub struct ImageWalk {
    waiting: VecDeque<Digest>,
    seen: HashSet<Digest>,
    is_complete: bool,
}

impl ImageWalk {
    /// Begins with the top-level manifest.
    #[must_use]
    pub fn new(root: Digest) -> Self {
        Self { waiting: [root.clone()].into(), seen: [root].into(), is_complete: true }
    }

    /// Adds a manifest, such as a referrer. Returns whether it is new, and will be visited.
    pub fn add(&mut self, digest: &Digest) -> bool {
        if self.seen.contains(digest) {
            return false;
        }
        if self.seen.len() == IMAGE_MANIFESTS_MAX {
            self.is_complete = false;
            return false;
        }
        self.seen.insert(digest.clone());
        self.waiting.push_back(digest.clone());
        true
    }

    /// Adds the manifests among the references of an index.
    pub fn add_entries<'a>(&mut self, references: impl IntoIterator<Item = &'a ReferenceFact>) {
        for entry in references.into_iter().filter(|one| one.kind == ReferenceKind::Manifest) {
            self.add(&entry.digest);
        }
    }

    /// Whether every manifest that was added so far is visited.
    pub fn check(&self) -> Result<(), TooManyManifests> {
        if self.is_complete { Ok(()) } else { Err(TooManyManifests) }
    }
}

impl Iterator for ImageWalk {
    type Item = Digest;

    fn next(&mut self) -> Option<Digest> {
        self.waiting.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(number: usize) -> Digest {
        Digest::sha256(&number.to_le_bytes())
    }

    #[test]
    fn each_manifest_is_visited_once_and_no_blob() {
        let reference =
            |number, kind| ReferenceFact { digest: digest(number), kind, size: 1, foreign: false };
        let mut walk = ImageWalk::new(digest(0));
        walk.add_entries(&[0, 1, 2, 1].map(|number| reference(number, ReferenceKind::Manifest)));
        walk.add_entries(&[reference(3, ReferenceKind::Blob)]);
        assert_eq!(Vec::from_iter(&mut walk), [0, 1, 2].map(digest));
        assert_eq!(walk.check(), Ok(()));
    }

    #[test]
    fn a_walk_beyond_the_limit_is_incomplete() {
        let mut walk = ImageWalk::new(digest(0));
        assert!((1..IMAGE_MANIFESTS_MAX).all(|number| walk.add(&digest(number))));
        assert!(!walk.add(&digest(1)) && walk.check().is_ok(), "a repetition loses nothing");
        assert!(!walk.add(&digest(IMAGE_MANIFESTS_MAX)));
        assert_eq!(walk.check(), Err(TooManyManifests));
        assert_eq!(walk.count(), IMAGE_MANIFESTS_MAX);
    }
}
