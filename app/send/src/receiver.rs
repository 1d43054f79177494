//! The side of a target that has this program. It keeps what has arrived, so that an interrupted transfer resumes, and
//! the layers of an earlier image as the base of a delta.

use std::io::{self, BufWriter, Read, Write};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dockless_oci::Digest;
use dockless_oci::digest::Sha256State;
use dockless_runtime::disk::{RealDisk, read_exact_at, read_file};
use dockless_runtime::{Disk as _, DiskFile, OpenMode};

use crate::codec::decompressed;
use crate::delta::{self, BLOCK_BYTES, CHUNKS_MAX, Chunking};
use crate::scratch::FileWriter;

/// The version of the commands and formats between sender and receiver. With another one, the sender does without it.
pub const RECEIVER_PROTOCOL: u32 = 1;

/// How long the files of an interrupted transfer are kept.
const KEPT_FOR: Duration = Duration::from_secs(3 * 24 * 3600);

/// One transfer, in two steps that are two processes.
pub struct Receiver {
    directory: PathBuf,
    /// The part of the archive that has arrived.
    archive: PathBuf,
    base: PathBuf,
    /// The offset in the base at which each chunk ends.
    ends: PathBuf,
    salt: String,
}

impl Receiver {
    /// `key` names the archive, and `salt` this attempt. Both are hexadecimal.
    #[must_use]
    pub fn new(directory: PathBuf, key: &str, salt: &str) -> Self {
        let [archive, base, ends] = [(key, "archive"), (salt, "base"), (salt, "ends")]
            .map(|(name, kind)| directory.join(format!("{name}.{kind}")));
        Self { directory, archive, base, ends, salt: salt.to_owned() }
    }

    /// Makes the base from an exported image, without the layers whose sizes or diffIDs are in `shared`. Writes the offset
    /// at which the archive continues, and the hashes of the chunks: 8 bytes each, little-endian.
    pub fn prepare(
        &self,
        exported: impl Read,
        (base_bytes_max, shared): (u64, &[String]),
        now_ms: u64,
        output: &mut dyn Write,
    ) -> io::Result<()> {
        RealDisk.create_dir_all(&self.directory)?;
        self.remove_expired(now_ms)?;
        let chunking = Chunking { salt: self.salt.clone(), base_bytes_max };
        let mut base = Base { chunking, file: FileWriter::create(&self.base)?, chunks: Vec::new() };
        let mut exported = tar::Archive::new(exported);
        // An export that fails, or a full disk, only makes the base smaller.
        for entry in exported.entries()?.map_while(Result::ok) {
            if !shared.contains(&entry.size().to_string()) {
                let before = (base.file.offset, base.chunks.len());
                if !base.add(entry).is_ok_and(|diff_id| !shared.contains(&diff_id.to_string())) {
                    base.file.offset = before.0;
                    base.chunks.truncate(before.1);
                }
            }
        }
        base.file.file.set_len(base.file.offset)?;
        let ends: Vec<u8> = base.chunks.iter().flat_map(|(_, end)| end.to_le_bytes()).collect();
        FileWriter::create(&self.ends)?.write_all(&ends)?;
        // The chunker finds headers only at the borders of blocks.
        let arrived =
            RealDisk.stat(&self.archive).map_or(0, |file| file.size - file.size % BLOCK_BYTES as u64);
        let numbers = [arrived].into_iter().chain(base.chunks.iter().map(|(hash, _)| *hash));
        output.write_all(&numbers.flat_map(u64::to_le_bytes).collect::<Vec<_>>())?;
        output.flush()
    }

