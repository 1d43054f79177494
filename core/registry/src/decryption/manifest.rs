//! Derives decrypted manifests and indexes. The same encrypted manifest gives the same bytes on every node.

use std::collections::BTreeMap;
use std::sync::Arc;

use dockless_local::{Error, Manifest};
use dockless_oci::{Descriptor, Digest};
use dockless_trust::encryption;

use super::layer::Layer;

/// The maximum depth of nested indexes that are decrypted. Each level multiplies the work; real images have one level.
pub(crate) const INDEX_LEVELS_MAX: usize = 2;

/// A decrypted image.
pub(crate) struct Image {
    pub(crate) manifest: Manifest,
    /// Maps the digest of each blob in the decrypted manifest to its encrypted layer. The value is `None` for a blob
    /// that is not encrypted.
    pub(crate) blobs: BTreeMap<Digest, Option<Arc<Layer>>>,
}

/// Builds the decrypted manifest by replacing the layers or index entries of `encrypted` with `children`. `parsed` is
/// the parsed form of `encrypted`. A `None` in `children` removes that child.
pub(crate) fn rewrite(
    encrypted: &Manifest,
    parsed: &encryption::ManifestEditor,
    children: &[Option<Descriptor>],
) -> Result<Manifest, Error> {
    let (Descriptor { media_type, digest, .. }, bytes) = parsed.with_children(children)?;
    Ok(if encrypted.bytes == bytes {
        encrypted.clone()
    } else {
        Manifest { digest, media_type, bytes: bytes.into() }
    })
}
