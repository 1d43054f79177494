//! Writes the metadata of an EROFS file system whose files point into the tar archives of the layers
//! (`fs/erofs/erofs_fs.h` of Linux).
//!
//! The block device consists of the metadata, followed by each archive. Blocks have 512 bytes, as in tar. Linux
//! supports this block size since version 6.4.

use bytes::BufMut as _;

use crate::tree::{Content, Inode, InodeId, Tree, attribute_prefix};
use crate::{IndexError, refused};

const BLOCK_BYTES: usize = 512;
/// The metadata and each archive begin at a page boundary, so that no page of the device mixes two of them. This is the
/// largest page size of arm64.
const PAGE_BYTES: u64 = 64 << 10;
const SUPERBLOCK_START: usize = 1024;
const UUID_START: usize = SUPERBLOCK_START + 48;
const INODES_START: usize = SUPERBLOCK_START + 128;
/// The unit in which inodes are addressed: a directory entry refers to an inode by its byte position divided by this
/// size.
const SLOT_BYTES: usize = 32;
const INODE_BYTES: usize = 64;
const DIRECTORY_ENTRY_BYTES: usize = 12;
/// The header before the extended attributes of an inode.
const ATTRIBUTES_HEADER_BYTES: usize = 12;
const MAGIC: u32 = 0xe0f5_e1e2;

/// The metadata at the start of a device, and the layout of the rest.
#[derive(Debug)]
pub struct Metadata {
    /// Superblock, inodes, directories and link targets.
    pub bytes: Vec<u8>,
    /// Where the archive of each layer begins on the device.
    pub starts: Vec<u64>,
    /// The size of the device.
    pub device_size: u64,
}

/// Writes the metadata of `tree`. `tar_sizes` has the size of each layer's archive.
///
/// # Errors
/// The archives are larger than 2 TiB in total.
///
/// # Panics
/// If the tree has files in more layers than `tar_sizes` has entries.
pub fn write(tree: &Tree, tar_sizes: &[u64]) -> Result<Metadata, IndexError> {
    let inodes = tree.inodes();

    // Place the inodes.
    let mut positions = Vec::with_capacity(inodes.len());
    let mut end = INODES_START;
    for inode in inodes {
        // Do not let an inode cross a block boundary: older kernels read its fields from one block.
        if end % BLOCK_BYTES + INODE_BYTES > BLOCK_BYTES {
            end = end.next_multiple_of(BLOCK_BYTES);
        }
        positions.push(end);
        end = (end + INODE_BYTES + attributes(inode).len()).next_multiple_of(SLOT_BYTES);
    }
    let mut bytes = vec![0; end.next_multiple_of(BLOCK_BYTES)];

    // Append the directories and link targets, and note the position and the size of each.
    let mut extents = Vec::with_capacity(inodes.len());
    for (id, inode) in inodes.iter().enumerate() {
        let start = bytes.len();
        match &inode.content {
            Content::Directory { parent, .. } => put_directory(&mut bytes, tree, id, *parent, &positions),
            Content::Symlink(target) => bytes.put_slice(target),
            _ => {}
        }
        extents.push((start as u64, (bytes.len() - start) as u64));
        bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
    }
    bytes.resize(bytes.len().next_multiple_of(PAGE_BYTES as usize), 0);

    // Place the archives after the metadata.
    let mut starts = Vec::new();
    let mut device_size = bytes.len() as u64;
    for size in tar_sizes {
        starts.push(device_size);
        device_size += size.next_multiple_of(PAGE_BYTES);
    }
    let blocks = u32::try_from(device_size / BLOCK_BYTES as u64)
        .map_err(|_| refused("makes the image larger than 2 TiB"))?;

    // All positions are known now, so write the inodes and the superblock.
    for (id, inode) in inodes.iter().enumerate() {
        let (start, size) = match inode.content {
            Content::File { offset, size } if size > 0 => (starts[inode.layer] + offset, size),
            _ => extents[id],
        };
        put_inode(&mut bytes[positions[id]..], id, inode, start, size);
    }
    let mut superblock = &mut bytes[SUPERBLOCK_START..];
    superblock.put_u32_le(MAGIC);
    // No checksum and no optional features.
    superblock.put_u64_le(0);
    superblock.put_u16_le(BLOCK_BYTES.ilog2() as u16);
    superblock.put_u16_le((positions[Tree::ROOT] / SLOT_BYTES) as u16);
    superblock.put_u64_le(inodes.len() as u64);
    // The build time is zero.
    superblock.put_bytes(0, 12);
    superblock.put_u32_le(blocks);
    // Derive the UUID from the content: overlayfs keeps the inode number of a changed file only if its layers have
    // different UUIDs.
    let uuid = &crate::format::span_sha256(&bytes)[..16];
    bytes[UUID_START..][..16].copy_from_slice(uuid);
    Ok(Metadata { bytes, starts, device_size })
}

