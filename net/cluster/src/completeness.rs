//! The check before a member is removed: a quorum of the remaining members must hold every blob. The check has no
//! overall time limit, but fails when a member stalls or stops reporting.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use dockless_runtime::{BoxFuture, Job, timeout};
use dockless_transport::PeerStream;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};

use crate::backlog::has_no_blobs;
use crate::copies::{BlobCopies, linked_since};
use crate::entry::{Members, Node};
use crate::member_error::MemberError;
use crate::message::{self, Answer, REPORT_EVERY, Request};

/// The name of the jobs that check the blobs before a removal, or wait for such a check.
pub const REMOVAL_JOB: &str = "check before the removal of a member";

/// How long a member may send neither a report nor its answer.
const SILENCE_MAX: Duration = Duration::from_secs(52);

/// How long a check may go without finding or copying a blob. A request to object storage is retried for a minute, and
/// may then get no response for two more minutes.
const STALL_MAX: Duration = Duration::from_secs(300);

/// A check that takes longer than this is slow. Its result is remembered, so that the next check covers only the blobs
/// that were pushed in the meantime.
pub(crate) const SLOW: Duration = Duration::from_secs(15);

/// How long the result of a slow check is remembered.
const SLOW_CHECK_VALID: Duration = Duration::from_secs(600);

impl BlobCopies {
    /// Refuses unless a quorum of `members` confirms that it holds every blob.
    pub(crate) async fn check_complete(&self, members: &Members) -> Result<(), MemberError> {
        let applied = self.member.applied();
        let mut asking = FuturesUnordered::new();
        for (id, node) in &members.nodes {
            asking.push(async move { (*id, node, self.confirm_complete(*id, node, applied).await) }.boxed());
        }
        let mut complete = BTreeSet::new();
        while let Some((id, node, confirmed)) = asking.next().await {
            match confirmed {
                Ok(()) => drop(complete.insert(id)),
                Err(why) => {
                    tracing::warn!(node = node.name, %why, "a member does not confirm that it has all blobs")
                }
            }
            if members.is_quorum(&complete) {
                return Ok(());
            }
        }
        Err(MemberError::TooFewReplicas(complete.len()))
    }

    /// Fails unless a member confirms that it holds every blob of the raft log entries up to `applied`.
    async fn confirm_complete(&self, id: u64, node: &Node, applied: u64) -> Result<(), MemberError> {
        if id == self.member.id {
            return self.hold_all().await;
        }
        self.execute_with_reports(node, &Request::HoldAll { applied, reports: true }).await
    }

    /// Sends a request, and waits for as long as the node reports that its check goes on.
    pub(crate) async fn execute_with_reports(
        &self,
        node: &Node,
        request: &Request,
    ) -> Result<(), MemberError> {
        let job = self.member.runtime.job(REMOVAL_JOB);
        job.begin_step("blobs checked", None);
        let timed_out =
            |_| io::Error::new(io::ErrorKind::TimedOut, format!("no report within {SILENCE_MAX:?}"));
        let answer = async {
            let clock = &*self.member.runtime.clock;
            let mut stream = self.member.peers.connect(node).await?;
            timeout(clock, SILENCE_MAX, message::send(&mut stream, request, &[]))
                .await
                .map_err(timed_out)??;
            loop {
                let (answer, _) =
                    timeout(clock, SILENCE_MAX, message::receive(&mut stream)).await.map_err(timed_out)??;
                match answer {
                    Answer::Checking(done) => job.advance(done.saturating_sub(job.progress().done) as usize),
                    answer => return Ok::<_, io::Error>(answer),
                }
            }
        };
        match answer.await {
            Ok(Answer::Done) => Ok(()),
            Ok(other) => Err(MemberError::unexpected(other)),
            Err(source) => Err(MemberError::NoResponse { addresses: node.addresses.clone(), source }),
        }
    }

    /// Runs the work of a request, and meanwhile reports the progress of the check to its sender.
    pub(crate) async fn reporting<T>(&self, stream: &mut PeerStream, mut work: BoxFuture<'_, T>) -> T {
        loop {
            if let Ok(done) = timeout(&*self.member.runtime.clock, REPORT_EVERY, &mut work).await {
                return done;
            }
            let jobs = self.member.runtime.jobs.list();
            // If several checks are running, report the one with the least progress.
            let done = jobs.iter().filter(|job| job.name == REMOVAL_JOB).map(|job| job.done).min();
            // Finish the work even if the sender is gone: its next attempt can use the result.
            if message::send(stream, &Answer::Checking(done.unwrap_or(0)), &[]).await.is_err() {
                return work.await;
            }
        }
    }

    /// Checks that this node has every blob and every chunk of the volumes. Copies the missing files from other
    /// members.
    pub(crate) async fn hold_all(&self) -> Result<(), MemberError> {
        if let Some(engine) = self.member.volumes.engine()
            && self.volume_raft.has_volume_group()
        {
            engine.hold_all().boxed().await?;
        }
        let mut slow_check = self.slow_check.lock().await;
        let clock = &*self.member.runtime.clock;
        let job = self.member.runtime.job(REMOVAL_JOB);
        let began = clock.monotonic();
        // `slow_check` holds the time at which the last slow check ended, and the last log entry that it covered.
        let recent = slow_check.filter(|(at, _)| began.saturating_sub(*at) < SLOW_CHECK_VALID);
        let mut holding = self.hold_blobs(recent.map(|(_, index)| index), &job).boxed();
        let index = loop {
            match timeout(clock, REPORT_EVERY, &mut holding).await {
                Ok(held) => break held?,
                Err(_) if job.progress().idle > STALL_MAX => {
                    return Err(MemberError::NotReady("its check has made no progress for five minutes"));
                }
                Err(_) => {}
            }
        };
        let now = clock.monotonic();
        if now.saturating_sub(began) > SLOW {
            *slow_check = Some((now, index));
        }
        Ok(())
    }

    /// Makes sure that this node has all blobs, and returns the last log entry that the check covers.
    ///
    /// With `checked`, looks only at the blobs that were linked into a repository after that entry, if they are still
    /// known.
    async fn hold_blobs(&self, checked: Option<u64>, job: &Job) -> Result<u64, MemberError> {
        let view = self.member.replica.view();
        let index = view.index();
        if has_no_blobs(&view) {
            return Ok(index);
        }
        let linked = checked.and_then(|checked| linked_since(&view, checked));
        let mut missing = 0;
        job.begin_step("blobs checked", view.totals().ok().map(|totals| totals.blobs));
        drop(view);
        // Count only blobs that a manifest needs: the layers of an unfinished push may have gone with the member that
        // is being removed.
        let count_needed =
            |failed: BTreeSet<_>| failed.iter().filter(|digest| self.is_needed(digest)).count();
        if linked.is_none() {
            // No earlier check can be continued, so go through all blobs.
            let mut after = None;
            loop {
                let page = self.check_page(after.as_ref()).await;
                let page = page.ok_or(MemberError::NotReady("this node cannot list its blobs"))?;
                job.advance(page.checked);
                let failed = self.copy_all(page.missing.into_iter().collect(), Some(job)).await;
                missing += count_needed(failed);
                after = page.last;
                if after.is_none() {
                    break;
                }
            }
        }
        if missing == 0 {
            let wanted = linked.unwrap_or_default().into_iter().chain(self.damaged()).collect();
            missing = count_needed(self.copy_all(wanted, Some(job)).await);
        }
        if missing == 0 { Ok(index) } else { Err(MemberError::BlobsMissing(missing)) }
    }
}
