//! Puts an image into the engine of one machine.
//!
//! It is loaded under a temporary name, and gets its own only when the engine has all of it. So a failure at any point
//! leaves the tag as it was.

use std::io::{self, Write};

use dockless_config::failure::Failure;
use dockless_oci::{Digest, Platform};
use dockless_runtime::Runtime;
use dockless_runtime::entropy::hex_id;
use serde::Serialize;

use crate::archive::{Archive, Format, SendProgress};
use crate::codec::Codec;
use crate::delta::{self, Chunking};
use crate::image::{Image, Layer};
use crate::inventory::Inventory;
use crate::remote::{Base, Fetched, RemoteImage};
use crate::shell::CommandError;
use crate::source::ImageSource;
use crate::target::Target;

/// Missing layers of fewer bytes are sent whole: for a delta, the target exports an image.
const DELTA_BYTES_MIN: u64 = 256 << 10;

/// The base of a delta has at most this many times the bytes of the archive, and 16 MiB more. Its hashes take about 1 %.
const BASE_FACTOR: u64 = 4;

/// What is the same for all machines of a run.
pub struct Delivery<'a> {
    /// For random numbers.
    pub runtime: &'a Runtime,
    /// The platform of the image; by default that of each target.
    pub platform: Option<&'a Platform>,
    /// The counters.
    pub progress: &'a SendProgress,
}

/// The result for one machine.
#[derive(Serialize)]
pub struct Delivered {
    /// The name of its engine.
    pub engine: &'static str,
    /// The namespace, for containerd.
    pub namespace: Option<String>,
    /// Whether the engine was used with sudo.
    pub sudo: bool,
    /// The platform of the image.
    pub platform: String,
    /// The id of the image there.
    pub id: Digest,
    /// The number of layers of the image.
    pub layers: usize,
    /// How many of them it lacked.
    pub layers_sent: usize,
    /// The bytes of all layers, as the source has them.
    pub image_bytes: u64,
    /// The bytes that were sent.
    pub bytes: u64,
    /// The bytes of the hashes that it sent for a delta; 0 without one.
    pub hash_bytes: u64,
    /// The bytes of the archive that it had from an interrupted transfer.
    pub resumed_bytes: u64,
    /// Why its `dockless` was not used for a delta and resumption.
    pub warning: Option<String>,
}

/// What the receiver of a target has prepared.
struct Prepared {
    /// The command that writes the archive.
    command: String,
    chunking: Chunking,
    offset: u64,
    hashes: Vec<u64>,
}

