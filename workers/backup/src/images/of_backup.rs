//! One repository of a backup, as images that can be imported.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use dockless_meta::snapshot::line::Line;
use dockless_meta::{Unused, UnusedCause};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_registry::signature_subject;
use dockless_runtime::Disk;

use super::bundle::{Bundle, Image};
use super::files::Files;
use crate::backup::Origin;
use crate::error::Error;

fn blob_file(digest: &Digest) -> String {
    dockless_store::blob_path(Path::new("store"), digest).display().to_string()
}

/// How the manifests of one repository have lost their tags.
#[derive(Default)]
struct Untagged {
    causes: BTreeMap<Digest, UnusedCause>,
    /// In a swarm, when a tag of each was last deleted. A member may have copied the manifest only for the backup.
    deleted_ms: BTreeMap<Digest, u64>,
    /// In a swarm, when each was last pushed by its digest.
    pushed_ms: BTreeMap<Digest, u64>,
}

impl Untagged {
    fn add(&mut self, repository: &RepositoryName, line: Line) {
        match line {
            Line::Unused(unused) if unused.repository == *repository => {
                let Unused { digest, cause, .. } = unused.into();
                self.causes.insert(digest, cause);
            }
            Line::Change(change) if change.repository == *repository => {
                match (change.target, change.last_target) {
                    (Some(digest), _) if digest.as_str() == change.name => {
                        self.pushed_ms.insert(digest, change.time_ms);
                    }
                    (None, Some(digest)) => {
                        let deleted_ms = self.deleted_ms.entry(digest).or_default();
                        *deleted_ms = change.time_ms.max(*deleted_ms);
                    }
                    _ => {}
                }
            }
            _ => {}
        }
    }

    /// Whether a manifest without a tag only waits for garbage collection.
    fn is_deleted(&self, digest: &Digest) -> bool {
        match self.causes.get(digest) {
            Some(UnusedCause::Released) => true,
            Some(UnusedCause::TagMoved) => false,
            Some(UnusedCause::Pushed) | None => self.deleted_ms.get(digest) > self.pushed_ms.get(digest),
        }
    }
}

impl Bundle {
    /// The tags of a repository in a state of a backup, and its manifests that are not part of another one. Images that
    /// were deleted by then are left out, with their signatures.
    pub fn of_backup(
        disk: &Arc<dyn Disk>,
        origin: &Origin,
        repository: &RepositoryName,
    ) -> Result<Self, Error> {
        let files = Files::Directory { disk: disk.clone(), root: origin.data().to_owned() };
        let mut bundle = Self::new(files, "backup", blob_file);
        let image = |reference, manifest, pushed_ms| Image {
            repository: Some(repository.clone()),
            reference: Some(reference),
            manifest,
            pushed_ms,
        };
        let (mut manifests, mut untagged) = (BTreeSet::new(), Untagged::default());
        let read_names = origin.read_lines(&mut |line| {
            match line {
                Line::Manifest(manifest) if manifest.repository == *repository => {
                    manifests.insert(manifest.digest);
                }
                Line::Tag(tag) if tag.repository == *repository => {
                    bundle.images.push(image(Reference::Tag(tag.tag), tag.digest, tag.since_ms));
                }
                line => untagged.add(repository, line),
            }
            Ok(ControlFlow::Continue(()))
        });
        read_names.map_err(|error| Error::failed(error.to_string()))?;
        // The contents of all repositories come before their names.
        let read_contents = origin.read_lines(&mut |line| {
            if let Line::Content(content) = line
                && manifests.contains(&content.digest)
            {
                let bytes = Bytes::copy_from_slice(&content.bytes().map_err(io::Error::other)?);
                bundle.made.insert(content.digest, bytes);
            }
            Ok(ControlFlow::Continue(()))
        });
        read_contents.map_err(|error| Error::failed(error.to_string()))?;

        let mut reached = BTreeSet::from_iter(bundle.images.iter().map(|image| image.manifest.clone()));
        for digest in &manifests {
            if let Ok(Some((_, parsed))) = bundle.manifest(digest) {
                reached.extend(parsed.facts.references.into_iter().map(|part| part.digest));
            }
        }
        let mut deleted = BTreeSet::new();
        for digest in manifests.difference(&reached) {
            let subject = bundle.manifest(digest).ok().flatten().and_then(|(_, parsed)| parsed.facts.subject);
            // A referrer needs no tag while its subject is there.
            if untagged.is_deleted(digest) && !subject.is_some_and(|subject| manifests.contains(&subject)) {
                deleted.insert(digest.clone());
            }
            bundle.images.push(image(Reference::Digest(digest.clone()), digest.clone(), None));
        }
        bundle.leave_out(|image| deleted.contains(&image.manifest));
        Ok(bundle)
    }

    /// Removes and returns some images. Their signatures and other referrers go too, and those of their platforms.
    pub fn leave_out(&mut self, is_unwanted: impl Fn(&Image) -> bool) -> Vec<Image> {
        let (unwanted, wanted): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.images).into_iter().partition(is_unwanted);
        self.images = wanted;
        let mut gone = self.manifests_of(&unwanted);
        while !gone.is_empty() {
            let staying = self.manifests_of(&self.images);
            let is_attached = |image: &Image| {
                let subject = match &image.reference {
                    Some(Reference::Tag(tag)) => signature_subject(tag),
                    _ => self
                        .manifest(&image.manifest)
                        .ok()
                        .flatten()
                        .and_then(|(_, parsed)| parsed.facts.subject),
                };
                subject.is_some_and(|subject| gone.contains(&subject) && !staying.contains(&subject))
            };
            let (attached, others): (Vec<_>, Vec<_>) = self.images.iter().cloned().partition(is_attached);
            self.images = others;
            gone = self.manifests_of(&attached);
        }
        unwanted
    }

    /// Whether one of the manifests or blobs of an image is among `digests`. Empty blobs, which unrelated artifacts
    /// share, do not count.
    pub fn has_any(&self, image: &Image, digests: &BTreeSet<Digest>) -> bool {
        let is_empty =
            |digest: &Digest| [&b""[..], b"{}"].iter().any(|bytes| Digest::sha256(bytes) == *digest);
        self.manifests_of(std::slice::from_ref(image)).iter().any(|digest| {
            // An index may have been backed up without a platform that was purged.
            let Ok(Some((_, parsed))) = self.manifest(digest) else { return false };
            let mut blobs = parsed.facts.references.iter().filter(|one| one.kind == ReferenceKind::Blob);
            digests.contains(digest)
                || blobs.any(|blob| digests.contains(&blob.digest) && !is_empty(&blob.digest))
        })
    }

    /// The manifests of images, with those of their platforms.
    fn manifests_of(&self, images: &[Image]) -> BTreeSet<Digest> {
        let mut waiting = Vec::from_iter(images.iter().map(|image| image.manifest.clone()));
        let mut found = BTreeSet::new();
        while let Some(digest) = waiting.pop() {
            if found.insert(digest.clone())
                && let Ok(Some((_, parsed))) = self.manifest(&digest)
            {
                let platforms =
                    parsed.facts.references.into_iter().filter(|one| one.kind == ReferenceKind::Manifest);
                waiting.extend(platforms.map(|one| one.digest));
            }
        }
        found
    }
}
