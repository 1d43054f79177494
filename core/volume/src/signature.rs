//! Signatures of snapshots. The kernel parses the file system on a volume, and a crafted one can attack it. So a
//! snapshot is accepted only with the signature of a trusted node, whoever has pushed it.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use dockless_oci::hex;
use dockless_runtime::disk::{create_dir_durable, read_file, write_file_durable};
use dockless_runtime::{Disk, Runtime};

use crate::error::Error;

const FILE: &str = "node.key";

/// The Ed25519 keys that the members of a swarm know each other by.
pub trait SwarmKeys: Send + Sync {
    /// Whether this node is in a swarm.
    fn is_joined(&self) -> bool;

    /// The public key of this node and its signature of `message`; `None` outside a swarm.
    fn sign(&self, message: &[u8]) -> Option<([u8; 32], [u8; 64])>;

    /// Whether a member has this public key.
    fn is_member(&self, key: &[u8; 32]) -> bool;
}

/// The Ed25519 key of this node's volumes.
pub(crate) struct Key {
    seed: [u8; 32],
    pair: Ed25519KeyPair,
    is_kept: AtomicBool,
}

impl Key {
    /// Reads the key, or makes one that [`Key::keep`] stores. Blocks.
    pub(crate) fn open(runtime: &Runtime, directory: &Path) -> Result<Self, Error> {
        let (path, mut seed) = (directory.join(FILE), [0; 32]);
        let damaged = || Error::Failed(format!("`{}` is not a key of 32 bytes: put it back", path.display()));
        let is_kept = match read_file(&*runtime.disk, &path, 1024) {
            Err(error) if error.kind() == ErrorKind::NotFound => false,
            read => {
                seed = read?.try_into().map_err(|_| damaged())?;
                true
            }
        };
        if !is_kept {
            runtime.entropy.fill(&mut seed);
        }
        let pair = Ed25519KeyPair::from_seed_unchecked(&seed).map_err(|_| damaged())?;
        Ok(Self { seed, pair, is_kept: is_kept.into() })
    }

    /// Makes the key and its directory durable. One caller at a time. Blocks.
    pub(crate) fn keep(&self, disk: &dyn Disk, directory: &Path) -> io::Result<()> {
        if !self.is_kept.load(Ordering::Relaxed) {
            create_dir_durable(disk, directory)?;
            write_file_durable(disk, &directory.join(FILE), &self.seed, true)?;
            self.is_kept.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// The public key in hexadecimal.
    pub(crate) fn public(&self) -> String {
        hex::encode(self.pair.public_key().as_ref())
    }

    /// Signs a message: `KEY:SIGNATURE` in hexadecimal for this key and that in the swarm, separated by a comma.
    pub(crate) fn sign(&self, message: &[u8], swarm: Option<&dyn SwarmKeys>) -> String {
        let own = format!("{}:{}", self.public(), hex::encode(self.pair.sign(message).as_ref()));
        match swarm.and_then(|swarm| swarm.sign(message)) {
            Some((key, signature)) => format!("{own},{}:{}", hex::encode(&key), hex::encode(&signature)),
            None => own,
        }
    }
}

/// The keys whose signatures of `message` are valid, of those that [`Key::sign`] returned.
pub(crate) fn signers(message: &[u8], signatures: &str) -> Vec<[u8; 32]> {
    let verify = |text: &str| {
        let (key, signature) = text.split_once(':')?;
        let key: [u8; 32] = hex::decode(key)?.try_into().ok()?;
        UnparsedPublicKey::new(&ED25519, key).verify(message, &hex::decode(signature)?).ok().map(|()| key)
    };
    signatures.split(',').take(2).filter_map(verify).collect()
}
