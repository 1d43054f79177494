//! Stores the state of a node's last join of a swarm, until all work that follows from the join is done.
//!
//! A node may bring repositories of its own into the swarm. It compares them with the swarm's repositories of the same
//! names, which may replace tags. The *ledger* is the node's metadata store. A *fingerprint* is a hash that identifies
//! a secret without revealing it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use dockless_oci::RepositoryName;
use dockless_registry::ReplacedTag;
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::state::State;

const FILE: &str = "join";

/// The maximum number of replaced tags that are kept for the status. The log has all of them.
const REPLACED_MAX: usize = 1_000;

/// The file's content. Times are milliseconds since 1970.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct JoinRecord {
    /// The fingerprint of the swarm's secret. It tells which swarm the changes in the ledger belong to. It is empty if
    /// an earlier release wrote the record.
    pub secret: String,
    /// When the node joined.
    pub joined_ms: u64,
    /// Whether the node returned to a swarm whose changes were already in its ledger.
    pub is_return: bool,
    /// When the node left its previous swarm.
    pub left_ms: u64,
    /// The ids of the members that the node knew in its previous swarm.
    pub former_members: BTreeSet<String>,
    /// When the node last saw one of them. Earlier releases did not record it.
    pub parted_ms: Option<u64>,
    /// The fingerprint of the join token in the configuration, if the node has left the token's swarm and so ignores
    /// the token.
    pub ignored_token: Option<String>,
    /// Whether the node has yet to get its share of the replicas.
    pub is_filling: bool,
    /// The repositories that the node had before the join, and has not compared with the swarm's yet.
    pub uncompared: Uncompared,
    /// Some of the tags that the join has replaced.
    pub replaced: Vec<ReplacedTag>,
    /// The total number of tags that the join has replaced.
    pub replaced_count: usize,
}

/// The repositories that the node has brought, and not yet compared with those of the swarm.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Uncompared {
    /// All repositories have been compared.
    #[default]
    Nothing,
    /// None of the repositories that were pushed to this node has been compared.
    All,
    /// Only these repositories remain to be compared. The node does not share them yet.
    Only(Vec<RepositoryName>),
}

/// The state of the last join. It outlasts reconnects.
pub struct JoinState {
    files: State,
    record: Mutex<JoinRecord>,
    /// The repositories of [`JoinRecord::uncompared`], each with whether a member has been asked about it.
    brought: Mutex<BTreeMap<RepositoryName, bool>>,
}

impl JoinState {
    /// Creates a state that is empty until [`JoinState::load`] is called.
    pub fn new(files: State) -> Self {
        Self { files, record: Mutex::default(), brought: Mutex::default() }
    }

    /// Reads the record.
    pub async fn load(&self) {
        let record = self.files.load(FILE).await;
        *self.record() = record;
    }

    /// Locks the record. [`JoinState::save`] stores it.
    pub fn record(&self) -> MutexGuard<'_, JoinRecord> {
        self.record.lock()
    }

    /// Locks the map of the repositories that are not compared yet. A value says whether a member was asked about that
    /// repository.
    pub fn brought(&self) -> MutexGuard<'_, BTreeMap<RepositoryName, bool>> {
        self.brought.lock()
    }

    /// Writes the record.
    pub async fn save(&self) -> io::Result<()> {
        let saving = self.files.save(FILE, &*self.record());
        saving.await
    }

    /// Records a tag that the join has changed. Returns false if it was recorded already with the same image.
    pub(crate) fn note_replaced(&self, tag: ReplacedTag) -> bool {
        let mut record = self.record();
        let is_same = |known: &&mut ReplacedTag| known.repository == tag.repository && known.tag == tag.tag;
        if let Some(known) = record.replaced.iter_mut().find(is_same) {
            // Update the entry: it may have come from a lagging member that knew an older image of the tag.
            let is_news = known.image != tag.image;
            if is_news {
                *known = tag;
            }
            return is_news;
        }
        record.replaced_count += 1;
        if record.replaced.len() < REPLACED_MAX {
            record.replaced.push(tag);
        }
        true
    }
}
