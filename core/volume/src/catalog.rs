//! The catalog: all volumes with their leases and compacted states, and the commands that change it. A cluster agrees
//! on these commands, so nothing here reads a clock or a disk.
//!
//! The content of a volume is its *base* (the compacted blocks, described by a *root*) plus its *tail* (the replicated
//! writes since then). Writes are numbered *records*. A root lists *pages*, and pages list the *chunks*, the files that
//! hold the blocks. A *checkpoint* replaces the base by a newer one.
//!
//! A *lease* is the right to write a volume, and the node that has it is the *holder*. The holder first writes its
//! records to a *log* on its own disk. Each lease has a new fencing *token*. Another node that wants the lease
//! *challenges* the holder, and may take over if the holder does not renew the lease in time.
//!
//! A command may come with *raw bytes*, a binary payload that is sent next to it.
//!
//! A command may be applied twice, because it is sent again when its outcome is unknown. The second time it is refused
//! or changes nothing.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::chunk::{ChunkId, Root};
use crate::name::VolumeName;
use crate::volume::{Holder, LABEL_BYTES_MAX, Node, Volume};
use crate::{envelope, record};

/// The number of volumes is limited because the catalog is kept in memory, and is written and sent as a whole.
pub(crate) const VOLUMES_MAX: usize = 1_000;

/// The newest records of a tail are *open*: they are kept in memory. They are *sealed* (moved into a file) when they
/// reach this size, or when those of all volumes reach eight times this size.
const SEAL_BYTES: usize = 1 << 20;

/// The compacted state of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Base {
    pub(crate) root: Root,
    /// The sequence number of the last record that the root contains.
    pub(crate) sequence: u64,
    /// The number of merges since that record. A merge replaces the root by one with the same content but fewer
    /// *patches*, which are small changes stored apart from their chunks.
    #[serde(default)]
    pub(crate) merges: u64,
}

impl Base {
    /// The version of this base, which grows with each checkpoint.
    pub(crate) const fn version(&self) -> (u64, u64) {
        (self.sequence, self.merges)
    }
}

/// The records after the base that a cluster has agreed on.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tail {
    /// The sequence number of the last record. Never less than that of the base.
    pub(crate) end: u64,
    /// The files in the chunk store that hold the earlier records, each with the sequence number of its last record.
    pub(crate) sealed: Vec<(ChunkId, u64)>,
    /// The records after the sealed files, which are kept in memory.
    #[serde(skip)]
    pub(crate) open: Vec<Bytes>,
    open_bytes: usize,
}

/// The right of one node to write a volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lease {
    pub(crate) node: Node,
    /// The id of the node in its cluster.
    pub(crate) member: Option<u64>,
    /// The token of the first lease in this node's current run of consecutive leases. These leases share one log.
    pub(crate) since: u64,
    /// Whether some synced writes may exist only in the holder's log, because they were made without a cluster.
    pub(crate) is_local: bool,
    /// Whether the holder has stopped writing and only compacts its log. Another node may then take the lease, unless
    /// it is local.
    pub(crate) is_released: bool,
    /// The number of the pending challenge, if another node wants the lease and the holder has not renewed it since.
    pub(crate) challenge: Option<u64>,
}

/// A volume in the catalog.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CatalogEntry {
    /// The volume's properties, except `used` and `holder`, which `describe` fills in.
    pub(crate) volume: Volume,
    /// The token of the current or last lease.
    pub(crate) token: u64,
    pub(crate) lease: Option<Lease>,
    pub(crate) base: Base,
    pub(crate) tail: Tail,
}

impl CatalogEntry {
    pub(crate) fn new(volume: Volume, root: Root) -> Self {
        Self { volume, token: 0, lease: None, base: Base { root, ..Base::default() }, tail: Tail::default() }
    }

    pub(crate) fn describe(&self) -> Volume {
        let lease = self.lease.as_ref().filter(|lease| !lease.is_released);
        let holder = lease.map(|lease| Holder { node: lease.node.clone(), token: self.token });
        Volume { used: self.base.root.used, holder, ..self.volume.clone() }
    }

    /// A fence for the current token. A command with this fence is refused once the token has changed.
    pub(crate) fn fence(&self) -> Fence {
        Fence { name: self.volume.name.clone(), id: self.volume.id.clone(), token: self.token }
    }
}

/// Identifies a volume and a fencing token, so that commands of an earlier lease can be refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fence {
    pub(crate) name: VolumeName,
    pub(crate) id: String,
    pub(crate) token: u64,
}

/// A node's request to end the lease that `fence` names.
///
/// The request is granted if there is no lease, or if the lease is the node's own. Another node's lease must not be
/// local, and must either be released or still have the challenge that the claim names.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) fence: Fence,
    pub(crate) node: Node,
    pub(crate) challenge: Option<u64>,
}

