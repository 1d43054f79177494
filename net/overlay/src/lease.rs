//! Leases on hot tags, which many members read.
//!
//! A member that many others ask about a tag holds a lease on it, and answers them in place of the replica holders for
//! the time that is left. A push of a hot repository returns only when earlier leases have ended.

use std::time::Duration;

/// How long a lease holds, from the start of the lookup that got it from the replica holders.
pub const LEASE: Duration = Duration::from_secs(2);

/// The minimum time between two renewals.
const RENEWED_AFTER: Duration = Duration::from_millis(250);

/// What a node knows of a lease on one tag.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lease {
    until: Duration,
    /// The earliest time of the next renewal; `Duration::MAX` while a renewal is running.
    next_renewal: Duration,
}

/// What a read does about leases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leasing {
    /// The read ignores leases, and asks the replica holders.
    Never,
    /// The read accepts leases of any remaining length in place of the replica holders' answers.
    Takes,
    /// The read gets a lease for other members: from the replica holders, or from members that have a long lease and
    /// are closer to the repository than this distance.
    Renews(u64),
}

impl Lease {
    /// The time for which the lease still holds.
    #[must_use]
    pub fn left(&self, now: Duration) -> Option<Duration> {
        self.until.checked_sub(now).filter(|left| !left.is_zero())
    }

    /// Whether a member with many readers, at `distance` from the repository, should renew the lease now for this
    /// `reader`. If so, the caller must do that and call [`Lease::end_renewal`].
    pub fn begin_renewal(&mut self, reader: Leasing, distance: u64, now: Duration) -> bool {
        let needed = match reader {
            Leasing::Takes => LEASE / 4,
            Leasing::Renews(of_reader) if distance < of_reader => LEASE * 3 / 4,
            // Do not renew for a renewing reader that is at least as close: it accepts leases only from closer members,
            // and renewals would trigger each other.
            Leasing::Renews(_) | Leasing::Never => return false,
        };
        let is_due = self.until < now + needed && self.next_renewal <= now;
        if is_due {
            self.next_renewal = Duration::MAX;
        }
        is_due
    }

    /// Records the end of a renewal. If it brought no lease, the network is probably congested, and the next renewal
    /// waits longer.
    pub fn end_renewal(&mut self, now: Duration) {
        self.next_renewal = now + if self.left(now).is_some() { RENEWED_AFTER } else { LEASE };
    }

    /// Extends the lease by the time that a lookup was `granted`, counted from when the lookup had `begun`.
    pub fn extend(&mut self, begun: Duration, granted: Option<Duration>) {
        self.until = self.until.max(granted.map_or(Duration::ZERO, |left| begun + left.min(LEASE)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewals_cause_others_only_closer_to_the_repository() {
        let renews = |reader| Lease::default().begin_renewal(reader, 5, Duration::ZERO);
        assert!(renews(Leasing::Takes) && renews(Leasing::Renews(6)));
        assert!(!renews(Leasing::Renews(5)) && !renews(Leasing::Renews(4)) && !renews(Leasing::Never));
    }

    #[test]
    fn a_slow_renewal_is_not_repeated_and_is_followed_by_a_pause() {
        let mut lease = Lease::default();
        let late = 3 * LEASE;
        assert!(lease.begin_renewal(Leasing::Takes, 5, Duration::ZERO));
        assert!(!lease.begin_renewal(Leasing::Takes, 5, late));
        lease.extend(Duration::ZERO, Some(LEASE));
        lease.end_renewal(late);
        assert!(!lease.begin_renewal(Leasing::Takes, 5, late + RENEWED_AFTER));
        assert!(lease.begin_renewal(Leasing::Takes, 5, late + LEASE));
    }
}
