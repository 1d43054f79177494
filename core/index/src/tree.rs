//! The file system of an image: its layers applied one after the other, as the OCI image specification describes.

mod overlay;

use std::collections::BTreeMap;

use dockless_tar::Whiteout;
use dockless_tar::{Entry, Kind};

pub use self::overlay::{OverlayLayer, OverlayLayers};
use crate::entries::{ATTRIBUTE_PREFIX, Entries};
use crate::{IndexError, quoted, refused};

/// The maximum number of files that all layers of an image create together.
const INODES_MAX: usize = 1_000_000;
/// The maximum total size of the names, link targets and extended attributes of those files.
const TEXT_BYTES_MAX: usize = 128 << 20;
/// The maximum number of path components that are looked up while a tree is built, so that chains of links cannot keep
/// a core busy.
const STEPS_MAX: u64 = 50_000_000;
/// Maximum number of symbolic links that Linux follows in one path.
const LINKS_MAX: u32 = 40;

/// The position of an inode in a [`Tree`]. The same layers always give the same ids.
pub type InodeId = usize;

/// A file of any kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inode {
    /// The file type, with the data specific to that type.
    pub content: Content,
    pub permissions: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The modification time: seconds since 1970, and nanoseconds.
    pub modified: (i64, u32),
    /// The number of hard links.
    pub links: u32,
    /// The index of the last layer of the image that has this inode.
    pub layer: usize,
    /// The extended attributes, ordered by name.
    pub attributes: Vec<(String, Vec<u8>)>,
    /// Whether this is a directory that is only implied by the paths below it, without a tar entry of its own.
    is_implied: bool,
}

/// The kinds of files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// A regular file.
    File {
        /// Where its bytes begin in the archive of its layer.
        offset: u64,
        size: u64,
    },
    Directory {
        /// The directory above; the root is its own parent.
        parent: InodeId,
        /// Its entries, ordered by name.
        children: Vec<(Box<[u8]>, InodeId)>,
    },
    /// A symbolic link, with its target.
    Symlink(Box<[u8]>),
    /// A character device, with its number in the kernel's 32-bit encoding.
    Character(u32),
    /// A block device.
    Block(u32),
    /// A named pipe.
    Fifo,
}

impl Inode {
    /// The type and the permissions, as `stat` has them.
    #[must_use]
    pub fn mode(&self) -> u32 {
        self.permissions
            | match self.content {
                Content::Fifo => 0o01_0000,
                Content::Character(_) => 0o02_0000,
                Content::Directory { .. } => 0o04_0000,
                Content::Block(_) => 0o06_0000,
                Content::File { .. } => 0o10_0000,
                Content::Symlink(_) => 0o12_0000,
            }
    }

    /// The length of a file or of a link's target.
    #[must_use]
    pub fn size(&self) -> u64 {
        match &self.content {
            Content::File { size, .. } => *size,
            Content::Symlink(target) => target.len() as u64,
            _ => 0,
        }
    }

    /// The number of a device; otherwise 0.
    #[must_use]
    pub fn device(&self) -> u32 {
        if let Content::Character(number) | Content::Block(number) = self.content { number } else { 0 }
    }

    /// The entries of a directory; empty for other files.
    #[must_use]
    pub fn children(&self) -> &[(Box<[u8]>, InodeId)] {
        if let Content::Directory { children, .. } = &self.content { children } else { &[] }
    }

    /// The entry of a directory with this name.
    #[must_use]
    pub fn child(&self, name: &[u8]) -> Option<InodeId> {
        let children = self.children();
        children.binary_search_by(|(known, _)| (**known).cmp(name)).ok().map(|at| children[at].1)
    }

    /// Whether it is a directory.
    #[must_use]
    pub fn is_directory(&self) -> bool {
        matches!(self.content, Content::Directory { .. })
    }

    /// A directory that has no tar entry of its own, with default metadata.
    fn implied(layer: usize) -> Self {
        let content = Content::Directory { parent: Tree::ROOT, children: Vec::new() };
        Self {
            content,
            permissions: 0o755,
            uid: 0,
            gid: 0,
            modified: (0, 0),
            links: 0,
            layer,
            attributes: Vec::new(),
            is_implied: true,
        }
    }
}

/// The files of an image.
#[derive(Debug)]
pub struct Tree(Vec<Inode>);

