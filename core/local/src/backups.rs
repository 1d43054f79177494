//! Records when the latest backups ended, to detect that regular backups have stopped. The times are one row of the
//! ledger (the metadata database). All nodes of a group share this row, because a backup on any of them counts.

use dockless_meta::{AccountChange, RowKind, View};
use serde::{Deserialize, Serialize};

use crate::error::Error;

const ROW: &str = RowKind::Backups.prefix();

/// Backups that are closer together than this count as one for the schedule, so test runs do not look regular.
const APART_MS: u64 = 12 * 3600 * 1000;

/// The maximum number of remembered backups. They cover more than a week, so that a pause at weekends is part of the
/// schedule.
const TIMES_MAX: usize = 16;

/// Backups count as regular once the schedule has this many.
const REGULAR_FROM: usize = 3;

/// The ends of complete backups, in milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTimes {
    /// The end of the last backup.
    pub last_ms: Option<u64>,
    /// The ends of backups that are at least [`APART_MS`] apart, the oldest first.
    schedule_ms: Vec<u64>,
}

impl BackupTimes {
    /// Reads the times from the ledger.
    pub fn read(view: &View) -> Result<Self, Error> {
        Ok(view.row(ROW)?.and_then(|row| serde_json::from_str(&row).ok()).unwrap_or_default())
    }

    /// The time at which the next backup is overdue: the end of the last backup plus twice the longest pause between
    /// backups. `None` if the backups are not regular.
    #[must_use]
    pub fn overdue_from_ms(&self) -> Option<u64> {
        if self.schedule_ms.len() < REGULAR_FROM {
            return None;
        }
        let longest_ms = self.schedule_ms.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max()?;
        Some(self.last_ms?.saturating_add(longest_ms.saturating_mul(2)))
    }

    fn add(&mut self, ended_ms: u64) {
        // A backup with a date in the future must not keep later ones out of the schedule.
        self.schedule_ms.retain(|time_ms| *time_ms <= ended_ms);
        // Start a new schedule if this backup was overdue, so that the outage does not count as a regular pause.
        if self.overdue_from_ms().is_some_and(|overdue_ms| overdue_ms < ended_ms) {
            self.schedule_ms.clear();
        }
        self.last_ms = Some(ended_ms);
        if self.schedule_ms.last().is_none_or(|before_ms| before_ms + APART_MS <= ended_ms) {
            self.schedule_ms.push(ended_ms);
        }
        if self.schedule_ms.len() > TIMES_MAX {
            self.schedule_ms.remove(0);
        }
    }

    /// Builds the update of the row that records the end of a backup. Without `ended_ms`, it records that no further
    /// backup is expected.
    pub fn change(view: &View, ended_ms: Option<u64>) -> Result<AccountChange, Error> {
        let mut times = Self::read(view)?;
        match ended_ms {
            Some(ended_ms) => times.add(ended_ms),
            None => times.schedule_ms.clear(),
        }
        let after = Some(serde_json::json!(times).to_string());
        Ok(AccountChange { key: ROW.to_owned(), before: view.row(ROW)?, after })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3600 * 1000;

    fn overdue_after(hours: &[u64]) -> Option<u64> {
        let mut times = BackupTimes::default();
        hours.iter().for_each(|hour| times.add(hour * HOUR));
        times.overdue_from_ms().map(|at_ms| at_ms / HOUR)
    }

    #[test]
    fn regular_backups_are_overdue_after_twice_their_pause() {
        assert_eq!(overdue_after(&[0, 24, 48]), Some(96));
        assert_eq!(overdue_after(&[0, 168, 336]), Some(672));
        assert_eq!(overdue_after(&Vec::from_iter(0..30)), Some(53));
    }

    #[test]
    fn a_date_in_the_future_does_not_end_the_schedule() {
        assert_eq!(overdue_after(&[0, 24, 9_000, 72, 96, 120]), Some(216));
    }

    #[test]
    fn trials_and_outages_make_no_schedule() {
        assert_eq!(overdue_after(&[0, 1, 2, 3, 20]), None);
        assert_eq!(overdue_after(&[0, 24, 48, 1_000, 1_024, 1_048]), Some(1_096));
    }
}
