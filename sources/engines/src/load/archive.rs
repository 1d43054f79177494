//! Archives for loading images into engines, generated while they are sent.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use dockless_oci::manifest::{ReferenceFact, ReferenceKind};
use dockless_oci::{Digest, media_type};
use dockless_store::{Blob, BlobStore};
use futures_util::stream::{self, Stream, StreamExt as _, TryStreamExt as _};
use http_body_util::StreamBody;
use hyper::body::Frame;
use serde_json::json;

use super::super::socket::OutgoingBody;
use super::{Load, open};

/// The annotation with an image's name in the index of an archive.
const NAME_KEY: &str = "io.containerd.image.name";
/// The block size of tar.
const BLOCK_BYTES: usize = 512;
/// The longest name in a header with a terminating NUL, in bytes.
const NAME_BYTES_MAX: usize = 99;
/// The largest size that fits into a header in octal digits.
const OCTAL_MAX: u64 = 0o777_7777_7777;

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
    let row = json!({"Config": file_name(&load.config), "RepoTags": [name], "Layers": layers});
    files.push(File::text("manifest.json", json!([row]).to_string()));
    body(files, load.blobs.clone())
}

/// An OCI layout (image-spec 1.1) with all manifests unchanged, so that their digests are preserved. Contains only
/// content with SHA-256 digests.
pub(crate) fn layout(name: &str, load: &Load) -> OutgoingBody {
    let file_name = |digest: &Digest| format!("blobs/sha256/{}", digest.hex());
    let (mut files, mut written) = (Vec::new(), HashSet::new());
    files.push(File::text("oci-layout", json!({"imageLayoutVersion": "1.0.0"}).to_string()));
    for part in load.parts() {
        if written.insert(&part.digest) {
            files.push(File { name: file_name(&part.digest), content: FileContent::Part(part.clone()) });
        }
    }
    for entry in load.manifests() {
        let name = file_name(&entry.manifest.digest);
        files.push(File { name, content: FileContent::Bytes(entry.manifest.bytes.clone()) });
    }
    let target = &load.target.manifest;
    let entry = json!({
        "mediaType": target.media_type, "digest": target.digest, "size": target.bytes.len(),
        "annotations": {NAME_KEY: name},
    });
    let index = json!({"schemaVersion": 2, "mediaType": media_type::OCI_INDEX, "manifests": [entry]});
    files.push(File::text("index.json", index.to_string()));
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
    let end = stream::iter([Ok(Bytes::from_static(&[0; 2 * BLOCK_BYTES]))]);
    OutgoingBody::new(StreamBody::new(entries.try_flatten().chain(end).map_ok(Frame::data)))
}

/// A file as a part of the archive; empty for a foreign layer that is left out.
async fn entry(
    file: File,
    blobs: Arc<dyn BlobStore>,
) -> io::Result<impl Stream<Item = io::Result<Bytes>> + Send> {
    let blob = file.open(&*blobs).await?;
    Ok(stream::iter(blob).flat_map(move |blob| {
        let (before, after) = (header(&file.name, blob.size), filling(blob.size));
        stream::iter([Ok(before)]).chain(read(blob)).chain(stream::iter([Ok(after)]))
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

/// The tar header of a regular file (POSIX.1-2017, pax, "ustar Interchange Format"). Sizes over 8 GiB are in base 256,
/// as in GNU tar.
fn header(name: &str, size: u64) -> Bytes {
    let mut header = [0; BLOCK_BYTES];
    let mut put = |at: usize, bytes: &[u8]| header[at..at + bytes.len()].copy_from_slice(bytes);
    put(0, name.as_bytes());
    put(100, b"0000644\0");
    put(108, b"0000000\0");
    put(116, b"0000000\0");
    if size <= OCTAL_MAX {
        put(124, format!("{size:011o}\0").as_bytes());
    } else {
        put(124, &[0x80, 0, 0, 0]);
        put(128, &size.to_be_bytes());
    }
    put(136, b"00000000000\0");
    put(148, b"        ");
    put(156, b"0");
    put(257, b"ustar\x0000");
    let sum: u32 = header.iter().map(|byte| u32::from(*byte)).sum();
    header[148..156].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
    Bytes::copy_from_slice(&header)
}

fn filling(size: u64) -> Bytes {
    const ZEROS: &[u8] = &[0; BLOCK_BYTES];
    let length = usize::try_from(size.wrapping_neg() % BLOCK_BYTES as u64).unwrap_or_default();
    Bytes::from_static(&ZEROS[..length])
}