/// A change of the catalog.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Command {
    /// Changes nothing. Once it is applied, this node has applied all earlier commands.
    Nothing,
    /// Protects the chunks of a root from garbage collection while they are copied to a quorum. A root must be *staged*
    /// in this way before another command can set it.
    Stage {
        name: VolumeName,
        root: Root,
        fence: Option<Fence>,
        at_ms: u64,
    },
    /// Gives up the volume's staged root, if it was staged at `at_ms`.
    Unstage {
        name: VolumeName,
        at_ms: u64,
    },
    Create {
        volume: Volume,
        root: Root,
    },
    Resize {
        name: VolumeName,
        size: u64,
    },
    SetOptions {
        name: VolumeName,
        options: BTreeMap<String, Option<String>>,
    },
    Remove {
        claim: Claim,
        force: bool,
    },
    Restore {
        claim: Claim,
        root: Root,
        size: u64,
    },
    /// Begins a lease. Without `member`, the lease is local: synced writes are only in the holder's log.
    Acquire {
        claim: Claim,
        member: Option<u64>,
    },
    /// Asks the holder to renew its lease.
    Challenge(Fence),
    /// States that the holder is alive, and that the cluster has all writes that the holder synced.
    Renew {
        fence: Fence,
        member: u64,
    },
    /// Adds the records in the raw bytes to the tail.
    Append(Fence),
    /// Replaces the base by a newer one, and drops the records of the tail that the new base contains.
    Checkpoint {
        fence: Fence,
        base: Base,
        /// The version of the base from which the new base was made.
        ///
        /// That base must still be current, because the two bases share files, and members keep those files only while
        /// the old base is current. `None` in stored commands, and from 0.4.0 if it writes no patches.
        #[serde(default)]
        after: Option<(u64, u64)>,
    },
    Release(Fence),
    /// Ends a released lease whose log is compacted.
    Close(Fence),
    /// Accepts snapshots that this key has signed.
    Trust {
        key: String,
    },
    /// Adds the volumes that a node had before it founded the cluster. The node's own catalog is in the raw bytes.
    Import {
        node: String,
    },
}

/// Why a command changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// The volume does not exist.
    Unknown,
    /// A volume of this name exists.
    Exists,
    /// Another node holds the lease.
    Held,
    /// The fencing token is not the current one, or the appended records would leave a gap.
    Fenced,
    /// Another root was staged meanwhile.
    Unstaged,
    /// There are too many volumes.
    TooMany,
    /// The options and labels are too long.
    TooLong,
    /// The requested size is smaller than the volume.
    Smaller,
}

/// The result of a command.
pub type Outcome = Result<(), Refusal>;

/// All volumes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Catalog {
    pub(crate) volumes: BTreeMap<VolumeName, CatalogEntry>,
    /// The last number that was given to a lease or a challenge.
    pub(crate) counter: u64,
    /// The staged root of each volume, with the time of its staging in milliseconds since 1970.
    pub(crate) staged: BTreeMap<VolumeName, (Root, u64)>,
    /// The public keys of the nodes that have made snapshots.
    pub(crate) signers: BTreeSet<String>,
    /// The ids of the nodes whose own catalog was imported.
    pub(crate) imported: BTreeSet<String>,
    /// Set when a member saves this catalog, to say that the member also keeps the files that the saved catalog refers
    /// to. Earlier releases did not keep them.
    #[serde(default)]
    pub(crate) keeps_files: bool,
    /// Whether any checkpoint so far may have contained patches. Only 0.4.0 acts on it.
    #[serde(default)]
    pub(crate) has_patches: bool,
}

/// Whether the options and labels of a volume are within their limit.
fn has_short_labels(volume: &Volume) -> bool {
    // Count 8 bytes of overhead for each pair.
    let pairs = volume.options.iter().chain(&volume.labels);
    pairs.map(|(key, value)| key.len() + value.len() + 8).sum::<usize>() <= LABEL_BYTES_MAX
}

fn require(holds: bool, otherwise: Refusal) -> Outcome {
    if holds { Ok(()) } else { Err(otherwise) }
}

impl Catalog {
    pub(crate) fn encode(&self) -> Bytes {
        envelope::encode(self, self.volumes.values().flat_map(|entry| &entry.tail.open))
    }

    pub(crate) fn decode(bytes: &Bytes) -> Option<Self> {
        let (mut catalog, mut raw) = envelope::decode::<Self>(bytes)?;
        for CatalogEntry { tail, .. } in catalog.volumes.values_mut() {
            if tail.open_bytes > raw.len() {
                return None;
            }
            if tail.open_bytes > 0 {
                tail.open.push(raw.split_to(tail.open_bytes));
            }
        }
        Some(catalog)
    }

