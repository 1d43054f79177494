//! Finds out whether agents and guests have done their part of a purge. Both are *caches* here.
//!
//! A server cannot call a cache. So with each request for a [notice](super::PurgeNotice), a cache reports its last
//! complete round, and the member keeps that report in memory. A cache has done its part if such a round began after
//! the purge, under a list that has the purge. While a purge waits, the notices tell the caches to ask more often.
//! After a restart, [`cache_rows`](super::cache_rows) says which caches have yet to report.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dockless_contents::jobs::Question;
use dockless_local::Error;
use dockless_local::gc::millis;
use dockless_oci::RepositoryName;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Bin;
use super::cache_rows::{self, CACHES_MAX, Contact, KNOWN_FOR};

/// A cache that is silent for longer is not waited for. It asks every 20 seconds.
const IN_CONTACT_FOR: Duration = Duration::from_secs(25);

/// A cache that is silent for longer may be gone for good.
const EXPECTED_FOR: Duration = Duration::from_secs(600);

/// How long new caches are collected before their rows are written together.
const STORED_AFTER: Duration = Duration::from_millis(200);

/// How long a purge waits for the caches: for a round and its report, and below the timeout of common proxies.
const REPORTED_WITHIN: Duration = Duration::from_secs(35);

const POLL_EVERY: Duration = Duration::from_millis(500);

/// How long after a purge the caches ask more often, because a second purge often follows.
const AWAITED_FOR: Duration = Duration::from_secs(15);

/// The length of the id and the name of a cache.
const TEXT_CHARS_MAX: usize = 128;

const REPORTS: Question<Awaited, Reports> = Question::new("bin/reports", Duration::from_secs(5));

/// What a cache says about itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CacheReport {
    /// It stays the same after a restart. `None` until the cache has one.
    pub id: Option<String>,
    /// Its host name.
    pub name: String,
    /// The last round in which all its copies were decided, and the purged ones deleted.
    pub round: Option<CompleteRound>,
}

/// See [`CacheReport::round`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CompleteRound {
    /// The version of its notices.
    pub version: String,
    /// How long ago it began.
    pub age_ms: u64,
}

/// The caches that have not confirmed a purge, each as `NAME: REASON`.
#[derive(Clone, Debug, Default)]
pub struct UnconfirmedCaches {
    /// Those that are in contact, or were a short while ago.
    pub pending: Vec<String>,
    /// Those that may be gone for good.
    pub absent: Vec<String>,
}

impl UnconfirmedCaches {
    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.absent.is_empty()
    }
}

/// A purge that waits for the caches.
#[derive(Serialize, Deserialize)]
struct Awaited {
    /// The keys of the rows that list what was purged from its repository.
    rows: Vec<String>,
    waited_ms: u64,
}

#[derive(Serialize, Deserialize)]
struct Reports {
    /// The caches by their ids.
    caches: BTreeMap<String, Standing>,
    /// False after a start, until the member's caches have had the time to ask.
    is_complete: bool,
}

#[derive(Serialize, Deserialize)]
struct Standing {
    name: String,
    silent_ms: u64,
    is_done: bool,
}

struct Received {
    report: CacheReport,
    at: Duration,
}

/// What a member knows about its caches. Times are those of the monotonic clock.
pub(super) struct KnownCaches {
    started: Duration,
    reports: Mutex<BTreeMap<String, Received>>,
    /// When the latest purge began to wait, and when a purge last asked.
    awaited: Mutex<Option<(Duration, Duration)>>,
    /// Whether a task is about to write their rows.
    is_storing: AtomicBool,
}

impl KnownCaches {
    pub(super) fn new(started: Duration) -> Self {
        Self {
            started,
            reports: Mutex::default(),
            awaited: Mutex::default(),
            is_storing: AtomicBool::new(false),
        }
    }

    /// When the latest purge began to wait, if the caches should ask more often.
    pub(super) fn awaited_since(&self, now: Duration) -> Option<Duration> {
        let (since, asked) = (*self.awaited.lock())?;
        (now < asked + AWAITED_FOR).then_some(since)
    }

    /// Returns the id under which the report is kept, if the cache has one.
    fn insert(&self, mut report: CacheReport, now: Duration) -> Option<String> {
        let shortened = |text: &str| String::from_iter(text.chars().take(TEXT_CHARS_MAX));
        report.name = shortened(&report.name);
        report.id = report.id.as_deref().map(shortened);
        if let Some(round) = &mut report.round {
            round.version = shortened(&round.version);
        }
        let id = report.id.clone();
        let without_id = format!("name {}", report.name);
        let mut reports = self.reports.lock();
        reports.remove(&without_id);
        reports.insert(id.clone().unwrap_or(without_id), Received { report, at: now });
        if reports.len() > CACHES_MAX
            && let Some(oldest) = reports.iter().min_by_key(|(_, known)| known.at).map(|(id, _)| id.clone())
        {
            reports.remove(&oldest);
        }
        id
    }

    /// The last contact of each cache that has an id.
    fn contacts(&self, now: Duration, now_ms: u64) -> BTreeMap<String, Contact> {
        let mut contacts = BTreeMap::new();
        for Received { report, at } in self.reports.lock().values() {
            let Some(id) = &report.id else { continue };
            let at_ms = now_ms.saturating_sub(millis(now.saturating_sub(*at)));
            contacts.insert(id.clone(), Contact { name: report.name.clone(), at_ms });
        }
        contacts
    }
}

