//! Remembers which blobs entered the registry at this node. This node builds or fetches their indexes, and the other
//! members ask it for them.
//!
//! An index allows random access to a layer. A *member* is a node of the same registry, and a *duty* is this node's
//! task to provide the index of a blob.

use dockless_oci::Digest;
use dockless_runtime::Lru;

/// The maximum number of entries: enough for the blobs that arrive until an image is complete. If a blob's entry is
/// lost, each node that stores the blob builds the index itself.
const REMEMBERED_MAX: usize = 4_096;

/// How this node gets the index of a layer that did not come from another member.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum IndexDuty {
    /// It builds the index.
    Build,
    /// It builds the index only if the upstream registry has none.
    AskUpstream,
}

/// The duties of this node, by blob.
pub struct IndexDuties(Lru<Digest, IndexDuty>);

impl Default for IndexDuties {
    fn default() -> Self {
        Self(Lru::new(REMEMBERED_MAX))
    }
}

impl IndexDuties {
    /// Records that this node builds the index of a blob. Either the blob was pushed here, or it came as a delta
    /// against another blob, and fetching the index would transfer more than the delta did.
    pub fn build_here(&self, blob: &Digest) {
        self.0.insert(blob.clone(), IndexDuty::Build);
    }

    /// Records the duty when a source other than a member begins to send a blob. An existing duty stays.
    pub fn on_transfer(&self, blob: &Digest, duty: IndexDuty) {
        self.0.get_or_insert_with(blob, 0, || duty);
    }

    /// This node's duty for a layer; `None` if the layer came from a member, which has the index.
    pub fn of(&self, layer: &Digest) -> Option<IndexDuty> {
        self.0.get(layer)
    }
}
