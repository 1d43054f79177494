//! Container images with real tar layers, in every compression.

use std::io::Write as _;

use dockless_oci::{Algorithm, Digest, Platform, media_type};
pub use dockless_tar::{Entry, Kind};
use serde_json::json;

use crate::image::{Content, Image, ImageBuilder};

/// An entry with its content.
pub type File = (Entry, Vec<u8>);

/// How a layer is compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Packing {
    /// Not at all.
    Tar,
    /// One gzip member, with a file name in its header.
    Gzip,
    /// Many gzip members, as eStargz has them.
    GzipMembers,
    /// One zstd frame.
    Zstd,
    /// Many zstd frames, as zstd:chunked has them.
    ZstdFrames,
}

/// A regular file.
pub fn file(path: &str, content: impl Into<Vec<u8>>) -> File {
    let content = content.into();
    (Entry { mtime: 1_700_000_000, ..Entry::new(path, Kind::File, 0o755, content.len() as u64) }, content)
}

/// An entry without content.
#[must_use]
pub fn special(path: &str, kind: Kind, link: &str) -> File {
    (Entry { link: link.into(), mtime: 1_600_000_000, ..Entry::new(path, kind, 0o755, 0) }, Vec::new())
}

/// An image for this machine that runs `/bin/sh`.
#[must_use]
pub fn image_of(layers: &[(Packing, &[File])]) -> Image {
    let (mut diff_ids, mut blobs) = (Vec::new(), Vec::new());
    for (packing, files) in layers {
        let mut tar = Vec::new();
        for (entry, content) in *files {
            dockless_tar::write_head(entry, "", &mut tar);
            tar.extend_from_slice(content);
            tar.resize(tar.len().next_multiple_of(dockless_tar::BLOCK_BYTES), 0);
        }
        tar.extend([0; dockless_tar::END_BYTES]);
        diff_ids.push(Digest::sha256(&tar));
        blobs.push(compress(*packing, tar));
    }
    let config = json!({
        "architecture": Platform::own_architecture(),
        "os": "linux",
        "config": { "Cmd": ["/bin/sh"], "Env": ["PATH=/bin"] },
        "rootfs": { "type": "layers", "diff_ids": diff_ids },
    });
    ImageBuilder::new(0)
        .with_layers(blobs)
        .with_config(Content::json(Algorithm::Sha256, media_type::OCI_CONFIG, &config))
        .build()
}

fn compress(packing: Packing, tar: Vec<u8>) -> Content {
    let gzip = |bytes: &[u8]| {
        let mut encoder =
            flate2::GzBuilder::new().filename("layer.tar").write(Vec::new(), flate2::Compression::new(2));
        encoder.write_all(bytes).and_then(|()| encoder.finish()).expect("memory takes every write")
    };
    let zstd = |bytes: &[u8]| zstd::bulk::compress(bytes, 1).expect("memory takes every write");
    let (media_type, bytes) = match packing {
        Packing::Tar => (media_type::OCI_LAYER, tar),
        Packing::Gzip => (media_type::OCI_LAYER_GZIP, gzip(&tar)),
        Packing::GzipMembers => {
            (media_type::OCI_LAYER_GZIP, tar.chunks(70_000).map(gzip).collect::<Vec<_>>().concat())
        }
        Packing::Zstd => (media_type::OCI_LAYER_ZSTD, zstd(&tar)),
        Packing::ZstdFrames => {
            (media_type::OCI_LAYER_ZSTD, tar.chunks(70_000).map(zstd).collect::<Vec<_>>().concat())
        }
    };
    Content::new(Algorithm::Sha256, media_type, bytes)
}
