//! Background jobs that read a member's list of names (tags and digests) if it is too long for one lookup.
//!
//! A job merges the list page by page. It has no overall time limit, and gives up when the member stops answering.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::RepositoryName;
use dockless_peers::{ChangesQuery, Peers, Positions};
use dockless_runtime::timeout;
use dockless_transport::Member;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

/// The number of lists that are read at the same time. Further lists wait.
const AT_ONCE: usize = 4;

/// The maximum number of running and waiting lists. Lists beyond this limit are left to a later lookup.
const LISTS_MAX: usize = 1_000;

/// How long a member may take for one page, with retries.
const STALL_MAX: Duration = Duration::from_secs(120);

/// The pause before a page is requested again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// How long a request waits for the lists. The request then fails, and the jobs continue.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Becomes true when a list is complete, and is closed when its job has ended.
type Completion = watch::Receiver<bool>;

/// The outcome of reading the lists that a lookup needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Arrival {
    /// All lists were read after the lookup began.
    Complete,
    /// A job was already reading one list before the lookup, so that list may lack the latest changes.
    Earlier,
    /// One list is still being read, or has failed.
    Unfinished,
}

/// The running jobs, by repository and member.
pub(super) struct LongLists {
    peers: Arc<Peers>,
    /// The position in each member's log of changes up to which this node has merged them.
    merged: Arc<Positions>,
    running: Mutex<HashMap<(RepositoryName, NodeId), Completion>>,
    permits: Semaphore,
}

impl LongLists {
    pub(super) fn new(peers: Arc<Peers>, merged: Arc<Positions>) -> Arc<Self> {
        Arc::new(Self { peers, merged, running: Mutex::default(), permits: Semaphore::new(AT_ONCE) })
    }

    /// Begins to read the lists of members, except those that are already being read. With `is_full`, also reads the
    /// names that were merged before.
    ///
    /// Returns the `Arrival` that applies once the lists are complete, and a `Completion` for each.
    pub(super) fn start(
        self: &Arc<Self>,
        repository: &RepositoryName,
        members: Vec<Member>,
        is_full: bool,
    ) -> (Arrival, Vec<Completion>) {
        let mut arrival = Arrival::Complete;
        let mut lists = Vec::new();
        let mut running = self.running.lock();
        // Forget the jobs that have ended, whose channels are closed.
        running.retain(|_, list| list.has_changed().is_ok());
        for member in members {
            let key = (repository.clone(), member.node);
            if let Some(list) = running.get(&key) {
                arrival = Arrival::Earlier;
                lists.push(list.clone());
            } else if running.len() < LISTS_MAX {
                let list = self.begin(repository.clone(), member, is_full);
                running.insert(key, list.clone());
                lists.push(list);
            } else {
                return (Arrival::Unfinished, Vec::new());
            }
        }
        (arrival, lists)
    }

    /// Like [`LongLists::start`], but also waits up to `WAIT_MAX` for the lists.
    pub(super) async fn read(
        self: &Arc<Self>,
        repository: &RepositoryName,
        members: Vec<Member>,
        is_full: bool,
    ) -> Arrival {
        let (arrival, mut lists) = self.start(repository, members, is_full);
        let all = async {
            for list in &mut lists {
                if list.wait_for(|is_complete| *is_complete).await.is_err() {
                    return Arrival::Unfinished;
                }
            }
            arrival
        };
        timeout(&*self.peers.runtime.clock, WAIT_MAX, all).await.unwrap_or(Arrival::Unfinished)
    }

    fn begin(self: &Arc<Self>, repository: RepositoryName, member: Member, is_full: bool) -> Completion {
        let this = self.clone();
        let (completed, completion) = watch::channel(false);
        self.peers.spawn("long list of names", async move {
            // `acquire` cannot fail: the semaphore is never closed.
            let _permit = this.permits.acquire().await;
            match this.merge_all(&repository, &member, is_full).await {
                Ok(()) => completed.send_modify(|is_complete| *is_complete = true),
                Err(error) => {
                    tracing::warn!(%repository, member = member.name, %error, "reading the tags of a member failed; the next request for them tries again");
                }
            }
        });
        completion
    }

    async fn merge_all(
        &self,
        repository: &RepositoryName,
        member: &Member,
        is_full: bool,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let peers = &self.peers;
        let clock = &self.peers.runtime.clock;
        let job = peers.runtime.job("tags of another member");
        job.begin_step("names received", None);
        let merged = self.merged.find(member, repository);
        let since = if is_full { None } else { merged };
        let query = ChangesQuery { since, ..ChangesQuery::default() };
        let mut after = None::<String>;
        let mut position = None;
        let mut has_merged_all = true;
        loop {
            let page = match peers
                .page_of_changes(member, repository, query, after.as_deref(), STALL_MAX)
                .await
            {
                Ok(page) => page,
                Err(_) if job.progress().idle < STALL_MAX && peers.member(&member.node).is_reachable() => {
                    clock.sleep(RETRY_AFTER).await;
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            if after.is_none() {
                // Keep the position of the first page, so that changes made during the job are requested again later.
                position = page.position;
            }
            let count = page.changes.len();
            has_merged_all &= peers.merge(repository, page.changes).await?;
            job.advance(count);
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        if let Some(position) = position
            && has_merged_all
        {
            self.merged.reached(member, repository, position);
        }
        Ok(())
    }
}
