//! Asks the servers who may pull what is cached, so that `outage.rs` has their latest word.
//!
//! A round names the vouchers of all known logins, all cached repositories, and the manifests that were checked longest
//! ago. It renews the consents that still hold, ends the others, and marks deleted and untrusted images as refused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::{Error, Registry};
use dockless_rest::agents::{
    CONSENT_MANIFESTS_MAX, CONSENT_REPOSITORIES_MAX, CONSENTS_PATH, Consent, ConsentAnswer, ConsentQuery,
    LoginVerdict, RepositoryVerdict,
};
use dockless_runtime::{BoxFuture, Worker};
use http::{HeaderValue, Method, Request, StatusCode, Uri, header};

use crate::memory::RENEWED_AFTER_MS;
use crate::{Agent, copies, forward};

/// The time between two rounds. A revocation takes effect within a minute even if one of them fails.
const ASK_EVERY: Duration = Duration::from_secs(20);

/// The time until the next round after no server has answered.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// How soon a new login or manifest begins a round.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The number of repositories that are followed, and that of manifests in each.
const LISTED_MAX: usize = 20_000;

/// The manifests of each cached repository.
type Inventory = Vec<(RepositoryName, Vec<Digest>)>;

/// A manifest in a cached repository.
type Entry = (RepositoryName, Digest);

struct Follower {
    agent: Arc<Agent>,
    registry: Registry,
    /// The `Authorization` of an agent. A guest has none.
    login: Option<HeaderValue>,
    inventory: Inventory,
    /// The index of the ledger at which `inventory` was read.
    read_at: Option<u64>,
    /// When each manifest of `inventory` was last asked about.
    checked: BTreeMap<Entry, Option<Duration>>,
    /// The logins of the last round.
    logins: BTreeSet<String>,
}

impl Agent {
    /// Follows the permissions at the servers until the node stops. `login` is the `Authorization` of an agent there.
    pub fn follow_consents(
        self: Arc<Self>,
        registry: Registry,
        login: Option<HeaderValue>,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let clock = self.runtime.clock.clone();
            let mut worker =
                Worker::every(&self.runtime, "following the permissions at the servers", LOOK_EVERY);
            let mut follower = Follower {
                agent: self,
                registry,
                login,
                inventory: Vec::new(),
                read_at: None,
                checked: BTreeMap::new(),
                logins: BTreeSet::new(),
            };
            let (mut due, mut was_answered) = (Duration::ZERO, true);
            while worker.next_round().await {
                let listed = follower.read_inventory().await;
                worker.record(&listed);
                if clock.monotonic() >= due || (was_answered && follower.has_news()) {
                    // Servers of 0.4.0 give no answer, and an outage is listed as a problem already.
                    let asked = Box::pin(follower.ask()).await;
                    was_answered = asked.is_ok();
                    due = clock.monotonic() + asked.err().unwrap_or(ASK_EVERY);
                }
            }
        })
    }
}

impl Follower {
    async fn read_inventory(&mut self) -> Result<(), Error> {
        let view = self.registry.stored().view()?;
        let index = Some(view.index());
        if self.read_at == index {
            return Ok(());
        }
        let read = move || -> Result<Inventory, Error> {
            let mut inventory = Vec::new();
            let names = view.repositories(Some(copies::CLUSTER_PREFIX), LISTED_MAX)?;
            for copy in names.into_iter().filter(copies::is_of_cluster) {
                let manifests = view.manifests(&copy, None, LISTED_MAX)?;
                inventory.push((copy, manifests));
            }
            Ok(inventory)
        };
        self.inventory = self.agent.runtime.blocking("list cached manifests", read).await??;
        self.read_at = index;
        let earlier = std::mem::take(&mut self.checked);
        for (copy, manifests) in &self.inventory {
            for digest in manifests {
                let entry = (copy.clone(), digest.clone());
                let checked_at = earlier.get(&entry).copied().flatten();
                self.checked.insert(entry, checked_at);
            }
        }
        Ok(())
    }

    fn has_news(&self) -> bool {
        self.checked.values().any(Option::is_none)
            || self.agent.memory.vouchers().iter().any(|(login, _)| !self.logins.contains(login))
    }

    /// The manifests of the next round. Those that no login gets yet come first.
    fn due_manifests(&self) -> BTreeSet<Entry> {
        let memory = &self.agent.memory;
        let mut all = Vec::from_iter(&self.checked);
        all.sort_by_cached_key(|((copy, digest), at)| (**at, memory.cached_ms(copy, digest).is_some()));
        all.into_iter().take(CONSENT_MANIFESTS_MAX).map(|(entry, _)| entry.clone()).collect()
    }