impl Delivery<'_> {
    /// Returns when the engine of the machine can run the image.
    pub fn deliver(&self, target: &Target<'_>, source: &ImageSource) -> Result<Delivered, Failure> {
        let image = Image::read(source, Some(self.platform.unwrap_or(&target.platform)))?;
        let inventory = Inventory::take(target, &image)?;
        let missing = || image.layers.iter().filter(|layer| !inventory.held.contains_key(&layer.diff_id));
        let is_large = missing().map(|layer| layer.blob.size).sum::<u64>() >= DELTA_BYTES_MIN;
        let wants_delta = target.has("dockless") && is_large;
        let base = inventory.predecessor.as_deref().filter(|_| wants_delta);
        let fetched = match source.remote() {
            Some(remote) => {
                Some(self.fetch(remote, target, &inventory, &Vec::from_iter(missing()), is_large)?)
            }
            None => None,
        };
        // From another machine to this one, the way here is what counts.
        let fetched = fetched.filter(|_| target.shell.is_local());
        let is_plain = base.is_some() || fetched.is_some_and(|fetched| fetched.hash_bytes > 0);
        // The same for a repeated transfer, which can then resume.
        let unique = Digest::sha256(format!("{} {}", source.name, image.id()).as_bytes());
        let temporary = format!("dockless.invalid/incoming:{:.16}", unique.hex());
        let format = if target.keeps_blobs { Format::Layout } else { Format::Saved };
        let unpack = |layer: &Layer| is_plain || !target.reads_zstd && layer.blob.media_type.contains("zstd");
        let archive = Archive::new(&image, &temporary, format, &inventory.held, unpack);
        let archive = archive.map_err(|error| source.unreadable(error))?;
        let (prepared, warning) =
            match wants_delta.then(|| self.prepare(target, &archive, &inventory, base)).transpose() {
                // As without a home directory. The engine alone still takes the archive.
                Err(CommandError::Failed(said)) => {
                    (None, Some(format!("its dockless failed, so whole layers were sent: {said}")))
                }
                prepared => (prepared.map_err(|error| error.failure("cannot prepare the transfer"))?, None),
            };
        let (said, bytes) = self.load(target, &archive, prepared.as_ref()).map_err(|error| {
            if !matches!(error, CommandError::Disconnected(_) | CommandError::Silent(_)) {
                target.discard(&temporary);
            }
            error.failure(&format!("{} cannot load the image", target.kind.name()))
        })?;
        Ok(Delivered {
            id: target.publish(&image, &archive.manifest, &temporary, &said)?,
            engine: target.kind.name(),
            namespace: target.namespace.as_ref().map(|(namespace, _)| namespace.clone()),
            sudo: target.uses_sudo,
            platform: image.platform.to_string(),
            layers: image.layers.len(),
            layers_sent: missing().count(),
            image_bytes: image.layers.iter().map(|layer| layer.blob.size).sum(),
            bytes: fetched.map_or(bytes, |fetched| fetched.bytes),
            hash_bytes: match &prepared {
                Some(prepared) => 8 * prepared.hashes.len() as u64,
                None => fetched.map_or(0, |fetched| fetched.hash_bytes),
            },
            resumed_bytes: prepared.map_or(0, |prepared| prepared.offset),
            warning,
        })
    }

    /// Brings the layers of another machine's image here. They come as a delta if they are meant for this machine.
    fn fetch(
        &self,
        remote: &RemoteImage,
        target: &Target<'_>,
        inventory: &Inventory,
        missing: &[&Layer],
        is_large: bool,
    ) -> Result<Fetched, Failure> {
        let blobs = Vec::from_iter(missing.iter().map(|layer| &layer.blob));
        let wants_delta = is_large && target.shell.is_local() && remote.makes_deltas();
        let fetched = match &inventory.predecessor {
            Some(base) if wants_delta => {
                let chunking = self.chunking(blobs.iter().map(|blob| blob.size).sum());
                let base = Base {
                    shell: target.shell,
                    export: target.export_command(base),
                    shared: shared(inventory),
                };
                remote.fetch_delta(&blobs, &chunking, &base)
            }
            _ => remote.fetch(&blobs),
        };
        fetched.map_err(|error| error.failure("cannot fetch the image"))
    }

    /// For a delta that stands for so many bytes.
    fn chunking(&self, bytes: u64) -> Chunking {
        Chunking { salt: hex_id(&*self.runtime.entropy, 8), base_bytes_max: BASE_FACTOR * bytes + (16 << 20) }
    }

    /// Lets the receiver make the base of a delta, and say what it has.
    fn prepare(
        &self,
        target: &Target<'_>,
        archive: &Archive<'_>,
        inventory: &Inventory,
        base: Option<&str>,
    ) -> Result<Prepared, CommandError> {
        let Chunking { salt, base_bytes_max } = self.chunking(archive.size());
        let names = format!("{} {salt}", archive.key().hex());
        let export = base.map_or_else(|| "true".to_owned(), |base| target.export_command(base));
        let shared = shared(inventory).join(" ");
        let script = format!("{export} | dockless receive prepare {names} {base_bytes_max} {shared}");
        let answer = target.shell.pipe(&script, |_| Ok(()))?;
        let mut numbers = answer.as_chunks().0.iter().copied().map(u64::from_le_bytes);
        let offset = numbers.next().ok_or_else(|| CommandError::Failed("no answer".to_owned()))?;
        let command = format!("dockless receive finish {names} {offset} | ");
        Ok(Prepared {
            command,
            chunking: Chunking { salt, base_bytes_max },
            offset,
            hashes: numbers.collect(),
        })
    }

    /// Pipes the archive into the engine. Returns its output, and the bytes that were sent.
    fn load(
        &self,
        target: &Target<'_>,
        archive: &Archive<'_>,
        prepared: Option<&Prepared>,
    ) -> Result<(Vec<u8>, u64), CommandError> {
        let (codec, decoder) = match prepared {
            Some(prepared) => (Codec::Zstd, &*prepared.command),
            None if archive.is_compressed() => (Codec::None, ""),
            None => target.codec(),
        };
        let mut sent = 0;
        let said = target.shell.pipe(&format!("{decoder}{}", target.load_command()), |input| {
            let mut input = Counted { output: input, skipped: 0, written: &mut sent };
            codec.encode(&mut input, |output| match prepared {
                None => archive.write_to(output, self.progress),
                Some(Prepared { chunking, offset, hashes, .. }) => {
                    delta::encode(chunking, hashes, output, |output| {
                        archive.write_to(
                            &mut Counted { output, skipped: *offset, written: &mut 0 },
                            self.progress,
                        )
                    })
                }
            })
        })?;
        Ok((said, sent))
    }
}

/// The diffIDs and sizes of the layers that a target has of the new image, and which are therefore no base.
fn shared(inventory: &Inventory) -> Vec<String> {
    inventory.held.iter().flat_map(|(diff_id, blob)| [diff_id.to_string(), blob.size.to_string()]).collect()
}

/// Counts what is written, and passes on what follows the first `skipped` bytes.
struct Counted<'a> {
    output: &'a mut dyn Write,
    skipped: u64,
    written: &'a mut u64,
}

impl Write for Counted<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let start = self.skipped.saturating_sub(*self.written).min(bytes.len() as u64);
        self.output.write_all(&bytes[start as usize..])?;
        *self.written += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}