impl Tree {
    /// The root directory.
    pub const ROOT: InodeId = 0;

    /// All inodes by id. A directory comes before its entries.
    #[must_use]
    pub fn inodes(&self) -> &[Inode] {
        &self.0
    }

    /// The inode at a path, as a container would find it. A symbolic link at the end of the path is followed only if
    /// `follows` is set.
    #[must_use]
    pub fn find(&self, path: &[u8], follows: bool) -> Option<InodeId> {
        let mut at = Self::ROOT;
        let mut rest = reversed_names(path);
        let mut links = 0;
        while let Some(name) = rest.pop() {
            let Content::Directory { parent, .. } = self.0[at].content else { return None };
            let next = if name == b".." { parent } else { self.0[at].child(&name)? };
            match &self.0[next].content {
                Content::Symlink(_) if links == LINKS_MAX => return None,
                Content::Symlink(target) if follows || !rest.is_empty() => {
                    links += 1;
                    rest.extend(reversed_names(target));
                    if target.starts_with(b"/") {
                        at = Self::ROOT;
                    }
                }
                _ => at = next,
            }
        }
        Some(at)
    }
}

/// Builds a `Tree` by applying the layers of an image in order.
pub struct TreeBuilder {
    inodes: Vec<Inode>,
    /// The entries of each directory, by the id of the directory.
    directories: BTreeMap<InodeId, Directory>,
    layer: usize,
    /// The estimated memory for names, link targets and attributes, including a fixed overhead for names and
    /// attributes.
    text_bytes: usize,
    /// The number of path components looked up so far.
    steps: u64,
}

/// What to do if a directory on a path does not exist.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfMissing {
    Create,
    Stop,
}

#[derive(Default)]
struct Directory {
    children: BTreeMap<Box<[u8]>, Child>,
    /// Everything below this directory comes from this layer or a later one.
    oldest_layer: usize,
}

/// An entry of a directory.
#[derive(Clone, Copy)]
struct Child {
    id: InodeId,
    /// The last layer that has this entry, or a path that leads through it.
    layer: usize,
}

/// An inode that [`TreeBuilder::finish`] has reached. Its position in the queue is its new id.
struct Reached {
    old_id: InodeId,
    /// The new id of the directory above.
    parent: InodeId,
    links: u32,
}

impl Default for TreeBuilder {
    fn default() -> Self {
        Self {
            inodes: vec![Inode::implied(0)],
            directories: BTreeMap::new(),
            layer: 0,
            text_bytes: 0,
            steps: 0,
        }
    }
}

impl TreeBuilder {
    /// Applies the next layer.
    ///
    /// # Errors
    /// An entry's path leads out of the root, an entry cannot be created, or a limit is exceeded.
    pub fn apply(&mut self, entries: &Entries) -> Result<(), IndexError> {
        let mut links_without_target = Vec::new();
        for next in entries.iter() {
            let (entry, offset) = next?;
            if !self.add(&entry, offset)? {
                links_without_target.push(entry);
            }
        }
        // Try these hard links again, because their targets may have come later in the archive.
        for link in links_without_target {
            if !self.add(&link, 0)? {
                let path = quoted(&link.path);
                let target = quoted(&link.link);
                return Err(refused(format!(
                    "has the hard link {path} to {target}, which is not a file of the image"
                )));
            }
        }
        self.layer += 1;
        Ok(())
    }

