//! An image as a plain FUSE file system, for users other than root and for kernels without EROFS.

use std::sync::Arc;

use bytes::Bytes;
use dockless_fuse::{
    Attributes, DirectoryEntries, Errno, ExtendedAttribute, Filesystem, Options, ROOT_INODE, Request,
    operation,
};
use dockless_registry::LazyImage;
use dockless_registry::index::{Content, Inode, InodeId, Tree};
use dockless_runtime::async_trait;

pub(super) const OPTIONS: Options = Options { writable: false, immutable: true, direct_io: false };

pub(super) struct Files {
    pub(super) tree: Arc<Tree>,
    pub(super) image: LazyImage,
}

impl Files {
    fn inode(&self, number: u64) -> Result<&Inode, Errno> {
        self.tree.inodes().get(number.wrapping_sub(ROOT_INODE) as usize).ok_or(Errno::STALE)
    }

    fn describe(&self, id: InodeId) -> Attributes {
        let inode @ &Inode { links, uid, gid, modified, .. } = &self.tree.inodes()[id];
        let (size, mode, device) = (inode.size(), inode.mode(), inode.device());
        Attributes { inode: id as u64 + ROOT_INODE, size, mode, links, uid, gid, device, modified }
    }
}

#[async_trait]
impl Filesystem for Files {
    fn options(&self) -> Options {
        OPTIONS
    }

    async fn intercept(&self, request: &Request) -> Option<Result<Bytes, Errno>> {
        fail_probe(&self.image, request)
    }

    async fn attributes(&self, inode: u64) -> Result<Attributes, Errno> {
        self.inode(inode).map(|_| self.describe((inode - ROOT_INODE) as usize))
    }

    async fn read(&self, inode: u64, offset: u64, length: usize) -> Result<Bytes, Errno> {
        let inode = self.inode(inode)?;
        let Content::File { offset: start, size } = inode.content else { return Err(Errno::INVAL) };
        let range = start + offset.min(size)..start + offset.saturating_add(length as u64).min(size);
        self.image.read(inode.layer, range, true).await.map_err(read_failed)
    }

    async fn lookup(&self, directory: u64, name: &[u8]) -> Result<Option<Attributes>, Errno> {
        Ok(self.inode(directory)?.child(name).map(|id| self.describe(id)))
    }

    async fn list(&self, directory: u64, offset: u64, entries: &mut DirectoryEntries) -> Result<(), Errno> {
        let Content::Directory { parent, children } = &self.inode(directory)?.content else {
            return Err(Errno::NOTDIR);
        };
        for position in offset as usize..children.len() + 2 {
            let (name, id): (&[u8], _) = match position {
                0 => (b".", (directory - ROOT_INODE) as usize),
                1 => (b"..", *parent),
                _ => (&children[position - 2].0, children[position - 2].1),
            };
            if !entries.push(name, id as u64 + ROOT_INODE, self.tree.inodes()[id].mode(), position as u64 + 1)
            {
                break;
            }
        }
        Ok(())
    }

    async fn link_target(&self, inode: u64) -> Result<Bytes, Errno> {
        let Content::Symlink(target) = &self.inode(inode)?.content else { return Err(Errno::INVAL) };
        Ok(Bytes::copy_from_slice(target))
    }

    async fn extended_attributes(&self, inode: u64) -> Result<Vec<ExtendedAttribute>, Errno> {
        Ok(self
            .inode(inode)?
            .attributes
            .iter()
            .map(|(name, value)| (name.clone().into(), value.clone()))
            .collect())
    }
}

/// The snapshotter probes a mount with `statfs`, and replaces one that fails.
pub(super) fn fail_probe(image: &LazyImage, request: &Request) -> Option<Result<Bytes, Errno>> {
    (request.operation == operation::STATFS && image.is_rejected()).then_some(Err(Errno::IO))
}

pub(super) fn read_failed(error: dockless_registry::SpanError) -> Errno {
    tracing::debug!(%error, "a read of a mounted image failed");
    Errno::IO
}
