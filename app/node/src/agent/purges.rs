//! An agent or guest asks its servers which of its copies were purged, and deletes those.
//!
//! A round is one request. It names only the copies that are new, or that the servers have left undecided. After a
//! start, and when the servers' list of purges has a new version, all copies are named. Each request reports
//! the last complete round, by which a purge learns that this cache has done its part.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_agent::{Agent, Chunks};
use dockless_oci::RepositoryName;
use dockless_registry::gc::copies::CachedCopy;
use dockless_registry::{
    CacheReport, CachedContent, CompleteRound, Error, PurgeNotice, PurgeQuery, Registry,
};
use dockless_rest::agents::{PURGE_QUERY_BYTES_MAX, PURGE_QUERY_DIGESTS_MAX, PURGES_PATH};
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{Clock, Runtime, Worker};
use dockless_upstream::CLUSTER;
use futures_util::StreamExt as _;
use http::{HeaderValue, Method, Request, StatusCode, Uri, header};

/// The time between two rounds. A purge takes effect within a minute even if one of them fails.
const ASK_EVERY: Duration = Duration::from_secs(20);

/// The same while a purge waits for the caches.
const AWAITED_ASK_EVERY: Duration = Duration::from_secs(2);

/// The purpose under which the ledger of a guest has its id.
const GUEST_ID: &str = "purge-reports";

/// Follows the purges of the registry behind an agent or guest.
pub(super) struct PurgeFollower {
    agent: Arc<Agent>,
    registry: Registry,
    /// The `Authorization` of an agent. A guest has none.
    login: Option<HeaderValue>,
    /// The version of the servers' last answer; empty if they know of no purge.
    version: String,
    /// The copies that no purge of this version concerns.
    cleared: BTreeSet<CachedCopy>,
    /// The version of the last complete round, and when it began on the monotonic clock.
    complete: Option<(String, Duration)>,
    is_awaited: bool,
    host_name: String,
    /// What a guest reports as its id. An agent has a key that lasts.
    guest_id: Option<String>,
}

impl PurgeFollower {
    pub(super) fn new(agent: Arc<Agent>, registry: Registry, login: Option<HeaderValue>) -> Self {
        Self {
            agent,
            registry,
            login,
            version: String::new(),
            cleared: BTreeSet::new(),
            complete: None,
            is_awaited: false,
            host_name: dockless_config::host_name(),
            guest_id: None,
        }
    }

    pub(super) async fn run(mut self, runtime: Runtime) {
        if self.agent.registries().is_guest() {
            self.guest_id = Some(self.lasting_id(&runtime).await);
        }
        let mut worker = Worker::every(&runtime, "deleting the copies of purged images", ASK_EVERY);
        while worker.next_round().await {
            let version = self.version.clone();
            let mut result = Box::pin(self.check_copies(&*runtime.clock)).await;
            if result.is_ok() && self.version != version {
                result = Box::pin(self.check_copies(&*runtime.clock)).await;
            }
            let is_awaited = std::mem::take(&mut self.is_awaited);
            worker.set_period(if is_awaited { AWAITED_ASK_EVERY } else { ASK_EVERY });
            worker.record(&result);
        }
    }

    /// A guest has a new key at each start. Under that, a purge would go on waiting for the guest as it was before.
    async fn lasting_id(&self, runtime: &Runtime) -> String {
        let keys = self.registry.shared_keys();
        if let Some(id) = keys.list(GUEST_ID).ok().and_then(|ids| ids.into_iter().next()) {
            return id;
        }
        let id = hex_id(&*runtime.entropy, 16);
        if let Err(error) = keys.add(GUEST_ID, &id).await {
            tracing::debug!(%error, "storing the id of this guest failed; it gets another one at its next start");
        }
        id
    }

    /// Asks about the copies that are not cleared, and deletes the purged ones.
    async fn check_copies(&mut self, clock: &dyn Clock) -> Result<(), Error> {
        let began = clock.monotonic();
        let mut is_complete = true;
        let mut copies = BTreeSet::new();
        if !self.version.is_empty() {
            copies = self.registry.cached_copies(&format!("{CLUSTER}/")).await?;
        }
        self.cleared.retain(|copy| copies.contains(copy));
        let open = Vec::from_iter(copies.difference(&self.cleared).cloned());
        let mut pages = Vec::from_iter(open.chunks(PURGE_QUERY_DIGESTS_MAX));
        if pages.is_empty() {
            pages.push(&[]);
        }
        for page in pages {
            let Some(notice) = self.ask(page, self.report(clock)?).await else { return Ok(()) };
            self.is_awaited = notice.is_awaited;
            is_complete &= notice.is_complete && notice.version == self.version;
            if notice.version != self.version {
                self.version = notice.version;
                self.cleared.clear();
            }
            let mut purged = Vec::new();
            for copy in page {
                let (name, digest) = copy;
                if notice.purged.contains(&(name.as_ref().and_then(name_at_servers), digest.clone())) {
                    purged.push(copy.clone());
                } else if !notice.undecided.contains(digest) {
                    self.cleared.insert(copy.clone());
                }
            }
            if !purged.is_empty() {
                // In an outage, a cache that has missed the purge could send the content back.
                self.agent.refuse_purged(&purged).await;
                self.registry.delete_copies(&purged).await?;
            }
        }
        if is_complete {
            self.complete = Some((self.version.clone(), began));
        }
        Ok(())
    }

    fn report(&self, clock: &dyn Clock) -> Result<CacheReport, Error> {
        let round = self.complete.clone().map(|(version, began)| {
            let age = clock.monotonic().saturating_sub(began);
            CompleteRound { version, age_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX) }
        });
        let key = self.registry.stored().view()?.member()?.map(|member| member.node.to_string());
        let id = self.guest_id.clone().or(key);
        Ok(CacheReport { id, name: self.host_name.clone(), round })
    }

    /// `None` without an answer. Servers of 0.4.0 give none, and an outage is listed as a problem already.
    async fn ask(&self, copies: &[CachedCopy], report: CacheReport) -> Option<PurgeNotice> {
        let mut query = Vec::new();
        for group in copies.chunk_by(|one, other| one.0 == other.0) {
            let name = group[0].0.as_ref();
            query.push(CachedContent {
                repository: name.and_then(name_at_servers),
                receipt: name.and_then(|name| self.agent.receipt(name)),
                digests: group.iter().map(|(_, digest)| digest.clone()).collect(),
            });
        }
        let mut request =
            Request::new(Bytes::from(serde_json::to_vec(&PurgeQuery { cached: query, report }).ok()?));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from_static(PURGES_PATH);
        request.headers_mut().extend(self.login.clone().map(|login| (header::AUTHORIZATION, login)));
        let answer = self.agent.registries().send_briefly(request, true).await.ok()?;
        let status = answer.status();
        let body = read(answer.into_body()).await?;
        if status != StatusCode::OK {
            tracing::debug!(%status, "the servers do not say what was purged; the cache keeps its copies");
            return None;
        }
        serde_json::from_slice(&body).ok()
    }
}

fn name_at_servers(copy: &RepositoryName) -> Option<RepositoryName> {
    RepositoryName::parse(copy.as_str().strip_prefix(CLUSTER)?.strip_prefix('/')?).ok()
}

/// A notice repeats parts of the query, and so has the same limit.
async fn read(mut chunks: Chunks) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    while let Some(bytes) = chunks.next().await {
        body.extend_from_slice(&bytes.ok()?);
        if body.len() > PURGE_QUERY_BYTES_MAX {
            return None;
        }
    }
    Some(body)
}
