//! A negative cache. It remembers which content a source (a container engine, another node or a registry) does not
//! have.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use crate::lookup::LookupKey;

/// The maximum number of entries for each source, about 300 bytes each. The oldest are evicted.
const ABSENCES_MAX: usize = 10_000;

/// The content that one source lacks, with the expiry time of each entry. All entries have the same lifetime, so they
/// expire in the order of their insertion.
#[derive(Debug, Default)]
pub(super) struct Absences {
    until: HashMap<LookupKey, Duration>,
    order: VecDeque<LookupKey>,
}

impl Absences {
    /// Whether the source is known to lack this content at `now`.
    pub(super) fn holds(&self, key: &LookupKey, now: Duration) -> bool {
        self.until.get(key).is_some_and(|until| now < *until)
    }

    /// Adds an entry that expires after the duration `holds`. Does nothing if that duration is zero.
    pub(super) fn note(&mut self, key: LookupKey, now: Duration, holds: Duration) {
        if holds.is_zero() {
            return;
        }
        // Drop the expired entries, and also the oldest entry if the cache is full.
        while let Some(oldest) = self.order.front() {
            let ended = self.until.get(oldest).is_none_or(|until| *until <= now);
            if !ended && self.order.len() < ABSENCES_MAX {
                break;
            }
            self.until.remove(oldest);
            self.order.pop_front();
        }
        if !self.until.contains_key(&key) {
            self.until.insert(key.clone(), now + holds);
            self.order.push_back(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use dockless_oci::{Digest, Reference, RepositoryName};

    use super::*;
    use crate::source::RequestContext;

    fn key(tag: &str) -> LookupKey {
        let context = RequestContext::anonymous(&RepositoryName::parse("a").unwrap());
        LookupKey::manifest(&context, &Reference::parse(tag).unwrap())
    }

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn an_absence_is_cached_for_its_time() {
        let mut absences = Absences::default();
        absences.note(key("a"), at(10), at(5));
        for (now, holds) in [(10, true), (14, true), (15, false), (99, false)] {
            assert_eq!(absences.holds(&key("a"), at(now)), holds, "{now}");
        }
        assert!(!absences.holds(&key("b"), at(10)));
        assert!(!absences.holds(&LookupKey::blob(&key("a").context, &Digest::sha256(b"a")), at(10)));
        absences.note(key("a"), at(15), at(5));
        assert!(absences.holds(&key("a"), at(19)), "recorded again after it expired");
    }

    #[test]
    fn an_absence_without_a_duration_is_not_cached() {
        let mut absences = Absences::default();
        absences.note(key("a"), at(0), Duration::ZERO);
        assert!(!absences.holds(&key("a"), at(0)) && absences.order.is_empty());
    }

    #[test]
    fn the_oldest_absence_is_evicted() {
        let mut absences = Absences::default();
        for number in 0..=ABSENCES_MAX {
            absences.note(key(&number.to_string()), at(0), at(5));
        }
        assert_eq!((absences.order.len(), absences.until.len()), (ABSENCES_MAX, ABSENCES_MAX));
        assert!(!absences.holds(&key("0"), at(0)) && absences.holds(&key("1"), at(0)));
        absences.note(key("x"), at(6), at(5));
        assert_eq!(absences.order.len(), 1, "expired ones are removed");
    }
}
