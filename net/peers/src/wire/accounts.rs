//! The JSON that members exchange about accounts and settings.
//!
//! A *record* has the versions of one account, setting, key or job. Records are hashed into *buckets* by key, and each
//! bucket has a checksum.

use std::collections::{BTreeMap, BTreeSet};

use dockless_meta::NodeId;
use dockless_oci::Digest;
use dockless_registry::access::merge::{OwnState, VersionedRow};
use dockless_rest::settings::Effect;
use serde::{Deserialize, Serialize};

/// The body of `calls::SendAccounts`. A notice without records only compares the checksums, unless
/// `is_too_large` is set.
#[derive(Default, Serialize, Deserialize)]
pub struct Notice {
    pub checksum: u64,
    pub records: BTreeMap<String, VersionedRow>,
    /// Whether the receiver must fetch the change from the sender.
    pub is_too_large: bool,
    /// The id prefixes of the members that need not be notified again.
    pub told: Vec<u64>,
    /// How long the receiver may wait for the members to which it passes the change on.
    pub wait_ms: u64,
    /// Where the records of the sender have come from.
    pub sources: Sources,
}

/// The response to a [`Notice`], sent once the receiver has stored the records durably.
#[derive(Serialize, Deserialize)]
pub struct Receipt {
    pub checksum: u64,
    /// Whether the member has caught up itself.
    pub is_current: bool,
    /// Whether it knows of a revocation that it cannot store.
    pub has_unstored: bool,
}

/// The body of `calls::ListAccounts`: asks for the records in the buckets that differ.
#[derive(Serialize, Deserialize)]
pub struct PageRequest {
    /// The sender's checksum of each bucket. An empty list asks for all records.
    pub buckets: Vec<u64>,
    /// The page begins after this key.
    pub after: String,
}

/// The response to a [`PageRequest`].
#[derive(Default, Serialize, Deserialize)]
pub struct Page {
    pub records: BTreeMap<String, VersionedRow>,
    /// The `after` of the next page; `None` on the last page.
    pub next: Option<String>,
    pub is_current: bool,
    pub sources: Sources,
}

/// The response to `calls::ShowOwnAccounts`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Standpoint {
    /// The member shares the accounts already.
    Shares,
    /// Only its own operator can merge its accounts.
    Refuses,
    /// Any member may merge these accounts.
    Offers(OwnState),
}

/// The body of `calls::ForecastMerge`.
#[derive(Serialize, Deserialize)]
pub struct Question {
    /// The rows that would change, by key. `None` means that the row would be deleted.
    pub rows: BTreeMap<String, Option<String>>,
    /// Hashes of the names of repositories that another side has.
    pub repositories: BTreeSet<String>,
}

/// The response to a [`Question`].
#[derive(Default, Serialize, Deserialize)]
pub struct Outlook {
    pub effects: Vec<Effect>,
    /// The digest of each tag, by repository and tag, for the repositories whose hashes are in the question.
    pub tags: BTreeMap<String, BTreeMap<String, Digest>>,
}

/// Maximum number of members that are tracked individually. Every message that announces a change carries the whole
/// list.
const SOURCES_MAX: usize = 64;

/// The members from which changes have come. All times are in milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sources {
    /// When changes last came from each member, by id prefix.
    latest_ms: BTreeMap<u64, u64>,
    /// The latest time among the members that did not fit into `latest_ms`.
    others_ms: u64,
}

impl Sources {
    /// Records that `node` has sent changes now, and merges `theirs`, the sources of that node. Times in the future
    /// count as `now_ms`.
    pub fn add(&mut self, node: &NodeId, theirs: &Self, now_ms: u64) {
        self.others_ms = self.others_ms.max(theirs.others_ms.min(now_ms));
        for (id, at_ms) in theirs.latest_ms.iter().take(SOURCES_MAX).chain([(&id_prefix(node), &now_ms)]) {
            let known_ms = self.latest_ms.entry(*id).or_default();
            *known_ms = now_ms.min(*at_ms).max(*known_ms);
        }
        while self.latest_ms.len() > SOURCES_MAX
            && let Some((&id, &at_ms)) = self.latest_ms.iter().min_by_key(|(_, at_ms)| **at_ms)
        {
            self.latest_ms.remove(&id);
            self.others_ms = self.others_ms.max(at_ms);
        }
    }

    /// Whether changes may have come from `node` at or after `since_ms`.
    pub fn include(&self, node: &NodeId, since_ms: u64) -> bool {
        *self.latest_ms.get(&id_prefix(node)).unwrap_or(&self.others_ms) >= since_ms
    }
}

/// The first 8 bytes of a node id.
pub fn id_prefix(node: &NodeId) -> u64 {
    node.0.iter().take(8).fold(0, |number, byte| (number << 8) | u64::from(*byte))
}
