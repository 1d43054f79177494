//! Tracks the uses of images across all members, for everything that is deleted by its last use.
//!
//! A node records a use before it answers, and announces it so that it outlives the node. Before it deletes by last
//! use, it asks all members, and deletes nothing if one of them does not answer.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use async_trait::async_trait;
use dockless_meta::{Keeper, is_object_tag};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::timeout;
use futures_util::future::join;
use serde::{Deserialize, Serialize};

use super::PAGE;
pub use super::use_log::mark_uses_unknown;
use crate::error::Error;
use crate::inner::Inner;
use crate::registry::Registry;

/// How long a pull waits until its use is recorded and announced. A stalled disk or member must not stop pulls.
const RECORDED_WITHIN: Duration = Duration::from_secs(1);

/// The maximum number of manifests in a report, which keeps it below the 8 MiB of a response between members.
const REPORTED_MAX: usize = 40_000;

/// A member whose clock seems to be behind by more than this has a wrong clock, not a slow connection.
const CLOCK_BEHIND_MAX_MS: u64 = 60_000;

/// What a member knows about the uses in one repository. Times are milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uses {
    /// The clock of the member.
    pub now_ms: u64,
    /// Uses until this time may be missing, so that every manifest counts as used then; 0 if none are.
    pub unknown_until_ms: u64,
    /// Manifests with their last use.
    pub manifests: Vec<(Digest, u64)>,
}

/// The other members of a swarm or a cluster.
#[async_trait]
pub trait UsePeers: Send + Sync {
    /// Tells other members about uses, as far as they can be reached.
    async fn announce(&self, repository: &RepositoryName, uses: &Uses);

    /// Asks every member for its [`Registry::uses`] and passes the responses to [`Registry::merge_uses`].
    ///
    /// # Errors
    /// The name of a member that is unreachable or too old to answer.
    async fn gather(&self, repository: &RepositoryName) -> Result<(), String>;
}

/// The members with which uses are exchanged.
#[derive(Default)]
pub(crate) struct UseExchange {
    /// Weak, because they own the registry.
    peers: OnceLock<Vec<Weak<dyn UsePeers>>>,
    /// Why the latest collection kept content that may have expired.
    paused: Mutex<Option<String>>,
}

impl UseExchange {
    fn peers(&self) -> Vec<Arc<dyn UsePeers>> {
        self.peers.get().into_iter().flatten().filter_map(Weak::upgrade).collect()
    }
}

/// What one collection has asked the other members.
#[derive(Default)]
pub(super) struct Inquiry {
    gathered: HashSet<RepositoryName>,
    /// After the first failure nobody is asked, or each repository would wait for the same timeout.
    pub(super) problem: Option<String>,
}

impl Inquiry {
    /// Gathers the uses in a repository; returns whether those of all members are known now.
    pub(super) async fn gather(&mut self, inner: &Inner, repository: &RepositoryName) -> bool {
        if self.problem.is_none() && self.gathered.insert(repository.clone()) {
            for peers in inner.use_exchange.peers() {
                if let Err(member) = peers.gather(repository).await {
                    self.problem = Some(format!(
                        "nothing is deleted by its last use while {member} is unreachable or runs an older release: \
                         start, upgrade or remove it"
                    ));
                }
            }
        }
        self.problem.is_none()
    }

    /// Keeps the outcome for [`Registry::retention_problem`].
    pub(super) fn report(self, inner: &Inner) {
        let mut paused = inner.use_exchange.paused.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(problem) = self.problem.as_ref().filter(|_| *paused != self.problem) {
            tracing::warn!("{problem}");
        }
        *paused = self.problem;
    }
}

impl Registry {
    /// Connects the other members. Only the first call has an effect.
    pub fn share_uses_with(&self, peers: &[Arc<dyn UsePeers>]) {
        self.inner.use_exchange.peers.get_or_init(|| peers.iter().map(Arc::downgrade).collect());
    }

