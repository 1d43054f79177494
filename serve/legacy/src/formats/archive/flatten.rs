//! Joins the layers of an image to one tree of files. The layers are read twice: first for the names, then for the
//! content of the files that no upper layer replaces.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use dockless_tar::Whiteout;

use super::reader::Visitor;
use super::write_head;
use super::{ArchiveError, Entry, Kind, padding};

/// The memory for the names of one image: a million files of usual length.
pub const TREE_BYTES_MAX: usize = 256 << 20;

/// The memory that a file needs beside its name.
const NODE_BYTES: usize = 200;

/// The size from which on headers are passed on.
const CHUNK_BYTES: usize = 64 << 10;

/// The place of content: the layer, and the number of the entry in it.
type Place = (usize, u64);

/// The files of some layers.
#[derive(Debug, Default)]
pub struct FlatTree {
    /// By path. The entries have no path themselves.
    nodes: BTreeMap<Vec<u8>, Node>,
    bytes: usize,
    layer: usize,
    entries: u64,
}

#[derive(Clone, Debug)]
struct Node {
    entry: Entry,
    /// The content of a file.
    content: Option<Place>,
    layer: usize,
}

impl FlatTree {
    /// Goes on to the next layer, which is above the others.
    #[must_use]
    pub fn next_layer(self) -> Self {
        Self { layer: self.layer + 1, entries: 0, ..self }
    }

    /// About how much memory the names take.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Removes what lower layers have below a path.
    fn remove_below(&mut self, path: &[u8], layer: usize) {
        let inside: Vec<Vec<u8>> = if path.is_empty() {
            self.nodes.keys().filter(|path| !path.is_empty()).cloned().collect()
        } else {
            // `0` follows `/`.
            let (first, end) = ([path, b"/"].concat(), [path, b"0"].concat());
            let range = (Bound::Excluded(first), Bound::Excluded(end));
            self.nodes.range::<Vec<u8>, _>(range).map(|(path, _)| path.clone()).collect()
        };
        for path in inside {
            if self.nodes.get(&path).is_some_and(|node| node.layer < layer) {
                self.remove(&path);
            }
        }
    }

    fn remove(&mut self, path: &[u8]) {
        if let Some(node) = self.nodes.remove(path) {
            self.bytes -= cost(path, &node.entry);
        }
    }

    fn insert(&mut self, path: Vec<u8>, node: Node) -> Result<(), ArchiveError> {
        self.remove(&path);
        if node.entry.kind != Kind::Directory {
            self.remove_below(&path, usize::MAX);
        }
        // A directory that replaces a file or link of a lower layer may have no entry of its own.
        for (at, _) in path.iter().enumerate().filter(|(_, byte)| **byte == b'/') {
            if self.nodes.get(&path[..at]).is_some_and(|above| above.entry.kind != Kind::Directory) {
                self.remove(&path[..at]);
            }
        }
        self.bytes += cost(&path, &node.entry);
        if self.bytes > TREE_BYTES_MAX {
            return Err(ArchiveError::TooLarge);
        }
        self.nodes.insert(path, node);
        Ok(())
    }
}

fn cost(path: &[u8], entry: &Entry) -> usize {
    let attributes: usize = entry.attributes.iter().map(|(name, value)| name.len() + value.len()).sum();
    NODE_BYTES + path.len() + entry.link.len() + attributes
}

impl Visitor for FlatTree {
    fn entry(&mut self, mut entry: Entry) -> Result<(), ArchiveError> {
        let place = (self.layer, self.entries);
        self.entries += 1;
        let path = std::mem::take(&mut entry.path);
        let start = path.iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1);
        let (parent, name) = (&path[..start.saturating_sub(1)], &path[start..]);
        let whiteout = Whiteout::parse(name);
        if whiteout == Some(Whiteout::Opaque) {
            self.remove_below(parent, self.layer);
            return Ok(());
        }
        if let Some(Whiteout::Of(deleted)) = whiteout {
            let deleted = [&path[..start], deleted].concat();
            self.remove_below(&deleted, self.layer);
            if self.nodes.get(&deleted).is_some_and(|node| node.layer < self.layer) {
                self.remove(&deleted);
            }
            return Ok(());
        }
        let node = if entry.kind == Kind::HardLink {
            let target = self.nodes.get(&entry.link).cloned().ok_or_else(|| {
                let target = String::from_utf8_lossy(&entry.link).into_owned();
                ArchiveError::Damaged(format!("a link leads to {target:?}, which does not exist"))
            })?;
            Node { layer: self.layer, ..target }
        } else {
            let content = (entry.kind == Kind::File).then_some(place);
            Node { entry, content, layer: self.layer }
        };
        self.insert(path, node)
    }

    fn data(&mut self, _: &[u8]) -> Result<(), ArchiveError> {
        Ok(())
    }

    fn end_of_entry(&mut self) -> Result<(), ArchiveError> {
        Ok(())
    }
}