/// Writes an extended inode with the plain layout, in which the content is contiguous.
fn put_inode(mut to: &mut [u8], id: InodeId, inode: &Inode, start: u64, size: u64) {
    let attributes = attributes(inode);
    // The format: extended, with the plain layout.
    to.put_u16_le(1);
    // The size of the attributes in units of 4 bytes. Their header counts as one unit.
    let attribute_units = match attributes.len().checked_sub(ATTRIBUTES_HEADER_BYTES) {
        Some(entry_bytes) => entry_bytes / 4 + 1,
        None => 0,
    };
    to.put_u16_le(attribute_units as u16);
    to.put_u32_le(inode.mode());
    to.put_u64_le(size);
    // This field holds either the device number or the first block of the content.
    to.put_u32_le(if size == 0 { inode.device() } else { (start / BLOCK_BYTES as u64) as u32 });
    // The inode number for `stat`, which starts at 1, and then the owner and the group.
    for number in [id as u32 + 1, inode.uid, inode.gid] {
        to.put_u32_le(number);
    }
    to.put_i64_le(inode.modified.0);
    to.put_u32_le(inode.modified.1);
    to.put_u32_le(inode.links);
    to.put_bytes(0, 16);
    to.put_slice(&attributes);
}

/// Writes a directory. Each block has entries of fixed size, then their names.
fn put_directory(to: &mut Vec<u8>, tree: &Tree, id: InodeId, parent: InodeId, positions: &[usize]) {
    let children = tree.inodes()[id].children().iter().map(|(name, child)| (&**name, *child));
    let mut entries: Vec<_> = children.chain([(&b"."[..], id), (b"..", parent)]).collect();
    entries.sort_unstable();
    let mut rest = &entries[..];
    while !rest.is_empty() {
        to.resize(to.len().next_multiple_of(BLOCK_BYTES), 0);
        let mut used = 0;
        let fits = |(name, _): &&(&[u8], InodeId)| {
            used += DIRECTORY_ENTRY_BYTES + name.len();
            used <= BLOCK_BYTES
        };
        let fitting = rest.iter().take_while(fits).count();
        let block = &rest[..fitting];
        rest = &rest[fitting..];
        let mut name_start = block.len() * DIRECTORY_ENTRY_BYTES;
        for (name, child) in block {
            to.put_u64_le((positions[*child] / SLOT_BYTES) as u64);
            to.put_u16_le(name_start as u16);
            // The file type, as EROFS numbers it.
            to.put_u16_le(match tree.inodes()[*child].content {
                Content::File { .. } => 1,
                Content::Directory { .. } => 2,
                Content::Character(_) => 3,
                Content::Block(_) => 4,
                Content::Fifo => 5,
                Content::Symlink(_) => 7,
            });
            name_start += name.len();
        }
        for (name, _) in block {
            to.put_slice(name);
        }
    }
}

/// Encodes the extended attributes, which are stored directly after the inode.
fn attributes(inode: &Inode) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (name, value) in &inode.attributes {
        let Some((prefix, rest)) = attribute_prefix(name) else { continue };
        // Put a header of zeros before the first attribute.
        bytes.resize(bytes.len().max(ATTRIBUTES_HEADER_BYTES), 0);
        bytes.put_slice(&[rest.len() as u8, prefix]);
        bytes.put_u16_le(value.len() as u16);
        bytes.put_slice(rest.as_bytes());
        bytes.put_slice(value);
        bytes.resize(bytes.len().next_multiple_of(4), 0);
    }
    bytes
}
