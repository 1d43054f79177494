//! The size of an image: manifest, configuration and layers; for an index, of all its platforms.

use std::collections::BTreeSet;

use dockless_meta::View;
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::Error;

/// The most manifests read for one size. An index has about ten platforms; for larger ones no size is reported.
const MANIFESTS_MAX: usize = 100;

/// The size of a manifest and of everything that it references, each counted once. Platforms that the repository does
/// not hold are left out. `None` if it does not hold the manifest itself, or the image has too many manifests.
pub fn image_size(view: &View, repository: &RepositoryName, digest: &Digest) -> Result<Option<u64>, Error> {
    if view.manifest_head(repository, digest)?.is_none() {
        return Ok(None);
    }
    let mut counted = BTreeSet::from([digest.clone()]);
    let mut manifests = vec![digest.clone()];
    let (mut bytes, mut read) = (0_u64, 0);
    while let Some(digest) = manifests.pop() {
        read += 1;
        if read > MANIFESTS_MAX {
            return Ok(None);
        }
        let Some(head) = view.manifest_head(repository, &digest)? else { continue };
        bytes = bytes.saturating_add(head.size);
        for reference in view.facts(repository, &digest)?.unwrap_or_default().references {
            if !counted.insert(reference.digest.clone()) {
                continue;
            }
            match reference.kind {
                ReferenceKind::Blob => bytes = bytes.saturating_add(reference.size),
                ReferenceKind::Manifest => manifests.push(reference.digest),
            }
        }
    }
    Ok(Some(bytes))
}
