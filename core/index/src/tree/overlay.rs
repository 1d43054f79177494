//! Represents one layer as a lower directory of overlayfs. The files are the same as if containerd had unpacked the
//! layer.
//!
//! containerd applies a layer to an empty directory. So a path never follows a link of a lower layer, and the lower
//! layers matter only for "implied" directories, which appear in paths but have no tar entry of their own. An implied
//! directory inherits its metadata from the lower layers.

use dockless_tar::Whiteout;
use dockless_tar::{Entry, Kind};

use super::{Content, INODES_MAX, IfMissing, Inode, InodeId, Tree, TreeBuilder, split};
use crate::entries::{ATTRIBUTE_BYTES_MAX, Entries};
use crate::{IndexError, quoted, refused};

const OPAQUE_ATTRIBUTE: &str = "trusted.overlay.opaque";
const SET_GROUP_ID: u32 = 0o2000;
/// Maximum total length of the paths of directories that have no tar entry.
const IMPLIED_BYTES_MAX: usize = 16 << 20;
/// Maximum number of implied directories whose paths lead through symbolic links of one lower layer. Resolving each
/// path may take a millisecond.
const LINKED_PATHS_MAX: usize = 10_000;

/// The files of one layer. A whiteout is the character device 0:0.
pub struct OverlayLayer {
    tree: Tree,
    /// The implied directories that have not inherited their metadata yet, with their paths.
    implied: Vec<(InodeId, Vec<u8>)>,
    depends_on_lower: bool,
}

impl OverlayLayer {
    /// Applies the entries of a layer. The lowest layer of an image keeps no whiteouts.
    ///
    /// # Errors
    /// containerd would fail to unpack it, or a limit is exceeded.
    pub fn new(entries: &Entries, is_lowest: bool) -> Result<Self, IndexError> {
        let mut builder = TreeBuilder::default();
        for next in entries.iter() {
            let (entry, offset) = next?;
            builder.add_like_containerd(entry, offset, is_lowest)?;
        }
        let mut tree = builder.finish();
        let implied = implied_directories(&tree)?;
        // As in Linux, a directory that is created in a set-group-ID directory gets the group of that parent.
        for (id, _) in &implied {
            if let Content::Directory { parent, .. } = tree.0[*id].content
                && tree.0[parent].permissions & SET_GROUP_ID != 0
            {
                tree.0[*id].gid = tree.0[parent].gid;
            }
        }
        let implied = if is_lowest { Vec::new() } else { implied };
        Ok(Self { tree, depends_on_lower: !implied.is_empty(), implied })
    }

    /// The files of the layer.
    #[must_use]
    pub fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Whether the layer has directories whose metadata come from lower layers.
    #[must_use]
    pub fn depends_on_lower(&self) -> bool {
        self.depends_on_lower
    }

    /// Whether all inherited metadata is known, so that further calls of [`OverlayLayer::inherit`] would change
    /// nothing.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.implied.is_empty()
    }

    /// Takes the metadata of directories without an entry from the next lower layer.
    ///
    /// # Errors
    /// A limit is exceeded.
    pub fn inherit(&mut self, lower: &Self) -> Result<(), IndexError> {
        let lower = &lower.tree;
        let mut linked = 0;
        for (id, path) in std::mem::take(&mut self.implied) {
            let found = match find_without_links(lower, &path) {
                Some(link) if matches!(lower.0[link].content, Content::Symlink(_)) => {
                    linked += 1;
                    if linked > LINKED_PATHS_MAX {
                        return Err(refused("has too many directories below symbolic links of lower layers"));
                    }
                    lower.find(&path, true)
                }
                found => found,
            };
            // If the lower layer has no metadata for the path, wait for the next layer. If it has a directory there,
            // copy the metadata. If it has another kind of file, keep the defaults.
            match found.map(|found| &lower.0[found]) {
                None | Some(Inode { is_implied: true, .. }) => self.implied.push((id, path)),
                Some(from) if from.is_directory() => {
                    let to = &mut self.tree.0[id];
                    to.permissions = from.permissions;
                    to.uid = from.uid;
                    to.gid = from.gid;
                    to.modified = from.modified;
                    let attributes = from.attributes.iter().filter(|(name, _)| name != OPAQUE_ATTRIBUTE);
                    set_attributes(to, attributes.cloned());
                }
                Some(_) => {}
            }
        }
        Ok(())
    }
}

/// Holds several layers side by side in one file system, in the directories `0`, `1`, and so on.
pub struct OverlayLayers(Vec<Inode>);

impl Default for OverlayLayers {
    fn default() -> Self {
        Self(vec![Inode { links: 2, ..Inode::implied(0) }])
    }
}

impl OverlayLayers {
    /// Adds the next layer.
    ///
    /// # Errors
    /// The layers have too many files together.
    pub fn push(&mut self, layer: OverlayLayer) -> Result<(), IndexError> {
        let position = self.0[Tree::ROOT].children().len();
        let first_id = self.0.len();
        if first_id + layer.tree.0.len() > INODES_MAX + 1 {
            return Err(refused(format!("gives the image more than {INODES_MAX} files")));
        }
        for (id, mut inode) in layer.tree.0.into_iter().enumerate() {
            if let Content::Directory { parent, children } = &mut inode.content {
                *parent = if id == Tree::ROOT { Tree::ROOT } else { *parent + first_id };
                for (_, child) in children {
                    *child += first_id;
                }
            }
            self.0.push(Inode { layer: position, ..inode });
        }
        let root = &mut self.0[Tree::ROOT];
        root.links += 1;
        if let Content::Directory { children, .. } = &mut root.content {
            children.push((position.to_string().into_bytes().into(), first_id));
            children.sort_unstable();
        }
        Ok(())
    }