/// The files of an image in the order in which they are written: directories, files by layer, then everything else.
#[derive(Debug)]
pub struct FlatFiles {
    prefix: &'static str,
    directories: Vec<Entry>,
    /// By layer and number of the entry.
    files: BTreeMap<Place, Entry>,
    others: Vec<Entry>,
}

impl FlatFiles {
    /// Sorts a tree whose files are written below the directory `prefix`.
    #[must_use]
    pub fn new(tree: FlatTree, prefix: &'static str) -> Self {
        let mut files: BTreeMap<Place, Entry> = BTreeMap::new();
        let (mut directories, mut others, mut links) = (Vec::new(), Vec::new(), Vec::new());
        let has_root = tree.nodes.contains_key(&b""[..]);
        if !has_root {
            directories.push(Entry::new("", Kind::Directory, 0o755, 0));
        }
        for (path, Node { mut entry, content, .. }) in tree.nodes {
            entry.path = path;
            match (entry.kind, content) {
                (Kind::Directory, _) => directories.push(entry),
                (_, Some(place)) => match files.get(&place) {
                    None => {
                        files.insert(place, entry);
                    }
                    Some(first) => {
                        let link = first.path.clone();
                        links.push(Entry {
                            kind: Kind::HardLink,
                            link,
                            size: 0,
                            attributes: Vec::new(),
                            ..entry
                        });
                    }
                },
                _ => others.push(entry),
            }
        }
        others.append(&mut links);
        Self { prefix, directories, files, others }
    }

    /// The size of everything that is written, without the end of the archive.
    #[must_use]
    pub fn size(&self) -> u64 {
        let mut head = Vec::new();
        let mut size = 0;
        for entry in self.directories.iter().chain(self.files.values()).chain(&self.others) {
            head.clear();
            write_head(entry, self.prefix, &mut head);
            size += head.len() as u64 + entry.size + padding(entry.size);
        }
        size
    }

    /// The headers of all directories, some at a time.
    pub fn directories(&self) -> impl Iterator<Item = Bytes> + Send + '_ {
        heads(&self.directories, self.prefix)
    }

    /// The headers of links, devices and pipes, some at a time.
    pub fn others(&self) -> impl Iterator<Item = Bytes> + Send + '_ {
        heads(&self.others, self.prefix)
    }

    /// Copies the files of a layer that the image still has; `None` if there are none.
    #[must_use]
    pub fn copy_layer(&self, layer: usize) -> Option<LayerCopy> {
        let of_layer = self.files.range((layer, 0)..(layer + 1, 0));
        let wanted: BTreeMap<u64, Entry> =
            of_layer.map(|((_, number), entry)| (*number, entry.clone())).collect();
        let copy = LayerCopy { prefix: self.prefix, wanted, entries: 0, left: None, written: Vec::new() };
        (!copy.wanted.is_empty()).then_some(copy)
    }
}

fn heads<'a>(entries: &'a [Entry], prefix: &'static str) -> impl Iterator<Item = Bytes> + Send + 'a {
    let mut entries = entries.iter();
    std::iter::from_fn(move || {
        let mut chunk = Vec::new();
        while chunk.len() < CHUNK_BYTES
            && let Some(entry) = entries.next()
        {
            write_head(entry, prefix, &mut chunk);
        }
        (!chunk.is_empty()).then(|| chunk.into())
    })
}

/// Writes the files of one layer that the image still has.
#[derive(Debug)]
pub struct LayerCopy {
    prefix: &'static str,
    /// By the number of the entry.
    wanted: BTreeMap<u64, Entry>,
    entries: u64,
    /// The size of the file that is being copied.
    left: Option<u64>,
    written: Vec<u8>,
}

impl LayerCopy {
    /// The bytes that wait to be taken. A reader takes them often, as a small input can become large.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.written.len()
    }

    /// What was written since the last call.
    pub fn take(&mut self) -> Bytes {
        std::mem::take(&mut self.written).into()
    }
}

impl Visitor for LayerCopy {
    fn entry(&mut self, _: Entry) -> Result<(), ArchiveError> {
        let wanted = self.wanted.remove(&self.entries);
        self.entries += 1;
        if let Some(entry) = &wanted {
            write_head(entry, self.prefix, &mut self.written);
        }
        self.left = wanted.map(|entry| entry.size);
        Ok(())
    }

    fn data(&mut self, bytes: &[u8]) -> Result<(), ArchiveError> {
        if self.left.is_some() {
            self.written.extend_from_slice(bytes);
        }
        Ok(())
    }

    fn end_of_entry(&mut self) -> Result<(), ArchiveError> {
        if let Some(size) = self.left.take() {
            let padding = usize::try_from(padding(size)).unwrap_or_default();
            self.written.resize(self.written.len() + padding, 0);
        }
        Ok(())
    }
}
