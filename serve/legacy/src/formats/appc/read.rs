//! Reads a pushed ACI: takes out its manifest, and makes a layer of its files.

use std::io::{self, Write};

use bytes::Bytes;
use dockless_oci::digest::{Algorithm, Hasher};
use dockless_oci::{Descriptor, Digest};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde::{Deserialize, Serialize};

use crate::formats::archive::{ArchiveError, END_BYTES, Entry, Kind, Unpacker, Visitor, padding, write_head};
use crate::formats::image::layer_type;

/// The largest manifest of an ACI. Real ones have some KiB.
pub const MANIFEST_BYTES_MAX: usize = 1 << 20;

/// What an ACI has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AciFacts {
    pub manifest: String,
    /// The layer that was made of its files.
    pub layer: Descriptor,
    /// The digest of the uncompressed layer.
    pub content: Digest,
}

/// Reads an ACI in pieces. Memory does not grow with it.
pub struct AciReader(Unpacker<Split>);

/// Separates the two parts of an archive.
struct Split {
    manifest: Option<Vec<u8>>,
    has_files: bool,
    part: Part,
    layer: GzEncoder<Hashed>,
    content: Hasher,
    head: Vec<u8>,
}

enum Part {
    Manifest,
    /// A file with so many bytes.
    File(u64),
    Nothing,
}

/// The compressed layer, of which the part that was not taken yet is in memory.
struct Hashed {
    hasher: Hasher,
    size: u64,
    waiting: Vec<u8>,
}

impl Write for Hashed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.hasher.update(bytes);
        self.size += bytes.len() as u64;
        self.waiting.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Default for AciReader {
    fn default() -> Self {
        let layer = Hashed { hasher: Hasher::new(Algorithm::Sha256), size: 0, waiting: Vec::new() };
        Self(Unpacker::new(Split {
            manifest: None,
            has_files: false,
            part: Part::Nothing,
            layer: GzEncoder::new(layer, Compression::fast()),
            content: Hasher::new(Algorithm::Sha256),
            head: Vec::new(),
        }))
    }
}

impl AciReader {
    /// Takes the next bytes of the ACI, and returns the next bytes of the layer.
    pub fn update(&mut self, bytes: &[u8]) -> Result<Bytes, ArchiveError> {
        self.0.update(bytes)?;
        let split = self.0.visitor();
        Ok(split.map(|split| std::mem::take(&mut split.layer.get_mut().waiting)).unwrap_or_default().into())
    }

    /// What the ACI has, and the last bytes of the layer.
    pub fn finish(self) -> Result<(AciFacts, Bytes), ArchiveError> {
        let mut split = self.0.finish()?;
        let missing = |what: &str| ArchiveError::Damaged(format!("it has no {what}, so it is not an ACI"));
        let manifest = split.manifest.take().ok_or_else(|| missing("file `manifest`"))?;
        if !split.has_files {
            return Err(missing("directory `rootfs`"));
        }
        let manifest = String::from_utf8(manifest)
            .map_err(|_| ArchiveError::Damaged("the manifest is not UTF-8".to_owned()))?;
        split.write(&[0; END_BYTES])?;
        let layer = split.layer.finish().map_err(|error| ArchiveError::Damaged(error.to_string()))?;
        let descriptor = Descriptor::new(layer_type(true), layer.hasher.finish(), layer.size);
        let facts = AciFacts { manifest, layer: descriptor, content: split.content.finish() };
        Ok((facts, layer.waiting.into()))
    }
}

impl Split {
    fn write(&mut self, bytes: &[u8]) -> Result<(), ArchiveError> {
        self.content.update(bytes);
        self.layer.write_all(bytes).map_err(|error| ArchiveError::Damaged(error.to_string()))
    }
}

/// The directory with the files.
const FILES: &[u8] = b"rootfs";

impl Visitor for Split {
    fn entry(&mut self, mut entry: Entry) -> Result<(), ArchiveError> {
        if entry.path == b"manifest" && entry.kind == Kind::File {
            if self.manifest.is_some() {
                return Err(ArchiveError::Damaged("it has two manifests".to_owned()));
            }
            if entry.size > MANIFEST_BYTES_MAX as u64 {
                return Err(ArchiveError::Damaged(format!(
                    "its manifest has more than {MANIFEST_BYTES_MAX} bytes"
                )));
            }
            self.manifest = Some(Vec::new());
            self.part = Part::Manifest;
            return Ok(());
        }
        let below = |path: &[u8]| match path.strip_prefix(FILES) {
            Some([]) => Some(Vec::new()),
            Some([b'/', rest @ ..]) => Some(rest.to_vec()),
            _ => None,
        };
        let foreign = || {
            ArchiveError::Damaged(
                "it has files beside `manifest` and `rootfs`, so it is not an ACI".to_owned(),
            )
        };
        if entry.path.is_empty() && entry.kind == Kind::Directory {
            return Ok(());
        }
        entry.path = below(&entry.path).ok_or_else(foreign)?;
        self.has_files = true;
        if entry.kind == Kind::HardLink {
            entry.link = below(&entry.link).ok_or_else(foreign)?;
        }
        if entry.path.is_empty() {
            return Ok(());
        }
        let mut head = std::mem::take(&mut self.head);
        write_head(&entry, "", &mut head);
        self.write(&head)?;
        head.clear();
        self.head = head;
        self.part = Part::File(entry.size);
        Ok(())
    }

    fn data(&mut self, bytes: &[u8]) -> Result<(), ArchiveError> {
        match self.part {
            Part::Manifest => self.manifest.get_or_insert_default().extend_from_slice(bytes),
            Part::File(_) => self.write(bytes)?,
            Part::Nothing => {}
        }
        Ok(())
    }

    fn end_of_entry(&mut self) -> Result<(), ArchiveError> {
        if let Part::File(size) = std::mem::replace(&mut self.part, Part::Nothing) {
            let padding = usize::try_from(padding(size)).unwrap_or_default();
            self.write(&vec![0; padding])?;
        }
        Ok(())
    }
}