    /// The volume that `fence` names, if it has a lease with the fence's token.
    pub(crate) fn leased(&self, fence: &Fence) -> Option<&CatalogEntry> {
        let is_current = |entry: &&CatalogEntry| entry.volume.id == fence.id && entry.token == fence.token;
        self.volumes.get(&fence.name).filter(is_current).filter(|entry| entry.lease.is_some())
    }

    fn fenced(&mut self, fence: &Fence) -> Result<&mut CatalogEntry, Refusal> {
        self.leased(fence).ok_or(Refusal::Fenced)?;
        self.entry(&fence.name)
    }

    fn lease(&mut self, fence: &Fence) -> Result<&mut Lease, Refusal> {
        self.fenced(fence)?.lease.as_mut().ok_or(Refusal::Fenced)
    }

    fn entry(&mut self, name: &VolumeName) -> Result<&mut CatalogEntry, Refusal> {
        self.volumes.get_mut(name).ok_or(Refusal::Unknown)
    }

    fn check_claim(&mut self, claim: &Claim) -> Outcome {
        let entry = self.entry(&claim.fence.name)?;
        require(entry.fence() == claim.fence, Refusal::Fenced)?;
        let Some(lease) = entry.lease.as_ref().filter(|lease| lease.node.id != claim.node.id) else {
            return Ok(());
        };
        // The claiming node names a challenge only after it has waited for the holder to renew the lease.
        let has_expired = lease.challenge.is_some() && lease.challenge == claim.challenge;
        require(!lease.is_local && (lease.is_released || has_expired), Refusal::Held)
    }

    /// Ends the staging of a root, and refuses a root that is not staged. A root without pages needs no staging.
    fn take_staged(&mut self, name: &VolumeName, root: &Root) -> Outcome {
        let is_staged = self.staged.get(name).is_some_and(|(staged, _)| staged == root);
        require(is_staged || root.pages.is_empty(), Refusal::Unstaged)?;
        self.staged.remove(name);
        Ok(())
    }

    fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    /// Applies a command with its raw bytes.
    pub(crate) fn apply(&mut self, command: Command, raw: Bytes) -> Outcome {
        match command {
            Command::Nothing => {}
            Command::Stage { name, root, fence, at_ms } => {
                if let Some(fence) = fence {
                    self.fenced(&fence)?;
                }
                self.staged.insert(name, (root, at_ms));
            }
            Command::Unstage { name, at_ms } => {
                if self.staged.get(&name).is_some_and(|(_, staged_ms)| *staged_ms == at_ms) {
                    self.staged.remove(&name);
                }
            }
            Command::Create { volume, root } => {
                require(!self.volumes.contains_key(&volume.name), Refusal::Exists)?;
                require(self.volumes.len() < VOLUMES_MAX, Refusal::TooMany)?;
                require(has_short_labels(&volume), Refusal::TooLong)?;
                self.take_staged(&volume.name, &root)?;
                self.volumes.insert(volume.name.clone(), CatalogEntry::new(volume, root));
            }
            Command::Resize { name, size } => {
                let volume = &mut self.entry(&name)?.volume;
                require(size >= volume.size, Refusal::Smaller)?;
                volume.size = size;
            }
            Command::SetOptions { name, options } => {
                let entry = self.entry(&name)?;
                let mut volume = entry.volume.clone();
                volume.options.retain(|key, _| !options.contains_key(key));
                volume.options.extend(options.into_iter().filter_map(|(key, value)| Some((key, value?))));
                require(has_short_labels(&volume), Refusal::TooLong)?;
                entry.volume = volume;
            }
            Command::Remove { claim, force } => {
                require(self.entry(&claim.fence.name)?.volume.id == claim.fence.id, Refusal::Unknown)?;
                if !force {
                    self.check_claim(&claim)?;
                }
                self.volumes.remove(&claim.fence.name);
                self.staged.remove(&claim.fence.name);
            }
            Command::Restore { claim, root, size } => {
                self.check_claim(&claim)?;
                self.take_staged(&claim.fence.name, &root)?;
                let token = self.next_number();
                let entry = self.entry(&claim.fence.name)?;
                let volume = Volume { size: size.max(entry.volume.size), ..entry.volume.clone() };
                *entry = CatalogEntry { token, ..CatalogEntry::new(volume, root) };
            }
            Command::Acquire { claim, member } => self.acquire(claim, member)?,
            Command::Challenge(fence) => {
                let number = self.next_number();
                self.lease(&fence)?.challenge.get_or_insert(number);
            }
            Command::Renew { fence, member } => {
                let lease = self.lease(&fence)?;
                lease.challenge = None;
                lease.is_local = false;
                lease.member = Some(member);
            }
            Command::Append(fence) => self.fenced(&fence)?.tail.append(raw)?,
            Command::Checkpoint { fence, base, after } => {
                let current = self.fenced(&fence)?.base.version();
                if base.version() > current {
                    require(after.is_none_or(|after| after == current), Refusal::Unstaged)?;
                    self.take_staged(&fence.name, &base.root)?;
                    self.has_patches |= after.is_some();
                    let entry = self.fenced(&fence)?;
                    entry.tail.trim(base.sequence);
                    entry.base = base;
                }
            }
            Command::Release(fence) => self.lease(&fence)?.is_released = true,
            Command::Close(fence) => {
                self.fenced(&fence)?.lease = None;
                self.staged.remove(&fence.name);
            }
            Command::Trust { key } => {
                self.signers.insert(key);
            }
            Command::Import { node } => self.import(node, Self::decode(&raw).ok_or(Refusal::Unknown)?),
        }
        Ok(())
    }