    /// The file system.
    #[must_use]
    pub fn finish(self) -> Tree {
        Tree(self.0)
    }
}

impl TreeBuilder {
    fn add_like_containerd(
        &mut self,
        mut entry: Entry,
        offset: u64,
        is_lowest: bool,
    ) -> Result<(), IndexError> {
        if entry.path.is_empty() {
            return Ok(());
        }
        // Drop all `trusted.` attributes. Keep `user.` attributes only on files and directories, where Linux allows
        // them.
        let takes_user_attributes = matches!(entry.kind, Kind::File | Kind::HardLink | Kind::Directory);
        entry.attributes.retain(|(name, _)| {
            !name.starts_with("SCHILY.xattr.trusted.")
                && (takes_user_attributes || !name.starts_with("SCHILY.xattr.user."))
        });
        // Reset times that containerd cannot represent: Go's times end in 2262, and containerd has none before 1970.
        if entry.mtime > i64::MAX.cast_unsigned() / 1_000_000_000 {
            (entry.mtime, entry.mtime_nanos) = (0, 0);
        }
        let (parent, name) = split(&entry.path);
        let fails = |problem: &str| refused(format!("has the entry {} {problem}", quoted(&entry.path)));
        let parent = self
            .directory(parent, IfMissing::Create)?
            .ok_or_else(|| fails("below a file that is not a directory"))?;
        let existing = |tree: &mut Self, name: &[u8]| tree.children(parent).get(name).map(|child| child.id);
        let whiteout = Whiteout::parse(name);
        if whiteout == Some(Whiteout::Opaque) {
            if !is_lowest {
                let mark = (OPAQUE_ATTRIBUTE.to_owned(), b"y".to_vec());
                set_attributes(&mut self.inodes[parent], [mark]);
            }
            return Ok(());
        }
        if let Some(Whiteout::Of(hidden)) = whiteout {
            if matches!(hidden, b"" | b"." | b"..") {
                return Err(fails("with an invalid name"));
            }
            if is_lowest {
                self.children(parent).remove(hidden);
                return Ok(());
            }
            if existing(self, hidden).is_some() {
                return Err(fails("that deletes a file of the same layer"));
            }
            let content = Content::Character(0);
            self.inodes.push(Inode { content, permissions: 0, is_implied: false, ..Inode::implied(0) });
            return self.link(parent, hidden, self.inodes.len() - 1);
        }
        // Two kinds of entries update an existing inode. An entry for an existing directory replaces its metadata, but
        // keeps the attributes that the entry does not set. A hard link entry changes the metadata of its target.
        let directory = existing(self, name)
            .filter(|id| entry.kind == Kind::Directory && self.inodes[*id].is_directory());
        if directory.is_none() && !self.add(&entry, offset)? {
            return Err(fails("as a hard link to a file that is not before it in the same layer"));
        }
        let linked = if entry.kind == Kind::HardLink { existing(self, name) } else { None };
        let Some(id) = directory.or(linked) else { return Ok(()) };
        let new = self.inode(&entry, offset);
        let old = &mut self.inodes[id];
        if !old.is_directory() {
            // Linux removes file capabilities when the owner is set.
            old.attributes.retain(|(name, _)| name != "security.capability");
        }
        if !matches!(old.content, Content::Symlink(_)) {
            old.permissions = new.permissions;
        }
        old.uid = new.uid;
        old.gid = new.gid;
        old.modified = new.modified;
        old.is_implied = false;
        set_attributes(old, new.attributes);
        let attribute_bytes: usize =
            old.attributes.iter().map(|(name, value)| name.len() + value.len()).sum();
        if attribute_bytes > ATTRIBUTE_BYTES_MAX {
            return Err(fails("with too many extended attributes"));
        }
        Ok(())
    }
}

/// Adds or replaces extended attributes.
fn set_attributes(inode: &mut Inode, attributes: impl IntoIterator<Item = (String, Vec<u8>)>) {
    for (name, value) in attributes {
        match inode.attributes.binary_search_by(|(known, _)| known.cmp(&name)) {
            Ok(at) => inode.attributes[at].1 = value,
            Err(at) => inode.attributes.insert(at, (name, value)),
        }
    }
}

/// The inode at a path, or the first inode along the path that is not a directory.
fn find_without_links(tree: &Tree, path: &[u8]) -> Option<InodeId> {
    let mut at = Tree::ROOT;
    for name in path.split(|byte| *byte == b'/') {
        if !tree.0[at].is_directory() {
            break;
        }
        at = tree.0[at].child(name)?;
    }
    Some(at)
}

/// The directories without an entry, with their paths. Parents come before their children.
fn implied_directories(tree: &Tree) -> Result<Vec<(InodeId, Vec<u8>)>, IndexError> {
    let mut found = Vec::new();
    let mut bytes = 0;
    let mut path = Vec::new();
    // For each directory on the way: the length of its path, and its entries that are still to visit.
    let mut stack = vec![(0, tree.0[Tree::ROOT].children().iter())];
    while let Some((length, children)) = stack.last_mut() {
        path.truncate(*length);
        let Some((name, id)) = children.find(|(_, id)| tree.0[*id].is_directory()) else {
            stack.pop();
            continue;
        };
        path.extend_from_slice(name);
        if tree.0[*id].is_implied {
            bytes += 32 + path.len();
            if bytes > IMPLIED_BYTES_MAX {
                return Err(refused("has too many directories without an entry"));
            }
            found.push((*id, path.clone()));
        }
        path.push(b'/');
        stack.push((path.len(), tree.0[*id].children().iter()));
    }
    Ok(found)
}
