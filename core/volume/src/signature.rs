//! Signatures of snapshots. The kernel parses the file system on a volume, and a crafted file system can attack the
//! kernel.
//!
//! So a snapshot is accepted only with the signature of a trusted node, no matter who has pushed the snapshot.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use dockless_oci::Digest;
use dockless_runtime::{Disk, Runtime, StateFile};

use crate::error::Error;
use crate::settings::Settings;

/// The file with this node's signing key, in the directory of volumes.
pub const KEY_FILE: &str = "node.key";

/// The file with a hash of [`Settings::machine`]. Backups leave it out, so that a restored node keeps its key on any
/// machine.
const MACHINE_FILE: &str = "machine";

/// The Ed25519 keys that the members of a swarm know each other by.
pub trait SwarmKeys: Send + Sync {
    /// Whether this node is in a swarm.
    fn is_joined(&self) -> bool;

    /// The public key of this node and its signature of `message`; `None` outside a swarm.
    fn sign(&self, message: &[u8]) -> Option<([u8; 32], [u8; 64])>;

    /// Whether a member has this public key.
    fn is_member(&self, key: &[u8; 32]) -> bool;
}

/// The Ed25519 key with which this node signs snapshots.
pub(crate) struct Key {
    seed: [u8; 32],
    pair: Ed25519KeyPair,
    is_stored: AtomicBool,
}

impl Key {
    /// Reads the key, or generates one if there is none. A generated key is not stored until [`Key::keep`] is called.
    /// Blocks.
    pub(crate) fn open(runtime: &Runtime, directory: &Path) -> Result<Self, Error> {
        if let Some(seed) = key_file(directory).load(&*runtime.disk)? {
            return Ok(Self::of(seed, true));
        }
        let mut seed = [0; 32];
        runtime.entropy.fill(&mut seed);
        Ok(Self::of(seed, false))
    }

    fn of(seed: [u8; 32], is_stored: bool) -> Self {
        let pair = Ed25519KeyPair::from_seed_unchecked(&seed).expect("any 32 bytes are a seed");
        Self { seed, pair, is_stored: is_stored.into() }
    }

    /// Makes a new key, and stores it if the old key was stored. Blocks.
    pub(crate) fn replace(&self, runtime: &Runtime, settings: &Settings) -> io::Result<Self> {
        let mut seed = [0; 32];
        runtime.entropy.fill(&mut seed);
        let key = Self::of(seed, false);
        if self.is_stored.load(Ordering::Relaxed) {
            key.keep(&*runtime.disk, settings)?;
        }
        Ok(key)
    }

    /// Makes the key and its directory durable. Calls must not overlap. Blocks.
    pub(crate) fn keep(&self, disk: &dyn Disk, settings: &Settings) -> io::Result<()> {
        if !self.is_stored.load(Ordering::Relaxed) {
            key_file(&settings.directory).save(disk, &self.seed)?;
            self.is_stored.store(true, Ordering::Relaxed);
            self.note_machine(disk, settings);
        }
        Ok(())
    }

    /// Whether the stored key is known to come from another machine. Blocks.
    pub(crate) fn is_of_another_machine(&self, disk: &dyn Disk, settings: &Settings) -> bool {
        let (recorded, current) = recorded_and_current_machine(disk, settings);
        self.is_stored.load(Ordering::Relaxed)
            && recorded.zip(current).is_some_and(|(recorded, current)| recorded != current)
    }

    /// Records that a stored key belongs to this machine. Blocks.
    pub(crate) fn note_machine(&self, disk: &dyn Disk, settings: &Settings) {
        if let (recorded, Some(current)) = recorded_and_current_machine(disk, settings)
            && self.is_stored.load(Ordering::Relaxed)
            && recorded.as_ref() != Some(&current)
            && let Err(error) = machine_file(settings).save(disk, &current)
        {
            tracing::warn!(%error, "cannot record the machine of the key of volumes; the next start tries again");
        }
    }

    /// The public key in hexadecimal.
    pub(crate) fn public(&self) -> String {
        hex::encode(self.pair.public_key().as_ref())
    }

    /// Signs a message with this key and, in a swarm, with the node's swarm key. Returns `KEY:SIGNATURE` in hexadecimal
    /// for each key, separated by a comma.
    pub(crate) fn sign(&self, message: &[u8], swarm: Option<&dyn SwarmKeys>) -> String {
        let own = format!("{}:{}", self.public(), hex::encode(self.pair.sign(message).as_ref()));
        match swarm.and_then(|swarm| swarm.sign(message)) {
            Some((key, signature)) => format!("{own},{}:{}", hex::encode(key), hex::encode(signature)),
            None => own,
        }
    }
}

fn key_file(directory: &Path) -> StateFile<[u8; 32]> {
    let decode =
        |bytes: &[u8]| bytes.try_into().map_err(|_| "it is not a key of 32 bytes: put it back".into());
    StateFile::<[u8; 32]>::with_format(directory.join(KEY_FILE), 1024, |seed| Ok(seed.to_vec()), decode)
        .creating_directory()
}

fn machine_file(settings: &Settings) -> StateFile<Vec<u8>> {
    StateFile::bytes(settings.directory.join(MACHINE_FILE), 1024)
}

/// The content of [`MACHINE_FILE`], and what it would be on this machine. Blocks.
fn recorded_and_current_machine(disk: &dyn Disk, settings: &Settings) -> (Option<Vec<u8>>, Option<Vec<u8>>) {
    let hash =
        |id: &String| Digest::sha256(format!("dockless volumes {id}").as_bytes()).hex().as_bytes().to_vec();
    (machine_file(settings).load(disk).ok().flatten(), settings.machine.as_ref().map(hash))
}

/// The keys that have validly signed `message`. `signatures` is a result of [`Key::sign`].
pub(crate) fn signers(message: &[u8], signatures: &str) -> Vec<[u8; 32]> {
    let verify = |text: &str| {
        let (key, signature) = text.split_once(':')?;
        let key: [u8; 32] = hex::decode(key).ok()?.try_into().ok()?;
        let signature = hex::decode(signature).ok()?;
        UnparsedPublicKey::new(&ED25519, key).verify(message, &signature).ok()?;
        Some(key)
    };
    signatures.split(',').take(2).filter_map(verify).collect()
}
