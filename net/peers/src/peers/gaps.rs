//! Tracks gaps. A list of repositories, tags or the like has a *gap* if it may lack the entries of some members. The
//! code that asks the members records the gap, and the handler of the client's request then reads it.

use std::time::Duration;

use dockless_registry::{Freshness, ListOf, NamesError};
use dockless_runtime::Lru;

use super::Peers;

/// The number of remembered gaps. Each is needed until the request that found it ends.
const REMEMBERED_MAX: usize = 10_000;

/// Why a list is not known to be complete.
#[derive(Clone, Debug)]
pub enum Gap {
    /// No other member answers, but this node has a replica of all entries.
    CutOff,
    /// Entries may be missing.
    Doubt(NamesError),
}

/// The last gap of each list, and when it was found.
pub struct ListGaps(Lru<ListOf, (Duration, Gap)>);

impl Default for ListGaps {
    fn default() -> Self {
        Self(Lru::new(REMEMBERED_MAX))
    }
}

impl Peers {
    /// Records a gap. The caller must not cache the members' answers, or a later request would use them without seeing
    /// the gap.
    pub fn note_gap(&self, list: ListOf, gap: Gap) {
        self.gaps.0.insert(list, (self.runtime.clock.monotonic(), gap));
    }

    /// Reports whether a list is complete, for a request that began at `begun`. Fails if entries may be missing. See
    /// [`dockless_registry::Names::confirm_list`].
    pub fn confirm_list(&self, list: &ListOf, begun: Duration) -> Result<Freshness, NamesError> {
        let gap = match self.gaps.0.get(list) {
            Some((found_at, gap)) if found_at >= begun => Some(gap),
            _ if *list == ListOf::Repositories => self.known_gap_in_catalog(),
            _ => None,
        };
        match gap {
            None => Ok(Freshness::Current),
            Some(Gap::CutOff) => Ok(Freshness::Unconfirmed),
            Some(Gap::Doubt(why)) => Err(why),
        }
    }
}