impl Bin {
    /// Keeps the report of an agent or guest.
    pub fn note_cache(&self, report: CacheReport) {
        let caches = &self.purges.caches;
        let Some(id) = caches.insert(report, self.local.runtime.clock.monotonic()) else { return };
        if cache_rows::is_current(&self.local, &id) || caches.is_storing.swap(true, Ordering::SeqCst) {
            return;
        }
        let bin = self.clone();
        self.local.runtime.spawn("remember the caches", async move {
            let clock = &bin.local.runtime.clock;
            clock.sleep(STORED_AFTER).await;
            bin.purges.caches.is_storing.store(false, Ordering::SeqCst);
            let contacts = bin.purges.caches.contacts(clock.monotonic(), clock.unix_ms());
            if let Err(error) = cache_rows::update(&bin.local, contacts).await {
                tracing::debug!(%error, "remembering the caches failed; their next report tries again");
            }
        });
    }

    /// Waits until the caches that are in contact have deleted what was purged from a repository.
    pub(super) async fn wait_for_caches(
        &self,
        repository: &RepositoryName,
    ) -> Result<UnconfirmedCaches, Error> {
        let clock = &self.local.runtime.clock;
        let began = clock.monotonic();
        let rows = self.rows_of_purges(repository)?;
        if rows.is_empty() {
            return Ok(UnconfirmedCaches::default());
        }
        let mut awaited = Awaited { rows, waited_ms: 0 };
        let mut done = BTreeSet::new();
        loop {
            let waited = clock.monotonic().saturating_sub(began);
            awaited.waited_ms = millis(waited);
            let own = self.own_reports(&awaited).await?;
            let members = self.members.others(repository);
            let answers = REPORTS.ask_all(&self.members.jobs, &members, &awaited).await;

            let mut unconfirmed = UnconfirmedCaches::default();
            for (name, why) in &answers.unanswered {
                unconfirmed.pending.push(format!("those of the member {name}: {why}"));
            }
            let mut caches = BTreeMap::<String, Standing>::new();
            for reports in answers.answered.into_iter().map(|(_, reports)| reports).chain([own]) {
                if !reports.is_complete {
                    unconfirmed.pending.push("those of a member: it has just started".to_owned());
                }
                // A cache may have changed its server.
                for (id, standing) in reports.caches {
                    if standing.is_done {
                        done.insert(id);
                    } else if caches.get(&id).is_none_or(|known| standing.silent_ms < known.silent_ms) {
                        caches.insert(id, standing);
                    }
                }
            }
            caches.retain(|id, _| !done.contains(id));

            let mut may_follow = !unconfirmed.pending.is_empty();
            for Standing { name, silent_ms, .. } in caches.into_values() {
                let silent = Duration::from_millis(silent_ms);
                if silent < IN_CONTACT_FOR {
                    may_follow = true;
                    unconfirmed.pending.push(format!("{name}: it has not finished"));
                } else if silent < EXPECTED_FOR {
                    unconfirmed.pending.push(format!("{name}: silent for {} seconds", silent.as_secs()));
                } else {
                    unconfirmed.absent.push(format!("{name}: silent for {} minutes", silent.as_secs() / 60));
                }
            }
            if !may_follow || waited >= REPORTED_WITHIN {
                return Ok(unconfirmed);
            }
            clock.sleep(POLL_EVERY).await;
        }
    }

    async fn own_reports(&self, Awaited { rows, waited_ms }: &Awaited) -> Result<Reports, Error> {
        let known = &self.purges.caches;
        let now = self.local.runtime.clock.monotonic();
        let began = now.saturating_sub(Duration::from_millis(*waited_ms));
        let since = known.awaited_since(now).map_or(began, |since| since.max(began));
        *known.awaited.lock() = Some((since, now));
        let stored = cache_rows::read(&self.local)?;
        let is_complete = now >= known.started + IN_CONTACT_FOR || stored.is_empty();
        let mut caches = BTreeMap::new();
        let now_ms = self.local.runtime.clock.unix_ms();
        for (id, Contact { name, at_ms }) in stored {
            let silent_ms = now_ms.saturating_sub(at_ms);
            if silent_ms < millis(KNOWN_FOR) {
                caches.insert(id, Standing { name, silent_ms, is_done: false });
            }
        }
        if known.reports.lock().is_empty() {
            return Ok(Reports { caches, is_complete });
        }

        let list = self.purge_list().await?;
        let has_purge = rows.iter().all(|key| list.rows.contains(key));
        let mut reports = known.reports.lock();
        reports.retain(|_, received| now < received.at + KNOWN_FOR);
        for (id, Received { report, at }) in reports.iter() {
            let silent_ms = millis(now.saturating_sub(*at));
            let is_after_purge = |round: &CompleteRound| {
                round.version == list.version && round.age_ms.saturating_add(silent_ms) < *waited_ms
            };
            let is_done = has_purge && report.round.as_ref().is_some_and(is_after_purge);
            caches.insert(id.clone(), Standing { name: report.name.clone(), silent_ms, is_done });
        }
        Ok(Reports { caches, is_complete })
    }

    /// Starts to answer the questions of other members.
    pub(crate) fn answer_members(self: &Arc<Self>) {
        self.members.answer_members();
        REPORTS.answer(&self.members.jobs, self, |this, _member, awaited| async move {
            Ok(this.own_reports(&awaited).await?)
        });
    }
}
