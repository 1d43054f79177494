//! Presents an image as a directory of files, in the OCI image layout (see image-layout.md in the OCI image-spec).

use std::collections::BTreeMap;

use bytes::Bytes;
use dockless_contents::ClientInfo;
use dockless_fetch::RequestContext;
use dockless_local::{Error, Manifest};
use dockless_oci::layout::{Layout, blob_path};
use dockless_oci::manifest::{ParsedManifest, ReferenceKind};
use dockless_oci::{Descriptor, Digest, ImageWalk, Reference};
use dockless_runtime::BoxFuture;

use crate::gate::Gate;
use crate::internal::InternalRegistry;

/// The maximum number of files in a layout. Images for many platforms have a few hundred.
const FILES_MAX: usize = 10_000;

/// A file of a layout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LayoutFile {
    /// A manifest, or a file that describes the layout.
    Memory(Bytes),
    /// A blob, and its size in bytes.
    Blob(Digest, u64),
}

impl LayoutFile {
    /// Its size in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        match self {
            Self::Memory(bytes) => bytes.len() as u64,
            Self::Blob(_, size) => *size,
        }
    }
}

impl<'a> Gate<'a> {
    /// Lists the layout files of an image, keyed by path. The same image always gives the same files.
    pub fn layout(
        self,
        context: &'a RequestContext,
        manifest: Manifest,
    ) -> BoxFuture<'a, Result<BTreeMap<String, LayoutFile>, Error>> {
        Box::pin(async move {
            list_files(manifest, |entry| {
                Box::pin(async move { Ok(self.manifest(context, &entry, ClientInfo::default()).await?.0) })
            })
            .await
        })
    }
}

impl InternalRegistry {
    /// Like [`Gate::layout`], but without checking permissions or the trust policy.
    pub fn layout<'a>(
        &'a self,
        context: &'a RequestContext,
        manifest: Manifest,
    ) -> BoxFuture<'a, Result<BTreeMap<String, LayoutFile>, Error>> {
        Box::pin(async move {
            list_files(manifest, |entry| Box::pin(async move { self.manifest(context, &entry).await })).await
        })
    }
}

/// Lists the layout files of an image by path. `read` fetches the manifests that an index lists.
async fn list_files<'a>(
    manifest: Manifest,
    read: impl Fn(Reference) -> BoxFuture<'a, Result<Manifest, Error>>,
) -> Result<BTreeMap<String, LayoutFile>, Error> {
    let Manifest { digest, media_type, bytes } = &manifest;
    // Write `index.json` without a media type. Its bytes must not change, because layouts are published as torrents,
    // whose info hashes depend on those bytes.
    let mut layout = Layout::without_media_type();
    layout.add(&Descriptor::new(media_type.clone(), digest.clone(), bytes.len() as u64));
    let mut files =
        BTreeMap::from(layout.files().map(|(name, text)| (name.to_owned(), LayoutFile::Memory(text.into()))));
    let mut walk = ImageWalk::new(manifest.digest.clone());
    let mut root = Some(manifest);
    while let Some(digest) = walk.next() {
        let manifest = match root.take() {
            Some(root) => root,
            None => read(Reference::Digest(digest)).await?,
        };
        let parsed = ParsedManifest::parse(&manifest.bytes, Some(&manifest.media_type))
            .map_err(|error| Error::ManifestInvalid(error.to_string()))?;
        files.insert(blob_path(&manifest.digest), LayoutFile::Memory(manifest.bytes));
        let parts = parsed.facts.references.iter().filter(|part| !part.foreign);
        walk.add_entries(parts.clone());
        walk.check()?;
        for blob in parts.filter(|part| part.kind == ReferenceKind::Blob) {
            files
                .entry(blob_path(&blob.digest))
                .or_insert_with(|| LayoutFile::Blob(blob.digest.clone(), blob.size));
        }
        if files.len() > FILES_MAX {
            return Err(Error::ManifestInvalid(format!(
                "the image has more than {FILES_MAX} manifests and blobs"
            )));
        }
    }
    Ok(files)
}
