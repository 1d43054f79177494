//! Archives for loading images into engines, generated while they are sent.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use dockless_oci::Digest;
use dockless_oci::layout::{Layout, Saved, blob_path};
use dockless_oci::manifest::{ReferenceFact, ReferenceKind};
use dockless_store::{Blob, BlobStore};
use dockless_tar::{END, file_header, file_padding};
use futures_util::stream::{self, Stream, StreamExt as _, TryStreamExt as _};
use http_body_util::StreamBody;
use hyper::body::Frame;

use super::super::socket::OutgoingBody;
use super::{Load, open};

/// The longest name in a header with a terminating NUL, in bytes.
const NAME_BYTES_MAX: usize = 99;

/// A file of an archive.
struct File {
    name: String,
    content: FileContent,
}

enum FileContent {
    Bytes(Bytes),
    Part(ReferenceFact),
}

/// The older format of `docker save`: config and layers of the image for this platform. The engine generates its own
/// manifest.
pub(crate) fn saved(name: &str, load: &Load) -> OutgoingBody {
    // As much of the digest as fits is still unique.
    let file_name = |digest: &Digest| digest.hex().chars().take(NAME_BYTES_MAX).collect::<String>();
    let (mut files, mut written) = (Vec::new(), HashSet::new());
    for digest in [&load.config].into_iter().chain(&load.layers) {
        if written.insert(digest) {
            let part =
                ReferenceFact { digest: digest.clone(), kind: ReferenceKind::Blob, size: 0, foreign: false };
            files.push(File { name: file_name(digest), content: FileContent::Part(part) });
        }
    }
    let layers: Vec<_> = load.layers.iter().map(file_name).collect();
    let (path, text) = Saved::file(&[Saved::new(name, file_name(&load.config), layers)]);
    files.push(File::text(path, text));
    body(files, load.blobs.clone())
}

/// An OCI layout (image-spec 1.1) with all manifests unchanged, so that their digests are preserved. Contains only
/// content with SHA-256 digests.
pub(crate) fn layout(name: &str, load: &Load) -> OutgoingBody {
    let [marker, index] = Layout::of_image(name, load.target.manifest.descriptor())
        .files()
        .map(|(name, text)| File::text(name, text));
    let (mut files, mut written) = (vec![marker], HashSet::new());
    for part in load.parts() {
        if written.insert(&part.digest) {
            files.push(File { name: blob_path(&part.digest), content: FileContent::Part(part.clone()) });
        }
    }
    for entry in load.manifests() {
        let name = blob_path(&entry.manifest.digest);
        files.push(File { name, content: FileContent::Bytes(entry.manifest.bytes.clone()) });
    }
    files.push(index);
    body(files, load.blobs.clone())
}

impl File {
    fn text(name: &str, text: String) -> Self {
        Self { name: name.to_owned(), content: FileContent::Bytes(text.into()) }
    }

    async fn open(&self, blobs: &dyn BlobStore) -> io::Result<Option<Blob>> {
        match &self.content {
            FileContent::Bytes(bytes) => Ok(Some(Blob::from(bytes.clone()))),
            FileContent::Part(part) => open(blobs, part).await.map_err(io::Error::other),
        }
    }
}

/// Streams the files, reading each when the engine is ready for it.
fn body(files: Vec<File>, blobs: Arc<dyn BlobStore>) -> OutgoingBody {
    let entries = stream::iter(files).then(move |file| entry(file, blobs.clone()));
    let end = stream::iter([Ok(Bytes::from_static(END))]);
    OutgoingBody::new(StreamBody::new(entries.try_flatten().chain(end).map_ok(Frame::data)))
}

/// A file as a part of the archive; empty for a foreign layer that is left out.
async fn entry(
    file: File,
    blobs: Arc<dyn BlobStore>,
) -> io::Result<impl Stream<Item = io::Result<Bytes>> + Send> {
    let blob = file.open(&*blobs).await?;
    Ok(stream::iter(blob).flat_map(move |blob| {
        let header = file_header(&file.name, blob.size).map(|header| Bytes::copy_from_slice(&header));
        let padding = Bytes::from_static(file_padding(blob.size));
        stream::iter([header]).chain(read(blob)).chain(stream::iter([Ok(padding)]))
    }))
}

fn read(blob: Blob) -> impl Stream<Item = io::Result<Bytes>> + Send {
    stream::try_unfold((blob, 0), |(blob, offset)| async move {
        if offset == blob.size {
            return Ok(None);
        }
        let bytes = blob.read(offset, usize::MAX).await.map_err(io::Error::other)?;
        let next = offset + bytes.len() as u64;
        Ok((!bytes.is_empty()).then_some((bytes, (blob, next))))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_headers_are_stable() {
        let headers = [0, (1 << 33) - 1, 1 << 33].map(|size| file_header("blobs/a", size).unwrap()).concat();
        assert_eq!(
            Digest::sha256(&headers).hex(),
            "13dcf1109f5c528a80dd85e8edceabcc8d7b7466d215b36ea85bfe510ae71dd1"
        );
    }
}
