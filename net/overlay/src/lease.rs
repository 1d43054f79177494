//! Leases on hot tags. A member that many others ask about a tag holds a lease on it, and answers them in place of the
//! keepers for the time that is left. A push of a hot repository returns only when earlier leases have ended.

use std::time::Duration;

use dockless_meta::NodeId;

/// How long a lease holds, from the start of the lookup that got it from the keepers.
pub const LEASE: Duration = Duration::from_secs(2);

/// The minimum time between two renewals.
const RENEWED_AFTER: Duration = Duration::from_millis(250);

/// What a node knows of a lease on one tag.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lease {
    until: Duration,
    renewed_at: Option<Duration>,
    /// The member that passed it on, which is asked first the next time.
    pub giver: Option<NodeId>,
}

/// What a read does about leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leasing {
    /// It asks the keepers.
    Never,
    /// It ends with any lease.
    Takes,
    /// It gets a lease for other members: from the keepers, or a long one from a member that is closer than this
    /// distance.
    Renews(u64),
}

impl Lease {
    /// The time for which it still holds.
    #[must_use]
    pub fn left(&self, now: Duration) -> Option<Duration> {
        self.until.checked_sub(now).filter(|left| !left.is_zero())
    }

    /// Whether a member with many readers should renew it now. If so, that counts as begun. A reader that `passes_on`
    /// the lease needs a long one.
    pub fn begin_renewal(&mut self, passes_on: bool, now: Duration) -> bool {
        let needed = if passes_on { LEASE * 3 / 4 } else { LEASE / 4 };
        let is_due = self.until < now + needed && self.renewed_at.is_none_or(|at| at + RENEWED_AFTER <= now);
        if is_due {
            self.renewed_at = Some(now);
        }
        is_due
    }

    /// Takes the result of a lookup that began at a time.
    pub fn extend(&mut self, begun: Duration, granted: Option<(Option<NodeId>, Duration)>) {
        self.giver = granted.and_then(|(giver, _)| giver);
        self.until = self.until.max(granted.map_or(Duration::ZERO, |(_, left)| begun + left.min(LEASE)));
    }
}
