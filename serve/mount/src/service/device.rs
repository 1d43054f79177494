//! An image as one file with an EROFS file system: the metadata, then the tar archive of each layer.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use dockless_fuse::{Attributes, Errno, Filesystem, Options, ROOT_INODE, Request};
use dockless_oci::Digest;
use dockless_registry::LazyImage;
use dockless_registry::index::{Tree, erofs};
use dockless_runtime::{Runtime, async_trait};
use serde::{Deserialize, Serialize};

use super::files::{OPTIONS, fail_probe, read_failed};
use super::page_cache::SpanFiles;
use crate::Error;

/// The metadata stays in memory, compressed in blocks of this size.
const BLOCK_BYTES: usize = 32 << 10;

/// Where the parts of the file are.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Layout {
    /// The digest of the stored metadata.
    metadata: Digest,
    /// Where each archive begins.
    starts: Vec<u64>,
    size: u64,
    /// Whether the stored metadata went through the image's cipher. Earlier releases stored it plain.
    #[serde(default)]
    is_ciphered: bool,
}

impl Layout {
    /// The layout of the mount `name`, and its metadata as it is stored: as secret as the layers. Blocks.
    pub(super) fn of(name: &str, tree: &Tree, image: &LazyImage) -> Result<(Self, Bytes), Error> {
        let erofs::Metadata { bytes, starts, device_size } = erofs::write(tree, &image.tar_sizes())
            .map_err(|error| Error::Failed(format!("a layer {error}")))?;
        let stored = image.apply_cipher(name, bytes.into());
        Ok((Self { metadata: Digest::sha256(&stored), starts, size: device_size, is_ciphered: true }, stored))
    }
}

pub(super) struct Device {
    layout: Layout,
    blocks: Vec<Box<[u8]>>,
    image: LazyImage,
    span_files: Arc<SpanFiles>,
}

impl Device {
    /// Takes the results of [`Layout::of`]. Blocks.
    pub(super) fn new(
        runtime: &Runtime,
        name: &str,
        layout: Layout,
        stored: Bytes,
        image: LazyImage,
    ) -> Result<Self, Error> {
        if Digest::sha256(&stored) != layout.metadata || layout.starts.len() != image.tar_sizes().len() {
            return Err(Error::Failed("the stored metadata of the mount is damaged".to_owned()));
        }
        let metadata = if layout.is_ciphered { image.apply_cipher(name, stored) } else { stored };
        let mut compressor = zstd::bulk::Compressor::new(1)?;
        let blocks =
            metadata.chunks(BLOCK_BYTES).map(|block| Ok(Box::from(&compressor.compress(block)?[..])));
        let span_files = SpanFiles::of(runtime, &image);
        Ok(Self { layout, blocks: blocks.collect::<Result<_, Error>>()?, image, span_files })
    }

    /// Some bytes from `offset`, which is before `end`.
    async fn read_some(&self, offset: u64, end: u64) -> Result<Bytes, Errno> {
        let after = self.layout.starts.partition_point(|start| *start <= offset);
        let length = end.min(*self.layout.starts.get(after).unwrap_or(&end)) - offset;
        let Some(layer) = after.checked_sub(1) else {
            let (block, from) = (
                self.blocks.get(offset as usize / BLOCK_BYTES).ok_or(Errno::IO)?,
                offset as usize % BLOCK_BYTES,
            );
            let block = Bytes::from(zstd::bulk::decompress(block, BLOCK_BYTES).map_err(|_| Errno::IO)?);
            return Ok(block.slice(from..block.len().min(from + length as usize)));
        };
        let from = offset - self.layout.starts[layer];
        let bytes = self.image.read(layer, from..from + length, true).await.map_err(read_failed)?;
        self.span_files.drop_pages_soon();
        // The archive has ended, and no file has bytes in its padding.
        Ok(if bytes.is_empty() { vec![0; length as usize].into() } else { bytes })
    }
}

#[async_trait]
impl Filesystem for Device {
    fn options(&self) -> Options {
        OPTIONS
    }

    async fn intercept(&self, request: &Request) -> Option<Result<Bytes, Errno>> {
        fail_probe(&self.image, request)
    }

    async fn attributes(&self, _: u64) -> Result<Attributes, Errno> {
        Ok(Attributes {
            inode: ROOT_INODE,
            size: self.layout.size,
            mode: 0o10_0400,
            links: 1,
            ..Attributes::default()
        })
    }

    async fn read(&self, _: u64, offset: u64, length: usize) -> Result<Bytes, Errno> {
        let (end, mut bytes) = (self.layout.size.min(offset + length as u64), BytesMut::new());
        while offset + (bytes.len() as u64) < end {
            let part = self.read_some(offset + bytes.len() as u64, end).await?;
            if part.len() == length {
                return Ok(part);
            }
            bytes.extend_from_slice(&part);
        }
        Ok(bytes.freeze())
    }
}