    fn acquire(&mut self, claim: Claim, member: Option<u64>) -> Outcome {
        self.check_claim(&claim)?;
        self.staged.remove(&claim.fence.name);
        let token = self.next_number();
        let entry = self.entry(&claim.fence.name)?;
        let previous_own = entry.lease.take().filter(|lease| lease.node.id == claim.node.id);
        entry.token = token;
        entry.lease = Some(Lease {
            node: claim.node,
            member,
            since: previous_own.as_ref().map_or(token, |lease| lease.since),
            is_local: member.is_none() || previous_own.is_some_and(|lease| lease.is_local),
            is_released: false,
            challenge: None,
        });
        Ok(())
    }

    fn import(&mut self, node: String, other: Self) {
        if !self.imported.insert(node) {
            return;
        }
        self.counter = self.counter.max(other.counter);
        self.signers.extend(other.signers);
        self.has_patches |= other.has_patches;
        for (name, mut entry) in other.volumes {
            // If another member has taken the name since the cluster was founded, keep both volumes by renaming this
            // one.
            if self.volumes.contains_key(&name)
                && let Ok(free) = VolumeName::parse(&format!("{:.90}-{}", name.as_str(), entry.volume.id))
            {
                entry.volume.name = free;
            }
            self.volumes.insert(entry.volume.name.clone(), entry);
        }
    }

    /// The open records of a volume, if they are due to be sealed.
    pub(crate) fn due_to_seal(&self, name: &VolumeName) -> Option<Vec<Bytes>> {
        let tail = &self.volumes.get(name)?.tail;
        let total_open_bytes: usize = self.volumes.values().map(|entry| entry.tail.open_bytes).sum();
        let is_total_too_large = tail.open_bytes > 0 && total_open_bytes >= 8 * SEAL_BYTES;
        let is_due = tail.open_bytes >= SEAL_BYTES || is_total_too_large;
        is_due.then(|| tail.open.clone())
    }

    /// Replaces the open records of a volume by the file that has them.
    pub(crate) fn seal(&mut self, name: &VolumeName, file: ChunkId) {
        if let Ok(CatalogEntry { tail, .. }) = self.entry(name) {
            tail.sealed.push((file, tail.end));
            tail.open = Vec::new();
            tail.open_bytes = 0;
        }
    }

    /// Each volume with its root and the files of its tail.
    pub(crate) fn references(&self) -> Vec<(VolumeName, Root, Vec<ChunkId>)> {
        let volumes = self.volumes.iter();
        volumes.map(|(name, entry)| (name.clone(), entry.base.root.clone(), entry.tail.files())).collect()
    }
}

impl Tail {
    pub(crate) fn files(&self) -> Vec<ChunkId> {
        self.sealed.iter().map(|(file, _)| *file).collect()
    }

    fn append(&mut self, raw: Bytes) -> Outcome {
        let mut records = record::split(raw.clone()).ok_or(Refusal::Fenced)?;
        records.retain(|(record, _)| record.sequence > self.end);
        let has_no_gap =
            records.iter().zip(self.end + 1..).all(|((record, _), next)| record.sequence == next);
        require(has_no_gap, Refusal::Fenced)?;
        let bytes: usize = records.iter().map(|(_, bytes)| bytes.len()).sum();
        if bytes > 0 {
            self.open.push(raw.slice(raw.len() - bytes..));
            self.open_bytes += bytes;
            self.end += records.len() as u64;
        }
        Ok(())
    }

    /// Drops each sealed file that has no record after `sequence`. Drops the open records too, if none of them is after
    /// `sequence`.
    fn trim(&mut self, sequence: u64) {
        self.sealed.retain(|(_, last)| *last > sequence);
        if self.end <= sequence {
            *self = Self { end: sequence, ..Self::default() };
        }
    }
}
