//! Leases on hot tags, which many members read.
//!
//! A repository's *replica holders* normally answer the reads of its tags. A member that gets many questions about a
//! tag obtains a *lease* on the tag. Until the lease ends, that member answers in place of the replica holders. A push
//! to a hot repository returns only when earlier leases have ended, so that no member serves the old tag afterwards.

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
    /// The read renews the lease that this node holds for other members. The value is this node's distance from the
    /// repository.
    ///
    /// The lease comes from the replica holders, or from closer members whose own leases have much time left.
    Renews(u64),
}

impl Lease {
    /// The time for which the lease still holds.
    #[must_use]
    pub fn left(&self, now: Duration) -> Option<Duration> {
        self.until.checked_sub(now).filter(|left| !left.is_zero())
    }

    /// Whether this member, which has many readers, should renew its lease now. If so, the caller must renew the lease
    /// and then call [`Lease::end_renewal`].
    ///
    /// `reader` describes the read that has just arrived, and `distance` is this member's distance from the repository.
    pub fn begin_renewal(&mut self, reader: Leasing, distance: u64, now: Duration) -> bool {
        // The lease is renewed when less than `needed` is left of it.
        let needed = match reader {
            Leasing::Takes => LEASE / 4,
            Leasing::Renews(of_reader) if distance < of_reader => LEASE * 3 / 4,
            // Do not renew for a renewing reader that is at least as close to the repository as this member. Such a
            // reader accepts leases only from closer members, and renewals would trigger each other.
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

    /// Extends the lease after a lookup. `begun` is when the lookup started, and `granted` is how long its result holds
    /// from then; `None` if the lookup got no lease.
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
