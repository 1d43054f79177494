//! An image that the engine of another machine has exported into a folder there. Its layers come on demand.

use std::collections::HashMap;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use dockless_fetch::Manifest;
use dockless_oci::{Descriptor, Digest};
use parking_lot::Mutex;

use crate::codec::{Codec, decompressed};
use crate::delta::{self, CHUNKS_MAX, Chunking};
use crate::receiver::Receiver;
use crate::scratch::{FileReader, write_file};
use crate::shell::{CommandError, Shell};
use crate::ssh::quoted;

/// A folder on the other machine, which is removed with this.
pub(crate) struct Export {
    pub(crate) shell: Arc<Shell>,
    pub(crate) folder: String,
}

impl Export {
    /// A script that runs in the folder.
    pub(crate) fn within(&self, script: &str) -> String {
        format!("cd {} && {{ {script}; }}", quoted(&self.folder))
    }

    /// The output of a script that runs in the folder.
    pub(crate) fn run(&self, script: &str) -> Result<Vec<u8>, CommandError> {
        self.shell.pipe(&self.within(script), |_| Ok(()))
    }
}

impl Drop for Export {
    fn drop(&mut self) {
        // Otherwise a later export removes it.
        let _left_behind = self.shell.ask(&format!("rm -rf {}", quoted(&self.folder)));
    }
}

/// What the other machine has for compressing.
#[derive(Clone, Copy)]
pub(crate) struct Tools {
    /// A command that compresses its input.
    pub(crate) compressor: Option<&'static str>,
    pub(crate) has_dockless: bool,
}

pub(crate) struct RemoteImage {
    pub(crate) export: Export,
    pub(crate) tools: Tools,
    /// Those of all platforms.
    pub(crate) manifests: HashMap<Digest, Manifest>,
    pub(crate) configs: HashMap<Digest, Bytes>,
    /// The file of each layer in the folder.
    pub(crate) files: HashMap<Digest, String>,
    /// The files on this machine of those that were fetched. After a delta, they are not compressed.
    pub(crate) fetched: Mutex<HashMap<Digest, PathBuf>>,
}

/// An earlier image on this machine.
pub(crate) struct Base<'a> {
    pub(crate) shell: &'a Shell,
    /// The command that exports it.
    pub(crate) export: String,
    /// As for [`Receiver::prepare`].
    pub(crate) shared: Vec<String>,
}

/// What has crossed the connection.
#[derive(Clone, Copy, Default)]
pub(crate) struct Fetched {
    pub(crate) bytes: u64,
    pub(crate) hash_bytes: u64,
}

impl RemoteImage {
    pub(crate) fn new(export: Export, tools: Tools) -> Self {
        Self {
            export,
            tools,
            manifests: HashMap::new(),
            configs: HashMap::new(),
            files: HashMap::new(),
            fetched: Mutex::default(),
        }
    }

    pub(crate) fn makes_deltas(&self) -> bool {
        self.tools.has_dockless
    }

    /// A config, or a layer that was fetched.
    pub(crate) fn open(&self, digest: &Digest) -> io::Result<Option<Box<dyn Read>>> {
        if let Some(config) = self.configs.get(digest) {
            return Ok(Some(Box::new(io::Cursor::new(config.clone()))));
        }
        let Some(path) = self.fetched.lock().get(digest).cloned() else { return Ok(None) };
        Ok(Some(Box::new(FileReader::open(&path)?)))
    }

    /// Fetches whole layers, unless that was done for another target.
    pub(crate) fn fetch(&self, blobs: &[&Descriptor]) -> Result<Fetched, CommandError> {
        let (mut fetched, mut bytes) = (self.fetched.lock(), 0);
        for blob in blobs {
            if fetched.contains_key(&blob.digest) {
                continue;
            }
            let compressor = self.tools.compressor.filter(|_| blob.media_type.ends_with("tar"));
            let script = format!("{} <{}", compressor.unwrap_or("cat"), self.file(blob));
            let path = self.export.shell.scratch.new_file("layer");
            self.export.shell.stream(&self.export.within(&script), &[], &mut |output| {
                let mut counted = Counted { input: output, bytes: &mut bytes };
                let mut layer: Box<dyn Read> =
                    if compressor.is_some() { decompressed(&mut counted)? } else { Box::new(&mut counted) };
                write_file(&path, |file| io::copy(&mut layer, file).map(drop))
            })?;
            fetched.insert(blob.digest.clone(), path);
        }
        Ok(Fetched { bytes, hash_bytes: 0 })
    }

    /// Fetches the layers as deltas against `base`.
    pub(crate) fn fetch_delta(
        &self,
        blobs: &[&Descriptor],
        chunking: &Chunking,
        base: &Base<'_>,
    ) -> Result<Fetched, CommandError> {
        let Chunking { salt, base_bytes_max } = chunking;
        let scratch = &self.export.shell.scratch;
        let (receiver, mut answer) = (Receiver::new(scratch.new_file("base"), "0", salt), Vec::new());
        let exported = base.shell.stream(&base.export, &[], &mut |exported| {
            receiver.prepare(&mut *exported, (*base_bytes_max, &base.shared), 0, &mut answer)?;
            io::copy(exported, &mut io::sink()).map(drop)
        });
        // The answer begins with an offset, which is not needed here.
        let Some(hashes) = answer.get(8..).filter(|hashes| exported.is_ok() && !hashes.is_empty()) else {
            return self.fetch(blobs);
        };
        let (prepared, mut bytes) = (receiver.take_base().map_err(CommandError::Here)?, 0);
        let files = Vec::from_iter(blobs.iter().map(|blob| self.file(blob))).join(" ");
        let script = format!("dockless receive encode {salt} {base_bytes_max} -- {files}");
        self.export.shell.stream(&self.export.within(&script), hashes, &mut |output| {
            let mut deltas = zstd::Decoder::new(Counted { input: output, bytes: &mut bytes })?;
            for blob in blobs {
                let path = scratch.new_file("layer");
                write_file(&path, |file| prepared.apply(&mut deltas, file))?;
                self.fetched.lock().insert(blob.digest.clone(), path);
            }
            Ok(())
        })?;
        Ok(Fetched { bytes, hash_bytes: hashes.len() as u64 })
    }

    fn file(&self, blob: &Descriptor) -> String {
        quoted(self.files.get(&blob.digest).map_or("", String::as_str))
    }
}

/// The side of the other machine: reads the hashes of a base, and writes a delta for the layer in each file.
pub fn encode_layers(
    (salt, base_bytes_max): (&str, u64),
    hashes: impl Read,
    files: &[PathBuf],
    output: &mut dyn Write,
) -> io::Result<()> {
    let mut bytes = Vec::new();
    hashes.take(8 * CHUNKS_MAX as u64).read_to_end(&mut bytes)?;
    let hashes = Vec::from_iter(bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes));
    let chunking = Chunking { salt: salt.to_owned(), base_bytes_max };
    Codec::Zstd.encode(output, |output| {
        for file in files {
            let mut layer = decompressed(FileReader::open(file)?)?;
            delta::encode(&chunking, &hashes, output, |output| io::copy(&mut layer, output).map(drop))?;
        }
        Ok(())
    })?;
    output.flush()
}

struct Counted<'a> {
    input: &'a mut dyn Read,
    bytes: &'a mut u64,
}

impl Read for Counted<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.input.read(buffer).inspect(|length| *self.bytes += *length as u64)
    }
}
