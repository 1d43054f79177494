//! Checks that the files have all of an image, before anything of it is imported.

use std::collections::HashSet;

use bytes::Bytes;
use dockless_backup::images::{Base, Bundle};
use dockless_oci::manifest::{ParsedManifest, ReferenceFact, ReferenceKind};
use dockless_oci::{Digest, Index};

use super::rebuild;

/// A manifest, and the content that must exist before it.
pub(crate) struct Step {
    pub(crate) digest: Digest,
    pub(crate) bytes: Bytes,
    pub(crate) parsed: ParsedManifest,
}

/// The manifests of an image, each after those to which it refers.
#[derive(Default)]
pub(crate) struct Parts {
    pub(crate) steps: Vec<Step>,
    pub(crate) seen: HashSet<Digest>,
    /// The platforms that were left out on purpose.
    pub(crate) omitted: Vec<String>,
    /// The blobs that are made from those of an earlier image.
    pub(crate) bases: Vec<(Digest, Base)>,
}

/// Why a manifest cannot be imported.
enum Defect {
    /// Nothing of it is there. Normal for the platforms of an index, because engines save only their own.
    Absent(String),
    Damaged(String),
}

impl Parts {
    /// The parts of an image, or why it is not whole.
    pub(crate) fn of(bundle: &Bundle, image: &Digest) -> Result<Self, String> {
        let mut parts = Self::default();
        match parts.add(bundle, image, bundle.omitted.get(image).map(Vec::as_slice)) {
            Ok(()) => Ok(parts),
            Err(Defect::Absent(why) | Defect::Damaged(why)) => Err(why),
        }
    }

    /// The total size of their blobs.
    pub(crate) fn size(&self) -> u64 {
        let references = self.steps.iter().flat_map(|step| &step.parsed.facts.references);
        references.filter(|one| one.kind == ReferenceKind::Blob && !one.foreign).map(|one| one.size).sum()
    }

    /// Adds a manifest after those to which it refers. An index needs at least one of its platforms, and all but the
    /// `omitted` ones if those are known.
    fn add(&mut self, bundle: &Bundle, digest: &Digest, omitted: Option<&[Digest]>) -> Result<(), Defect> {
        if self.seen.contains(digest) {
            return Ok(());
        }
        let found = bundle.manifest(digest).map_err(|error| Defect::Damaged(error.to_string()))?;
        let (bytes, parsed) =
            found.ok_or_else(|| Defect::Absent(format!("its manifest {digest} is missing")))?;
        let (entries, blobs): (Vec<_>, Vec<_>) = parsed
            .facts
            .references
            .iter()
            .filter(|one| !one.foreign)
            .partition(|one| one.kind == ReferenceKind::Manifest);
        self.add_blobs(bundle, &blobs)?;
        let (index, mut absent) = (serde_json::from_slice::<Index>(&bytes).unwrap_or_default(), Vec::new());
        for ReferenceFact { digest, .. } in &entries {
            let platform = index
                .manifests
                .iter()
                .find(|entry| entry.digest == *digest)
                .and_then(|entry| entry.platform.as_ref());
            let name = platform.map_or_else(|| digest.to_string(), ToString::to_string);
            match self.add(bundle, digest, omitted) {
                Ok(()) => {}
                Err(Defect::Absent(why)) if omitted.is_none_or(|omitted| omitted.contains(digest)) => {
                    absent.push((name, why))
                }
                Err(Defect::Absent(why) | Defect::Damaged(why)) => {
                    return Err(Defect::Damaged(format!("the platform {name}: {why}")));
                }
            }
        }
        if absent.len() == entries.len()
            && let Some((_, why)) = absent.pop()
        {
            return Err(Defect::Absent(why));
        }
        self.omitted.extend(absent.into_iter().map(|(name, _)| name));
        self.seen.insert(digest.clone());
        self.steps.push(Step { digest: digest.clone(), bytes, parsed });
        Ok(())
    }

    fn add_blobs(&mut self, bundle: &Bundle, blobs: &[&ReferenceFact]) -> Result<(), Defect> {
        let (mut missing, why) =
            (Vec::new(), |digest: &Digest| format!("its blob {digest} is missing or not whole"));
        for (number, blob) in blobs.iter().enumerate() {
            let digest = &blob.digest;
            match bundle
                .blob(digest)
                .map_err(|error| Defect::Damaged(format!("cannot read {digest}: {error}")))?
            {
                Some(found) if found.size == blob.size => {}
                Some(_) => return Err(Defect::Damaged(why(digest))),
                None => match bundle.difference(digest).map_err(|_| Defect::Damaged(why(digest)))? {
                    Some(mut difference) => {
                        rebuild::check(blob, &mut difference)
                            .map_err(|failure| Defect::Damaged(failure.message))?;
                        self.bases.push((digest.clone(), difference.base));
                    }
                    None => missing.push(number),
                },
            }
        }
        // docker saves the manifest of a platform that it has not pulled, but neither its config nor its layers.
        match missing[..] {
            [] => Ok(()),
            [0, .., last] if last + 1 == blobs.len() => Err(Defect::Absent(why(&blobs[0].digest))),
            [first, ..] => Err(Defect::Damaged(why(&blobs[first].digest))),
        }
    }
}