    /// Writes the whole archive: what has arrived before `offset`, and then what the compressed delta gives.
    pub fn finish(&self, offset: u64, delta: impl Read, output: &mut dyn Write) -> io::Result<()> {
        let base = self.take_base()?;
        let file = RealDisk.open(&self.archive, OpenMode::ReadWriteOrCreate)?;
        copy_range(&*file, 0..offset, output)?;
        let mut both =
            BufWriter::with_capacity(128 << 10, Tee { output, copy: Some(FileWriter { file, offset }) });
        base.apply(&mut zstd::Decoder::new(delta)?, &mut both)?;
        // If the engine refuses it, the next attempt must not continue it. Another transfer may have removed it.
        let _ = RealDisk.remove(&self.archive);
        both.flush()
    }

    /// The base that [`Receiver::prepare`] has made. Its files go with it.
    pub(crate) fn take_base(&self) -> io::Result<PreparedBase> {
        let file = RealDisk.open(&self.base, OpenMode::Read)?;
        let ends = read_file(&RealDisk, &self.ends, 8 * CHUNKS_MAX)?;
        let ends =
            Vec::from_iter([0].into_iter().chain(ends.as_chunks().0.iter().copied().map(u64::from_le_bytes)));
        RealDisk.remove(&self.base)?;
        RealDisk.remove(&self.ends)?;
        Ok(PreparedBase { file, ends })
    }

    fn remove_expired(&self, now_ms: u64) -> io::Result<()> {
        let kept_since_ns = (i128::from(now_ms) - KEPT_FOR.as_millis() as i128) * 1_000_000;
        for path in RealDisk.list(&self.directory)?.into_iter().map(|entry| self.directory.join(entry.name)) {
            if RealDisk.stat(&path).is_ok_and(|file| file.changed_ns < kept_since_ns) {
                RealDisk.remove(&path)?;
            }
        }
        Ok(())
    }
}

/// A base whose hashes the sender has.
pub(crate) struct PreparedBase {
    file: Arc<dyn DiskFile>,
    /// The offsets between its chunks.
    ends: Vec<u64>,
}

impl PreparedBase {
    /// Writes what the next delta in `deltas` stands for.
    pub(crate) fn apply(&self, deltas: &mut dyn Read, output: &mut dyn Write) -> io::Result<()> {
        delta::decode(deltas, output, |chunks, output| {
            let range = self.ends.get(chunks.start).zip(self.ends.get(chunks.end));
            let (start, end) = range.ok_or(io::ErrorKind::InvalidData)?;
            copy_range(&*self.file, *start..*end, output)
        })
    }
}

/// The base while it is made.
struct Base {
    chunking: Chunking,
    file: FileWriter,
    /// The hash of each chunk, and its end in the file.
    chunks: Vec<(u64, u64)>,
}

impl Base {
    /// Adds as much of a layer as fits, and returns its diffID.
    fn add(&mut self, layer: impl Read) -> io::Result<Digest> {
        let Self { chunking, file, chunks } = self;
        let (mut end, mut content) = (file.offset, Sha256State::new());
        let mut file = BufWriter::with_capacity(128 << 10, file);
        let mut chunker = chunking.chunker(|chunk| {
            content.update(chunk);
            if end < chunking.base_bytes_max && chunks.len() < CHUNKS_MAX {
                file.write_all(chunk)?;
                end += chunk.len() as u64;
                chunks.push((chunking.hash(chunk), end));
            }
            Ok(())
        });
        io::copy(&mut decompressed(layer)?, &mut chunker)?;
        chunker.finish()?;
        file.flush().map(|()| content.finish())
    }
}

/// Passes bytes on, and keeps a copy as long as the disk takes it.
struct Tee<'a> {
    output: &'a mut dyn Write,
    copy: Option<FileWriter>,
}

impl Write for Tee<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(failed) = self.copy.take_if(|copy| copy.write_all(bytes).is_err()) {
            // The engine needs the space more.
            failed.file.set_len(0)?;
        }
        self.output.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

