//! Passes reports between members, by gossip.
//!
//! A member sends the versions of all its reports, and gets those that are newer. If its own are newer, the other member
//! notices, and asks back. After a change, and once a minute, a member asks three others. Before it deletes, it asks all
//! that it knows. Members without any report send nothing by themselves.

use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::entropy::hex_id;
use futures_util::future::join_all;

use super::Fleet;
use super::report::MachineId;
use super::table::{Newer, Version};
use crate::error::Error;
use crate::jobs::{Question, Worker};

const NEWER: Question<Vec<(MachineId, Version)>, Newer> = Question::new("containers", Duration::from_secs(5));

/// The size of the reports in one answer, which a link of 1 Mbit/s carries within the time limit.
const PAGE_BYTES: usize = 256 << 10;

/// The number of members that one round asks, besides those that are known to have news.
const PARTNERS: usize = 3;

impl Fleet {
    pub(super) fn answer_members(self: &Arc<Self>) {
        NEWER.answer(&self.jobs, self, |this, member, versions| async move {
            this.load().await?;
            let is_behind = this.table()?.compare(&versions, this.runtime.clock.unix_ms());
            if is_behind {
                this.ahead.lock().insert(member);
                this.has_changed.notify_one();
            }
            Ok(this.table()?.newer_than(versions, PAGE_BYTES))
        });
    }

    pub(super) async fn exchange_with_some(&self) -> Result<(), Error> {
        let ahead = std::mem::take(&mut *self.ahead.lock());
        if ahead.is_empty() && !self.table()?.has_entries() {
            return Ok(());
        }
        let workers = self.jobs.workers();
        let mut others =
            Vec::from_iter(workers.others.iter().filter(|other| other.is_reachable && other.shares_state));
        others.sort_by_cached_key(|other| (!ahead.contains(&other.id), hex_id(&*self.runtime.entropy, 4)));
        others.truncate(ahead.len() + PARTNERS);
        // In turn, so that a report arrives once.
        for other in others {
            self.exchange_with(other).await?;
        }
        Ok(())
    }

    pub(super) async fn exchange_with_all(&self) -> Result<(), Error> {
        let others = self.jobs.workers().others;
        join_all(others.iter().map(|other| self.exchange_with(other))).await.into_iter().collect()
    }

    /// The silence of a member is no failure: what it has passed on before still holds.
    async fn exchange_with(&self, member: &Worker) -> Result<(), Error> {
        loop {
            let versions = self.table()?.versions();
            let Ok(newer) = NEWER.ask(&self.jobs, member, &versions).await else { return Ok(()) };
            let has_more = newer.has_more;
            if self.table()?.merge(newer, self.runtime.clock.unix_ms()) {
                self.has_changed.notify_one();
            } else if self.table()?.versions() == versions {
                // This node has no room for them, or they have expired by its clock.
                return Ok(());
            }
            if !has_more {
                return Ok(());
            }
        }
    }
}
