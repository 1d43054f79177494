//! Remembers which blobs entered the registry at this node. It gets their indexes, and its members ask for them.

use dockless_oci::Digest;
use dockless_runtime::Lru;

use crate::source::SourceKind;

/// Enough for the blobs that arrive until an image is complete. Without an entry, each holder builds the index.
const REMEMBERED_MAX: usize = 4_096;

/// How this node gets the index of a layer that came from no member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Duty {
    Build,
    /// It builds the index only if that registry has none.
    AskUpstream,
}

/// The duties of this node, by blob.
pub(crate) struct IndexDuties(Lru<Digest, Duty>);

impl Default for IndexDuties {
    fn default() -> Self {
        Self(Lru::new(REMEMBERED_MAX))
    }
}

impl IndexDuties {
    /// This node builds the index: the blob was pushed here, or came as a delta, which is smaller than an index.
    pub(crate) fn build_here(&self, blob: &Digest) {
        self.0.insert(blob.clone(), Duty::Build);
    }

    /// A source begins to send a blob.
    pub(crate) fn on_transfer(&self, blob: &Digest, source: SourceKind) {
        if !is_member(source) {
            let duty = if source == SourceKind::Upstream { Duty::AskUpstream } else { Duty::Build };
            self.0.get_or_insert_with(blob, 0, || duty);
        }
    }

    pub(super) fn has(&self, layer: &Digest) -> bool {
        self.0.get(layer).is_some()
    }

    /// Whether a source is asked for the prepared index of a layer. A node that members wait for asks none of them.
    pub(super) fn asks(&self, layer: &Digest, source: SourceKind) -> bool {
        match self.0.get(layer) {
            None => is_member(source),
            Some(Duty::AskUpstream) => source == SourceKind::Upstream,
            Some(Duty::Build) => false,
        }
    }
}

fn is_member(source: SourceKind) -> bool {
    matches!(source, SourceKind::Cluster | SourceKind::Member)
}