    /// Why the latest collection kept content that may have expired.
    pub fn retention_problem(&self) -> Option<String> {
        self.inner.use_exchange.paused.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The uses in a repository that this node knows.
    pub async fn uses(&self, repository: &RepositoryName) -> Result<Uses, Error> {
        self.inner.synchronize_uses().await?;
        let (inner, repository) = (self.inner.clone(), repository.clone());
        self.inner.runtime.blocking("list uses", move || inner.list_uses(&repository)).await?
    }

    /// Records the uses that another member knows.
    pub async fn merge_uses(&self, repository: &RepositoryName, mut uses: Uses) -> Result<(), Error> {
        let now_ms = self.inner.runtime.clock.unix_ms();
        let behind_ms = now_ms.saturating_sub(uses.now_ms);
        let behind_ms = if behind_ms > CLOCK_BEHIND_MAX_MS { behind_ms } else { 0 };
        for (_, at_ms) in &mut uses.manifests {
            *at_ms = at_ms.saturating_add(behind_ms).min(now_ms);
        }
        uses.unknown_until_ms = uses.unknown_until_ms.min(now_ms);
        self.inner.use_log.merge(repository, uses);
        self.inner.synchronize_uses().await
    }

    /// Lets all images count as used now, because a member was removed without passing on what it knew.
    pub async fn note_lost_uses(&self) -> Result<(), Error> {
        self.inner.use_log.mark_unknown(self.inner.runtime.clock.unix_ms());
        self.inner.synchronize_uses().await
    }

    /// Records that a client used a manifest. Waits only if the use decides how long the image stays.
    pub(crate) async fn note_use(&self, repository: &RepositoryName, reference: &Reference, digest: &Digest) {
        if !self.serves_clients {
            return;
        }
        self.inner.recent_pulls.note(repository, digest);
        let now_ms = self.inner.runtime.clock.unix_ms();
        let is_object = matches!(reference, Reference::Tag(tag) if is_object_tag(tag));
        if is_object || !self.inner.use_log.note(repository, digest, now_ms) {
            return;
        }
        let inner = self.inner.clone();
        if !self.expires_by_use(repository, digest).unwrap_or(true) {
            // It fails only while the node stops.
            self.inner.runtime.spawn("record a use", async move { drop(inner.synchronize_uses().await) });
            return;
        }
        let uses = Uses { now_ms, unknown_until_ms: 0, manifests: vec![(digest.clone(), now_ms)] };
        let repository = repository.clone();
        let recording = self.inner.to_its_end("record a use", async move {
            let announcing = async {
                for peers in inner.use_exchange.peers() {
                    peers.announce(&repository, &uses).await;
                }
            };
            join(inner.synchronize_uses(), announcing).await.0
        });
        // The task continues after the timeout. Boxed, so that this rare path does not enlarge every pull's future.
        let _ = timeout(&*self.inner.runtime.clock, RECORDED_WITHIN, Box::pin(recording)).await;
    }

    fn expires_by_use(&self, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
        if self.retention(repository).is_some_and(|rule| rule.keep.pulled_within.is_some()) {
            return Ok(true);
        }
        let view = self.inner.view()?;
        Ok(!self.is_mirrored(repository)
            && view.manifest_head(repository, digest)?.is_some()
            && !matches!(view.keeper(repository, digest)?, Some(Keeper::Tag { .. })))
    }
}

impl Inner {
    /// Loads the use log if necessary, and writes its new entries. Concurrent calls share a sync. If the disk is full,
    /// the entries stay in memory, so that garbage collection can still make room.
    pub(super) async fn synchronize_uses(self: &Arc<Self>) -> Result<(), Error> {
        let this = self.clone();
        self.to_its_end("write uses", async move {
            let _writing = this.use_log.writing.lock().await;
            if this.use_log.is_synchronized() {
                return Ok(());
            }
            let compacts = this.use_log.needs_compaction() && this.note_pulls().await.is_ok();
            let inner = this.clone();
            let write = move || {
                if compacts {
                    inner.use_log.compact(&inner.view()?)?;
                }
                if let Err(error) =
                    inner.use_log.synchronize(&*inner.runtime.disk, inner.runtime.clock.unix_ms())
                {
                    tracing::warn!(%error, "the latest pulls cannot be written to the disk");
                }
                Ok(())
            };
            this.runtime.blocking("write uses", write).await?
        })
        .await
    }

    fn list_uses(&self, repository: &RepositoryName) -> Result<Uses, Error> {
        // In this order, because compaction moves entries from the log to the ledger.
        let (mut unknown_until_ms, mut used_ms) = self.use_log.entries(repository);
        let (view, mut after) = (self.view()?, None);
        loop {
            let page = view.manifests(repository, after.as_ref(), PAGE)?;
            let Some(last) = page.last() else { break };
            after = Some(last.clone());
            for digest in page {
                if let Some(pulled_ms) = view.pulled(repository, &digest)? {
                    let at_ms = used_ms.entry(digest).or_default();
                    *at_ms = pulled_ms.max(*at_ms);
                }
            }
        }
        let mut manifests: Vec<_> = used_ms.into_iter().collect();
        manifests.sort_unstable_by_key(|(_, at_ms)| Reverse(*at_ms));
        if let Some((_, omitted_ms)) = manifests.get(REPORTED_MAX) {
            unknown_until_ms = unknown_until_ms.max(*omitted_ms);
        }
        manifests.truncate(REPORTED_MAX);
        Ok(Uses { now_ms: self.runtime.clock.unix_ms(), unknown_until_ms, manifests })
    }
}
