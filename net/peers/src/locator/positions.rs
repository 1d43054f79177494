//! Remembers how far this node has merged each member's changes of a repository, so that the member sends only newer
//! changes. A position is an index into the member's ledger, the log of its metadata changes.

use std::collections::HashMap;

use dockless_meta::NodeId;
use dockless_oci::RepositoryName;
use dockless_transport::Member;
use parking_lot::Mutex;

/// The maximum number of positions. If there are more, all are forgotten, and members send everything once more.
const POSITIONS_MAX: usize = 100_000;

/// A ledger index. It is valid for one session, that is, until the member restarts or returns: a member that was
/// restored from a backup reuses indexes.
#[derive(Clone, Copy)]
struct Position {
    session_ms: u64,
    index: u64,
}

/// Positions by repository and member.
#[derive(Default)]
pub struct Positions(Mutex<HashMap<(RepositoryName, NodeId), Position>>);

impl Positions {
    /// The index up to which a member's changes are merged; `None` if none was recorded in its current session.
    pub fn find(&self, member: &Member, repository: &RepositoryName) -> Option<u64> {
        let position = *self.0.lock().get(&(repository.clone(), member.node))?;
        (position.session_ms == member.session_ms).then_some(position.index)
    }

    /// Records that a member's changes up to `index` are merged.
    pub fn reached(&self, member: &Member, repository: &RepositoryName, index: u64) {
        let mut positions = self.0.lock();
        if positions.len() >= POSITIONS_MAX {
            positions.clear();
        }
        positions
            .insert((repository.clone(), member.node), Position { session_ms: member.session_ms, index });
    }
}