    /// One round. The error is the time until the next one.
    async fn ask(&mut self) -> Result<(), Duration> {
        let (agent, memory) = (&*self.agent, &self.agent.memory);
        let (logins, vouchers): (Vec<String>, Vec<String>) = memory.vouchers().into_iter().unzip();
        let due = self.due_manifests();
        // A refusal that arrives during the round is newer than its answer.
        let refused: BTreeSet<Entry> =
            due.iter().filter(|(copy, digest)| memory.was_refused(copy, digest)).cloned().collect();
        let mut pages = Vec::from_iter(self.inventory.chunks(CONSENT_REPOSITORIES_MAX));
        if pages.is_empty() {
            pages.push(&[]);
        }
        for page in pages {
            let mut query = ConsentQuery { vouchers: vouchers.clone(), repositories: Vec::new() };
            for (copy, _) in page {
                let name = copy.as_str().strip_prefix(copies::CLUSTER_PREFIX).unwrap_or_default();
                let name = RepositoryName::parse(name).map_err(|_| ASK_EVERY)?;
                let manifests = due.iter().filter(|(of, _)| of == copy).map(|(_, digest)| digest.clone());
                query.repositories.push((name, manifests.collect()));
            }
            let at_ms = agent.runtime.clock.unix_ms();
            let answer = self.send(&query).await?;
            memory.note_has_logins(answer.has_logins);
            let mut valid = Vec::new();
            for (position, (login, verdict)) in logins.iter().zip(answer.logins).enumerate() {
                match verdict {
                    LoginVerdict::Valid { expires_ms } => {
                        memory.confirm_login(login, at_ms, expires_ms);
                        valid.push((position, login.as_str()));
                    }
                    LoginVerdict::Refused => {
                        memory.refuse_login(login, true);
                    }
                    LoginVerdict::Unknown => {}
                }
            }
            for ((copy, manifests), verdict) in page.iter().zip(&answer.repositories) {
                for digest in &verdict.served {
                    if refused.contains(&(copy.clone(), digest.clone())) {
                        memory.forget_refused(copy, digest);
                    }
                }
                self.note_content(copy, verdict, at_ms);
                let newest_ms = manifests.iter().filter_map(|digest| memory.cached_ms(copy, digest)).max();
                self.note_readers(copy, verdict, &valid, newest_ms.unwrap_or(0), at_ms);
            }
            memory.forget_unfollowed_logins();
            memory.save().await;
        }
        let now = agent.runtime.clock.monotonic();
        self.checked.extend(due.into_iter().map(|entry| (entry, Some(now))));
        self.logins = logins.into_iter().collect();
        Ok(())
    }

    fn note_content(&self, copy: &RepositoryName, verdict: &RepositoryVerdict, at_ms: u64) {
        let memory = &self.agent.memory;
        if verdict.is_exact || !verdict.is_public {
            self.agent.public.set_private(copy, !verdict.is_public);
        }
        for digest in &verdict.refused {
            memory.add_refused(copy, digest);
        }
        for digest in &verdict.served {
            memory.note_cached(copy, digest, at_ms);
            if verdict.is_public {
                memory.note_public(copy, digest);
            }
        }
    }

    /// `valid` has the logins with their positions in the query. `newest_ms` is when the latest image was cached.
    fn note_readers(
        &self,
        copy: &RepositoryName,
        verdict: &RepositoryVerdict,
        valid: &[(usize, &str)],
        newest_ms: u64,
        at_ms: u64,
    ) {
        let memory = &self.agent.memory;
        for (position, login) in valid {
            let is_refused = verdict.readers.binary_search(position).is_err();
            let earlier = memory.consent(copy, login);
            let is_news = match (earlier, is_refused) {
                // This outvotes another agent that missed the revocation.
                (None, true) => memory.has_room_for_refusals(),
                (Some(earlier), true) => !earlier.is_refused,
                (_, false) if !verdict.is_exact => false,
                (None, false) => true,
                (Some(earlier), false) if earlier.at_ms >= at_ms => false,
                (Some(earlier), false) => {
                    earlier.is_refused
                        || earlier.at_ms < newest_ms
                        || at_ms - earlier.at_ms >= RENEWED_AFTER_MS
                }
            };
            if is_news {
                let at_ms = at_ms.max(earlier.map_or(0, |earlier| earlier.at_ms));
                memory.note_consent(copy, login, Consent { at_ms, is_refused, expires_ms: None });
            }
        }
    }

    async fn send(&self, query: &ConsentQuery) -> Result<ConsentAnswer, Duration> {
        let mut request = Request::new(Bytes::from(serde_json::to_vec(query).map_err(|_| ASK_EVERY)?));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from_static(CONSENTS_PATH);
        request.headers_mut().extend(self.login.clone().map(|login| (header::AUTHORIZATION, login)));
        let (head, chunks) =
            self.agent.registries.send_briefly(request, true).await.map_err(|_| RETRY_AFTER)?.into_parts();
        let body = forward::collect(chunks).await.map_err(|_| RETRY_AFTER)?;
        if head.status != StatusCode::OK {
            tracing::debug!(status = %head.status, "the servers do not say who may pull; only pulls renew permissions");
            return Err(if head.status.is_server_error() { RETRY_AFTER } else { ASK_EVERY });
        }
        serde_json::from_slice(&body).map_err(|_| ASK_EVERY)
    }
}