    /// Applies one entry. Returns `false` for a hard link whose target does not exist yet.
    fn add(&mut self, entry: &Entry, offset: u64) -> Result<bool, IndexError> {
        let (parent, name) = split(&entry.path);
        let attribute_bytes: usize =
            entry.attributes.iter().map(|(name, value)| 64 + name.len() + value.len()).sum();
        self.text_bytes += entry.link.len() + attribute_bytes;
        // The entry with an empty path describes the root directory.
        if name.is_empty() {
            self.inodes[Tree::ROOT] = self.inode(entry, offset);
            return Ok(true);
        }
        let Some(parent) = self.directory(parent, IfMissing::Create)? else {
            return Err(refused(format!(
                "has the entry {} below a file that is not a directory",
                quoted(&entry.path)
            )));
        };
        let existing = |tree: &mut Self, name: &[u8]| tree.children(parent).get(name).copied();
        let whiteout = Whiteout::parse(name);
        if whiteout == Some(Whiteout::Opaque) {
            self.hide_lower_layers(parent);
        } else if let Some(Whiteout::Of(hidden)) = whiteout {
            // A whiteout deletes only what lower layers created, so an entry of this layer stays.
            match existing(self, hidden) {
                Some(child) if child.layer == self.layer => self.hide_lower_layers(child.id),
                _ => {
                    self.children(parent).remove(hidden);
                }
            }
        } else if entry.kind == Kind::HardLink {
            let (target_path, target_name) = split(&entry.link);
            let Some(target_directory) = self.directory(target_path, IfMissing::Stop)? else {
                return Ok(false);
            };
            let Some(target) = self.children(target_directory).get(target_name).copied() else {
                return Ok(false);
            };
            if self.inodes[target.id].is_directory() {
                return Ok(false);
            }
            self.link(parent, name, target.id)?;
        } else {
            let inode = self.inode(entry, offset);
            // A directory that replaces a directory keeps the id, and thus the children.
            let id = match existing(self, name) {
                Some(Child { id, .. }) if inode.is_directory() && self.inodes[id].is_directory() => {
                    self.inodes[id] = inode;
                    id
                }
                _ => {
                    self.inodes.push(inode);
                    self.inodes.len() - 1
                }
            };
            self.link(parent, name, id)?;
        }
        Ok(true)
    }

    fn inode(&self, entry: &Entry, offset: u64) -> Inode {
        let (major, minor) = entry.device;
        // The kernel's 32-bit encoding: the low 8 bits of minor, 12 bits of major, then the rest of minor.
        let device = minor & 0xff | major << 8 | (minor & !0xff) << 12;
        let content = match entry.kind {
            Kind::File | Kind::HardLink => Content::File { offset, size: entry.size },
            Kind::Directory => Inode::implied(0).content,
            Kind::Symlink => Content::Symlink(entry.link.as_slice().into()),
            Kind::Character => Content::Character(device),
            Kind::Block => Content::Block(device),
            Kind::Fifo => Content::Fifo,
        };
        let named = entry
            .attributes
            .iter()
            .filter_map(|(name, value)| Some((name.strip_prefix(ATTRIBUTE_PREFIX)?, value)));
        let attributes: BTreeMap<_, _> = named.filter(|(name, _)| is_kept(name)).collect();
        Inode {
            content,
            permissions: if entry.kind == Kind::Symlink { 0o777 } else { entry.mode },
            uid: entry.uid as u32,
            gid: entry.gid as u32,
            modified: (entry.mtime.cast_signed(), entry.mtime_nanos),
            links: 0,
            layer: self.layer,
            attributes: attributes
                .into_iter()
                .map(|(name, value)| (name.to_owned(), value.clone()))
                .collect(),
            is_implied: false,
        }
    }

    fn children(&mut self, directory: InodeId) -> &mut BTreeMap<Box<[u8]>, Child> {
        &mut self.directories.entry(directory).or_default().children
    }

    /// Adds or replaces an entry of a directory, and enforces the size limits.
    fn link(&mut self, directory: InodeId, name: &[u8], id: InodeId) -> Result<(), IndexError> {
        let layer = self.layer;
        if self.children(directory).insert(name.into(), Child { id, layer }).is_none() {
            self.text_bytes += 32 + name.len();
        }
        if self.inodes.len() > INODES_MAX || self.text_bytes > TEXT_BYTES_MAX {
            let text = TEXT_BYTES_MAX >> 20;
            return Err(refused(format!(
                "gives the image more than {INODES_MAX} files, or {text} MiB of names"
            )));
        }
        Ok(())
    }

