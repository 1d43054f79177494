//! Writes the delta of a layer, or the whole layer again, to a file that has no name in the store yet. All methods
//! block.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use dockless_delta::{Encoder, Input, Wanted};
use dockless_runtime::disk::write_all_at;
use dockless_runtime::{DiskFile, OpenMode, Priority};

use super::format::{HEAD_BYTES, Head, Place, Table, damage};
use super::layer::{PackedLayer, Part, Rebuild, read_head_and_table};
use crate::chain::ChainList;
use crate::filesystem::context::Context;
use crate::progress::RunningHashes;
use crate::upload::UploadId;

/// A delta may take this fraction of its layer.
const DELTA_DIVISOR: u64 = 4;

/// A file in the directory `incoming`. It is removed when this is dropped, or else at the next start.
pub(super) struct NewFile {
    context: Arc<Context>,
    priority: Priority,
    pub(super) path: PathBuf,
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) length: u64,
}

impl NewFile {
    pub(super) fn create(context: &Arc<Context>, priority: Priority) -> io::Result<Self> {
        let path = context.layout.incoming_files().join(UploadId::random(&*context.runtime.entropy).as_str());
        let file = context.disk().open(&path, OpenMode::CreateNewPrivate)?;
        Ok(Self { context: context.clone(), priority, path, file, length: 0 })
    }

    pub(super) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let _allocation = self.context.runtime.budget.try_allocate(self.priority, bytes.len() as u64)?;
        write_all_at(&*self.file, bytes, self.length)?;
        self.length += bytes.len() as u64;
        Ok(())
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        // This fails if the file has got its name.
        let _ = self.context.disk().remove(&self.path);
    }
}

/// The layer that is packed.
pub(super) enum Source {
    Whole(Part),
    /// It is a delta of another base. The vector has the rebuilt bytes from the offset on.
    Packed(Box<Rebuild>, u64, Vec<u8>),
}

impl Source {
    /// Reads a range that begins no earlier than the one before.
    fn read(&mut self, range: &std::ops::Range<u64>) -> io::Result<Vec<u8>> {
        let (rebuild, offset, rebuilt) = match self {
            Self::Whole(part) => return part.read(std::slice::from_ref(range)),
            Self::Packed(rebuild, offset, rebuilt) => (rebuild, offset, rebuilt),
        };
        rebuilt.drain(..(range.start - *offset) as usize);
        *offset = range.start;
        let length = (range.end - range.start) as usize;
        while rebuilt.len() < length {
            rebuilt.extend(rebuild.advance()?.ok_or_else(|| damage("it is shorter than its size"))?);
        }
        Ok(rebuilt[..length].to_vec())
    }
}

/// How far a delta is.
pub(super) enum Progress {
    Unfinished,
    /// It would exceed a quarter of the layer.
    TooLarge,
    /// It is synced, and was opened again like that of any packed layer.
    Written(Arc<PackedLayer>),
}

/// Makes a delta, step by step.
pub(super) struct DeltaWriter {
    /// The file of the layer, by which the caller notices whether the layer is deleted meanwhile.
    pub(super) original: Part,
    pub(super) output: NewFile,
    source: Source,
    base: Part,
    size: u64,
    encoder: Encoder,
    /// The bytes of the layer from which the next window is made.
    pending: Vec<u8>,
    hashes: RunningHashes,
    windows: Vec<Place>,
}

impl DeltaWriter {
    pub(super) fn new(
        context: &Arc<Context>,
        original: Part,
        source: Source,
        size: u64,
        base: Part,
    ) -> io::Result<Self> {
        let encoder = Encoder::new(base.digest.as_str(), base.file.stat()?.size, size);
        let mut output = NewFile::create(context, Priority::Push)?;
        output.append(&[0; HEAD_BYTES])?;
        let hashes = RunningHashes::new(None);
        Ok(Self {
            original,
            output,
            source,
            base,
            size,
            encoder,
            pending: Vec::new(),
            hashes,
            windows: Vec::new(),
        })
    }

    /// Works for up to some hundred milliseconds.
    pub(super) fn advance(&mut self) -> io::Result<Progress> {
        let Some(Wanted { input, ranges }) = self.encoder.wanted() else { return self.finish() };
        let window = match input {
            Input::Base => self.encoder.advance(&self.base.read(&ranges)?),
            Input::Target => {
                self.pending = self.source.read(&ranges[0])?;
                self.encoder.advance(&self.pending)
            }
        };
        let Some(window) = window.map_err(io::Error::other)? else { return Ok(Progress::Unfinished) };
        let bytes = window.to_bytes();
        let in_file = self.output.length..self.output.length + bytes.len() as u64;
        if in_file.end > self.size / DELTA_DIVISOR {
            return Ok(Progress::TooLarge);
        }
        self.output.append(&bytes)?;
        self.hashes.update(&self.pending[..(window.target.end - window.target.start) as usize], |_| {});
        self.windows.push(Place { in_layer: window.target, in_file });
        Ok(Progress::Unfinished)
    }

    fn finish(&mut self) -> io::Result<Progress> {
        let head = Head { size: self.size, table_offset: self.output.length, base: self.base.digest.clone() };
        let list = self.hashes.chain().unwrap_or_else(|| ChainList::partial(self.size, Vec::new()));
        self.output.append(&Table { list, windows: std::mem::take(&mut self.windows) }.to_bytes())?;
        write_all_at(&*self.output.file, &head.to_bytes(&self.original.digest), 0)?;
        self.output.file.sync_data()?;
        let path = self.output.path.clone();
        let file = self.output.context.disk().open(&path, OpenMode::Read)?;
        let delta = Part { file, path, ..self.original.clone() };
        let (_, table) = read_head_and_table(&delta)?;
        Ok(Progress::Written(Arc::new(PackedLayer { delta, base: self.base.clone(), table })))
    }
}