fn copy_range(file: &dyn DiskFile, range: Range<u64>, output: &mut dyn Write) -> io::Result<()> {
    const STEP: u64 = 256 << 10;
    for offset in range.clone().step_by(STEP as usize) {
        let mut bytes = vec![0; (range.end - offset).min(STEP) as usize];
        read_exact_at(file, &mut bytes, offset)?;
        output.write_all(&bytes)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::Codec;

    fn random(seed: u64, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        fastrand::Rng::with_seed(seed).fill(&mut bytes);
        bytes
    }

    fn archive(files: &[Vec<u8>], time: u64) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (number, content) in files.iter().enumerate() {
            let mut header = tar::Header::new_ustar();
            header.set_size(content.len() as u64);
            header.set_mtime(time);
            builder.append_data(&mut header, format!("file{number}"), &content[..]).unwrap();
        }
        builder.into_inner().unwrap()
    }

    /// Sends `new` to a receiver with the exported image `old`, but only `cut_at` bytes. Returns the bytes of the whole
    /// delta, and what the receiver wrote if it succeeded.
    fn transfer(
        directory: &tempfile::TempDir,
        old: &[u8],
        shared: &[String],
        new: &[u8],
        cut_at: usize,
    ) -> (usize, Option<Vec<u8>>) {
        let chunking = Chunking { salt: "5a".to_owned(), base_bytes_max: 1 << 30 };
        let (receiver, mut answer) =
            (Receiver::new(directory.path().into(), "ab", &chunking.salt), Vec::new());
        receiver.prepare(old, (chunking.base_bytes_max, shared), 0, &mut answer).unwrap();
        let numbers = Vec::from_iter(answer.as_chunks().0.iter().copied().map(u64::from_le_bytes));
        let (mut delta, mut output) = (Vec::new(), Vec::new());
        let rest = |output: &mut dyn Write| output.write_all(&new[numbers[0] as usize..]);
        Codec::Zstd
            .encode(&mut delta, |output| delta::encode(&chunking, &numbers[1..], output, rest))
            .unwrap();
        let finished = receiver.finish(numbers[0], &delta[..cut_at.min(delta.len())], &mut output);
        (delta.len(), finished.ok().map(|()| output))
    }

    #[test]
    fn a_rebuilt_layer_costs_its_changes_whatever_compressed_the_base() {
        let mut files = Vec::from_iter((0..100).map(|seed| random(seed, 10_000 + seed as usize)));
        let old = archive(&files, 1);
        files[7].splice(5_000..5_000, *b"inserted");
        files.swap(20, 80);
        files.iter_mut().for_each(|file| file[8] ^= 1);
        let new = archive(&[archive(&files, 2)], 0);
        for codec in [Codec::None, Codec::Gzip, Codec::Zstd] {
            let (directory, mut base) = (tempfile::tempdir().unwrap(), Vec::new());
            codec.encode(&mut base, |output| output.write_all(&old)).unwrap();
            let (sent, received) = transfer(&directory, &archive(&[base], 0), &[], &new, usize::MAX);
            assert!(received.as_ref() == Some(&new) && sent < 15_000, "{sent}");
            assert_eq!(RealDisk.list(directory.path()).unwrap(), []);
        }
    }

    #[test]
    fn shared_layers_are_no_base() {
        let layer = archive(&[random(1, 50_000)], 0);
        let exported = archive(std::slice::from_ref(&layer), 0);
        for shared in [layer.len().to_string(), Digest::sha256(&layer).to_string()] {
            let (sent, received) =
                transfer(&tempfile::tempdir().unwrap(), &exported, &[shared], &layer, usize::MAX);
            assert!(received.as_ref() == Some(&layer) && sent > 50_000, "{sent}");
        }
    }

    #[test]
    fn an_interrupted_transfer_fails_and_resumes() {
        let (directory, new) = (tempfile::tempdir().unwrap(), archive(&[random(1, 2_000_000)], 0));
        assert!(transfer(&directory, b"", &[], &new, 1_500_000).1.is_none());
        let (sent, received) = transfer(&directory, b"no archive", &[], &new, usize::MAX);
        assert!(received == Some(new) && sent < 800_000, "{sent}");
    }
}
