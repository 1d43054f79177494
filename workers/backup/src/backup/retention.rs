//! Which earlier states a backup keeps.
//!
//! A date may be wrong, so the states are ordered by their ledger, and dates only group them into days and weeks. A state
//! whose date does not fit between those of its neighbours belongs to no day or week, and so displaces no other state.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use dockless_runtime::{Disk, StateFile};
use serde::{Deserialize, Serialize};

use super::SMALL_BYTES_MAX;

/// The [`Retention`], once it was changed.
const FILE: &str = "states/keep.json";

const DAY_MS: u64 = 24 * 3600 * 1000;

/// How many earlier states a backup keeps. It is stored there, so that a run without options removes no more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Retention {
    /// The number of days whose first state is kept. Only days with a backup count.
    pub daily: usize,
    /// The same for weeks.
    pub weekly: usize,
}

impl Retention {
    fn file(backup: &Path) -> StateFile<Self> {
        StateFile::json(backup.join(FILE), SMALL_BYTES_MAX).public().creating_directory()
    }

    /// That of a backup.
    pub fn read(disk: &dyn Disk, backup: &Path) -> io::Result<Self> {
        Ok(Self::file(backup).load(disk)?.unwrap_or(Self { daily: 7, weekly: 4 }))
    }

    /// Makes it that of a backup.
    pub(super) fn write(self, disk: &dyn Disk, backup: &Path) -> io::Result<()> {
        if Self::read(disk, backup)? == self { Ok(()) } else { Self::file(backup).save(disk, &self) }
    }

    /// The positions of the earlier states that stay beside a new one. `times` are theirs, in the order of their
    /// backups. The last one stays, unless none is kept.
    pub(super) fn select(self, times: &[u64], new_ms: u64) -> BTreeSet<usize> {
        let all = [times, &[new_ms]].concat();
        let (misdated, dated): (Vec<_>, Vec<_>) = (0..times.len()).partition(|at| is_misdated(&all, *at));
        let last_firsts = |count: usize, days: u64, offset: u64| {
            let (mut firsts, mut periods) = (dated.clone(), BTreeSet::new());
            firsts.retain(|at| periods.insert((times[*at] / DAY_MS + offset) / days));
            firsts.split_off(firsts.len().saturating_sub(count))
        };
        let daily = last_firsts(self.daily, 1, 0);
        // The first day of 1970 was a Thursday, and weeks begin on Monday.
        let mut kept = BTreeSet::from_iter(last_firsts(self.weekly, 7, 3));
        // A misdated state stays as long as the days around it.
        let has_spare_day = daily.len() < self.daily;
        kept.extend(
            misdated
                .into_iter()
                .filter(|at| has_spare_day || daily.first().is_some_and(|oldest| at > oldest)),
        );
        kept.extend(daily);
        if self.daily > 0 || self.weekly > 0 {
            kept.extend(times.len().checked_sub(1));
        }
        kept
    }
}

/// Whether the neighbours of a time are in order, and it is not between them.
pub(super) fn is_misdated(times: &[u64], at: usize) -> bool {
    let before_ms = at.checked_sub(1).map_or(0, |before| times[before]);
    let Some(&after_ms) = times.get(at + 1) else { return false };
    before_ms <= after_ms && !(before_ms..=after_ms).contains(&times[at])
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = DAY_MS / 24;
    const USUAL: Retention = Retention { daily: 7, weekly: 4 };

    /// The hours since a Monday that stay of backups at these, beside that at the last.
    fn kept(retention: Retention, hours: impl Iterator<Item = u64>) -> Vec<u64> {
        let (monday_ms, mut times) = (4 * DAY_MS, Vec::new());
        for time_ms in hours.map(|hour| monday_ms + hour * HOUR_MS) {
            times = retention.select(&times, time_ms).into_iter().map(|at| times[at]).collect();
            times.push(time_ms);
        }
        times.pop();
        times.iter().map(|time_ms| (time_ms - monday_ms) / HOUR_MS).collect()
    }

    fn kept_days(days: impl Iterator<Item = u64>) -> Vec<u64> {
        kept(USUAL, days.map(|day| day * 24)).iter().map(|hour| hour / 24).collect()
    }

    #[test]
    fn nightly_backups_leave_seven_days_and_four_weeks() {
        assert_eq!(kept_days(0..=60), [35, 42, 49, 53, 54, 55, 56, 57, 58, 59]);
    }

    #[test]
    fn many_backups_of_one_day_displace_no_other_day() {
        assert_eq!(kept(Retention { daily: 2, weekly: 0 }, 0..=70), [24, 48, 69]);
        assert_eq!(kept(Retention { daily: 0, weekly: 0 }, 0..=70), [0; 0]);
    }

    #[test]
    fn a_wrong_date_displaces_no_state_and_expires_like_the_others() {
        for wrong in [0, 500] {
            let with_wrong = |last| kept_days((7..58).chain([wrong]).chain(58..=last));
            assert_eq!(with_wrong(60), [35, 42, 49, 53, 54, 55, 56, 57, wrong, 58, 59]);
            assert_eq!(with_wrong(70), kept_days(7..=70));
        }
    }

    #[test]
    fn many_wrong_dates_expire_too() {
        assert_eq!(kept_days((0..10).chain(500..520).chain(30..=90)), kept_days(0..=90));
    }
}
