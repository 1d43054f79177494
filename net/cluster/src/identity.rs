//! The identity that a cluster member stores beside its raft log: its id, its key, and the cluster's token. The token
//! holds the shared secret of the cluster and addresses of members.

use std::io::{self, ErrorKind};
use std::path::Path;

use dockless_runtime::{Disk, FormatError, Runtime, StateFile};
use dockless_transport::{NodeKey, SECRET_BYTES, Secret};
use serde::{Deserialize, Serialize};

use crate::Token;

const FILE: &str = "member.json";

/// The size limit of the file: enough for several hundred addresses.
const FILE_BYTES_MAX: usize = 64 << 10;

/// Whether the node that keeps its raft state in `directory` is in a cluster. Blocks.
#[must_use]
pub fn is_member(disk: &dyn Disk, directory: &Path) -> bool {
    // Only a missing file means "not a member". Any other error counts as "member", because a node must not run alone
    // with the data of a member.
    !disk.stat(&directory.join(FILE)).is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

/// Who a node is in its cluster.
#[derive(Clone)]
pub(crate) struct Identity {
    /// The node's id in the raft. A node that starts over with an empty log takes a new id, because the old id has
    /// voted already.
    pub(crate) id: u64,
    /// The seed from which the node's key is derived.
    seed: [u8; 32],
    pub(crate) token: Token,
    /// The new secrets of unfinished secret rotations, newest first. The node accepts them besides the current secret.
    pub(crate) staged: Vec<Secret>,
}

/// The content of the file `member.json`.
#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    id: u64,
    key: String,
    token: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    staged: Vec<[u8; SECRET_BYTES]>,
}

const VERSION: u32 = 1;

impl Identity {
    /// Creates a random identity for a new member of the cluster of `token`.
    pub(crate) fn new(runtime: &Runtime, token: Token) -> Self {
        let mut id = [0; 8];
        let mut seed = [0; 32];
        runtime.entropy.fill(&mut id);
        runtime.entropy.fill(&mut seed);
        // Keep 53 bits: JSON readers in other languages lose digits above 2^53. The id is never 0.
        let id = (u64::from_le_bytes(id) >> 11).max(1);
        Self { id, seed, token, staged: Vec::new() }
    }

    /// The secrets that the node accepts, the current one first.
    pub(crate) fn secrets(&self) -> impl Iterator<Item = &Secret> {
        std::iter::once(&self.token.secret).chain(&self.staged)
    }

    /// Makes `secret` the only secret that the node accepts.
    pub(crate) fn set_secret(&mut self, secret: Secret) {
        self.token.secret = secret;
        self.staged.clear();
    }

    pub(crate) fn renew_key(&mut self, runtime: &Runtime) {
        runtime.entropy.fill(&mut self.seed);
    }

    /// The key of the node's certificate.
    pub(crate) const fn key(&self) -> NodeKey {
        NodeKey::from_seed(self.seed)
    }

    fn file(directory: &Path) -> StateFile<Self> {
        let decode =
            |bytes: &[u8]| Ok(Self::parse(bytes).ok_or("it is damaged, or a later release wrote it")?);
        StateFile::with_format(directory.join(FILE), FILE_BYTES_MAX, Self::encode, decode)
            .creating_directory()
    }

    /// Reads the identity; `None` if the node is in no cluster. Blocks.
    pub(crate) fn read(runtime: &Runtime, directory: &Path) -> io::Result<Option<Self>> {
        Self::file(directory).load(&*runtime.disk)
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let stored =
            serde_json::from_slice::<Stored>(bytes).ok().filter(|stored| stored.version == VERSION)?;
        let seed = hex::decode(&stored.key).ok()?.try_into().ok()?;
        let staged = stored.staged.into_iter().map(Secret).collect();
        Some(Self { id: stored.id, seed, token: stored.token.parse().ok()?, staged })
    }

    /// Removes the identity durably. From then on the node is in no cluster. Blocks.
    pub(crate) fn forget(runtime: &Runtime, directory: &Path) -> io::Result<()> {
        Self::file(directory).remove(&*runtime.disk)
    }

    /// Writes the identity durably. From then on the node is in the cluster. Blocks.
    pub(crate) fn write(&self, runtime: &Runtime, directory: &Path) -> io::Result<()> {
        Self::file(directory).save(&*runtime.disk, self)
    }

    fn encode(&self) -> Result<Vec<u8>, FormatError> {
        let stored = Stored {
            version: VERSION,
            id: self.id,
            key: hex::encode(self.seed),
            token: self.token.to_string(),
            staged: self.staged.iter().map(|secret| secret.0).collect(),
        };
        Ok(serde_json::to_vec(&stored)?)
    }
}