    /// Follows a path to a directory. With [`IfMissing::Create`], every directory on the path counts as part of this
    /// layer.
    fn directory(&mut self, path: &[u8], if_missing: IfMissing) -> Result<Option<InodeId>, IndexError> {
        let creates = if_missing == IfMissing::Create;
        let mut ancestors = Vec::new();
        let mut at = Tree::ROOT;
        let mut rest = reversed_names(path);
        let mut links = 0;
        while let Some(name) = rest.pop() {
            self.steps += 1;
            if self.steps > STEPS_MAX || links > LINKS_MAX {
                return Err(refused(format!(
                    "has too many symbolic links in its paths, such as {}",
                    quoted(path)
                )));
            }
            if name == b".." {
                let leaves = || {
                    refused(format!("has entries in {}, where a link leads out of the image", quoted(path)))
                };
                at = ancestors.pop().ok_or_else(leaves)?;
                continue;
            }
            let next = match self.children(at).get(&*name) {
                Some(child) => child.id,
                None if creates && name.len() <= 255 => {
                    self.inodes.push(Inode::implied(self.layer));
                    self.inodes.len() - 1
                }
                None => return Ok(None),
            };
            match &self.inodes[next].content {
                Content::Symlink(target) => {
                    links += 1;
                    rest.extend(reversed_names(target));
                    if target.starts_with(b"/") {
                        ancestors.clear();
                        at = Tree::ROOT;
                    }
                }
                Content::Directory { .. } => {
                    if creates {
                        self.link(at, &name, next)?;
                    }
                    ancestors.push(at);
                    at = next;
                }
                _ => return Ok(None),
            }
        }
        Ok(Some(at))
    }

    /// Removes the content of lower layers below the directory `top`. Only entries that the current layer has stay.
    fn hide_lower_layers(&mut self, top: InodeId) {
        let mut unvisited = vec![top];
        while let Some(id) = unvisited.pop() {
            if let Some(directory) =
                self.directories.get_mut(&id).filter(|known| known.oldest_layer < self.layer)
            {
                directory.oldest_layer = self.layer;
                directory.children.retain(|_, child| child.layer == self.layer);
                unvisited.extend(directory.children.values().map(|child| child.id));
            }
        }
    }

    /// Returns the tree of the files that remain after all layers, numbered breadth-first.
    #[must_use]
    pub fn finish(mut self) -> Tree {
        let mut new_ids = vec![None; self.inodes.len()];
        let mut queue = vec![Reached { old_id: Tree::ROOT, parent: Tree::ROOT, links: 1 }];
        let mut inodes = Vec::new();
        while let Some(&Reached { old_id, parent, .. }) = queue.get(inodes.len()) {
            let id = inodes.len();
            let mut inode = std::mem::replace(&mut self.inodes[old_id], Inode::implied(0));
            if inode.is_directory() {
                let mut children = Vec::new();
                // The directory's own `.` is a link, and so is the `..` of each subdirectory.
                queue[id].links += 1;
                for (name, child) in self.directories.remove(&old_id).unwrap_or_default().children {
                    let new_id = *new_ids[child.id].get_or_insert(queue.len());
                    let is_first_link = new_id == queue.len();
                    if is_first_link {
                        queue.push(Reached { old_id: child.id, parent: id, links: 0 });
                        queue[id].links += u32::from(self.inodes[child.id].is_directory());
                    }
                    queue[new_id].links += 1;
                    children.push((name, new_id));
                }
                inode.content = Content::Directory { parent, children };
            }
            inodes.push(inode);
        }
        for (inode, reached) in inodes.iter_mut().zip(queue) {
            inode.links = reached.links;
        }
        Tree(inodes)
    }
}

/// Splits the name of an extended attribute into its namespace, as the EROFS file system numbers it, and the rest of
/// the name.
pub(crate) fn attribute_prefix(name: &str) -> Option<(u8, &str)> {
    match name {
        "system.posix_acl_access" => Some((2, "")),
        "system.posix_acl_default" => Some((3, "")),
        _ => [(1, "user."), (4, "trusted."), (6, "security.")].into_iter().find_map(|(number, prefix)| {
            Some((number, name.strip_prefix(prefix).filter(|rest| !rest.is_empty())?))
        }),
    }
}

/// Whether an extended attribute is kept: Linux must know its namespace. overlayfs attributes are dropped, because they
/// would change what a container sees.
fn is_kept(name: &str) -> bool {
    attribute_prefix(name).is_some() && !name.starts_with("trusted.overlay.")
}

/// Splits a path into its directory and its last component.
fn split(path: &[u8]) -> (&[u8], &[u8]) {
    path.iter().rposition(|byte| *byte == b'/').map_or((&[], path), |at| (&path[..at], &path[at + 1..]))
}

/// The names in a path, the last one first.
fn reversed_names(path: &[u8]) -> Vec<Vec<u8>> {
    path.rsplit(|byte| *byte == b'/')
        .filter(|name| !matches!(*name, b"" | b"."))
        .map(<[u8]>::to_vec)
        .collect()
}
