//! What the servers know of their caches. Each keeps the reports that it has got itself, and asks the others for theirs.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use dockless_config::agent::kept_pattern;
use dockless_registry::access::Caller;
use dockless_registry::jobs::{Question, Rank};
use dockless_registry::{Error, ImagePattern, Registry};
use dockless_rest::caches::{
    Cache, Caches, Inventory, LACKING_NAMED_MAX, LackingTag, PATTERNS_MAX, Report, Subscription,
};
use dockless_runtime::metric::Gauge;
use dockless_runtime::{Runtime, StateFile, Worker};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::inventory::{Inventories, hash};
use crate::Context;

/// The file with the sites, so that a restart does not hide one whose line is down.
const FILE: &str = "sites.json";
const FILE_BYTES_MAX: usize = 32 << 20;

/// The number of caches that a server knows. Sites are the last to give way.
const CACHES_MAX: usize = 2_000;

/// The length of a name, pattern or reason in a report.
const TEXT_CHARS_MAX: usize = 400;

/// How long a silent cache is listed, and how long a silent site.
const CACHE_KNOWN_MS: u64 = 86_400_000;
const SITE_KNOWN_MS: u64 = 30 * 86_400_000;

/// For how long the last report of a site says what it lacks. After that, the server looks for newer tags itself.
const REPORT_HOLDS_MS: u64 = 15_000;

/// How often the file and the metrics are updated.
const UPDATE_EVERY: Duration = Duration::from_secs(30);

/// How soon they follow a change. All sites change at each push.
const UPDATE_AFTER: Duration = Duration::from_secs(2);

const CACHES: Question<(), Vec<Cache>> = Question::new("caches", Duration::from_secs(2));

pub(crate) struct CacheDirectory {
    runtime: Runtime,
    inventories: Inventories,
    /// By their ids.
    caches: Mutex<BTreeMap<String, Cache>>,
    file: StateFile<Vec<Cache>>,
    /// Whether the file has a site.
    has_saved: Mutex<bool>,
    /// A site has become complete or incomplete.
    has_changed: Arc<Notify>,
    incomplete_sites: Gauge,
    longest_silence: Gauge,
}

impl CacheDirectory {
    pub(crate) async fn open(context: &Context<'_>, registry: Registry) -> Arc<Self> {
        let runtime = &context.runtime;
        let file = StateFile::<Vec<Cache>>::json(context.data.join(FILE), FILE_BYTES_MAX);
        // Without the file, each site is listed again with its next report.
        let sites = file.load_async(runtime).await.ok().flatten().unwrap_or_default();
        let this = Arc::new(Self {
            runtime: runtime.clone(),
            inventories: Inventories { runtime: runtime.clone(), registry },
            has_saved: Mutex::new(!sites.is_empty()),
            caches: Mutex::new(sites.into_iter().map(|site| (site.id.clone(), site)).collect()),
            file,
            has_changed: Arc::default(),
            incomplete_sites: Gauge::default(),
            longest_silence: Gauge::default(),
        });
        let help = "Agents and guests that lack a tag of their subscription, as a server that one of them uses sees it";
        context.metrics.register("sites_incomplete", help, this.incomplete_sites.clone());
        let help = "The longest time since the last report of an agent or guest with a subscription";
        context.metrics.register("sites_longest_silence_seconds", help, this.longest_silence.clone());
        CACHES.answer(this.inventories.registry.jobs(), &this, |this, _, ()| async move { Ok(this.own()) });
        Worker::every(runtime, "checking the sites", UPDATE_EVERY)
            .woken_by(this.has_changed.clone())
            .debounced(UPDATE_AFTER)
            .spawn(&this, Self::update);
        this
    }

    /// Notes a report, and lists the subscribed tags that `reader` may pull.
    pub(crate) async fn answer(
        &self,
        report: Report,
        is_guest: bool,
        reader: &Caller,
    ) -> Result<Inventory, Error> {
        let Report { id, name, subscription, revisions } = report;
        let patterns = subscription.as_ref().map(patterns_of).transpose()?;
        self.note(Cache {
            // Cloned disks share the id. Whoever sees the hash cannot report in the name of this cache.
            id: hash(&format!("{id} {name}")),
            name: shortened(&name),
            is_guest,
            contact_ms: Some(self.runtime.clock.unix_ms()),
            subscription: subscription.map(bounded),
        });
        match patterns {
            Some(patterns) => Box::pin(self.inventories.list(&patterns, reader, revisions.as_ref())).await,
            None => Ok(Inventory::default()),
        }
    }

    fn note(&self, cache: Cache) {
        let mut caches = self.caches.lock();
        let is_complete = |cache: &Cache| cache.subscription.as_ref().map(Subscription::is_complete);
        if caches.get(&cache.id).and_then(is_complete) != is_complete(&cache) {
            self.has_changed.notify_one();
        }
        caches.insert(cache.id.clone(), cache);
        if caches.len() > CACHES_MAX {
            let least = caches.values().min_by_key(|cache| (cache.subscription.is_some(), cache.contact_ms));
            if let Some(id) = least.map(|cache| cache.id.clone()) {
                caches.remove(&id);
            }
        }
    }

    /// The caches that have reported to this server.
    fn own(&self) -> Vec<Cache> {
        let now_ms = self.runtime.clock.unix_ms();
        let mut caches = self.caches.lock();
        caches.retain(|_, cache| {
            let known_ms = if cache.subscription.is_some() { SITE_KNOWN_MS } else { CACHE_KNOWN_MS };
            silent_ms(cache, now_ms) < known_ms
        });
        caches.values().cloned().collect()
    }

    /// The caches of all servers, each by its latest report.
    pub(crate) async fn list(&self) -> Caches {
        let jobs = self.inventories.registry.jobs();
        let mut servers = jobs.workers().others;
        servers.retain(|server| server.shares_state && (server.is_reachable || server.rank != Rank::Cache));
        let answers = CACHES.ask_all(jobs, &servers, &()).await;
        let mut reports = self.own();
        reports.extend(answers.answered.into_iter().flat_map(|(_, caches)| caches));
        reports.sort_by_key(|cache| cache.contact_ms);
        let latest = BTreeMap::from_iter(reports.into_iter().map(|cache| (cache.id.clone(), cache)));
        let mut caches = Vec::from_iter(latest.into_values());
        caches.sort_by_cached_key(|cache| (cache.subscription.is_none(), cache.name.clone()));
        let now_ms = self.runtime.clock.unix_ms();
        for cache in &mut caches {
            let is_outdated = silent_ms(cache, now_ms) > REPORT_HOLDS_MS;
            if is_outdated
                && let Some(subscription) = &mut cache.subscription
                && let Err(error) = Box::pin(self.add_newer_tags(subscription)).await
            {
                subscription.problem = Some(format!("newer tags cannot be listed: {error}"));
            }
        }
        Caches { caches, unanswered: answers.unanswered.into_iter().map(|(name, _)| name).collect() }
    }

    /// Adds the tags that a silent site has not heard of.
    async fn add_newer_tags(&self, subscription: &mut Subscription) -> Result<(), Error> {
        let Some(listed_ms) = subscription.listed_ms else { return Ok(()) };
        let patterns = patterns_of(subscription)?;
        for image in self.inventories.tagged_after(&patterns, listed_ms).await? {
            if subscription.lacking_tags.iter().any(|lacking| lacking.image == image) {
                continue;
            }
            subscription.lacking = subscription.lacking.saturating_add(1);
            if subscription.lacking_tags.len() < LACKING_NAMED_MAX {
                subscription.lacking_tags.push(LackingTag { image, problem: None });
            }
        }
        Ok(())
    }

    /// Updates the metrics and the file. A server that no site uses asks no other.
    async fn update(self: Arc<Self>) -> Result<(), Infallible> {
        let mut own_sites = self.own();
        own_sites.retain(|cache| cache.subscription.is_some());
        let has_sites = !own_sites.is_empty();
        let caches = if has_sites { Box::pin(self.list()).await.caches } else { Vec::new() };
        let now_ms = self.runtime.clock.unix_ms();
        let (mut incomplete, mut longest_ms) = (0, 0);
        for cache in &caches {
            let Some(subscription) = &cache.subscription else { continue };
            incomplete += i64::from(!subscription.is_complete());
            longest_ms = silent_ms(cache, now_ms).max(longest_ms);
        }
        self.incomplete_sites.set(incomplete);
        self.longest_silence.set(i64::try_from(longest_ms / 1000).unwrap_or(i64::MAX));
        let has_saved = *self.has_saved.lock();
        if has_sites || has_saved {
            match self.file.save_async(&self.runtime, &own_sites).await {
                Ok(()) => *self.has_saved.lock() = has_sites,
                Err(error) => tracing::warn!(%error, "cannot remember the sites; retrying"),
            }
        }
        Ok(())
    }
}

fn silent_ms(cache: &Cache, now_ms: u64) -> u64 {
    now_ms.saturating_sub(cache.contact_ms.unwrap_or(0))
}

fn patterns_of(subscription: &Subscription) -> Result<Vec<ImagePattern>, Error> {
    let texts = &subscription.patterns;
    if texts.len() > PATTERNS_MAX || texts.iter().any(|text| text.len() > TEXT_CHARS_MAX) {
        return Err(Error::Denied("the subscription has too many patterns, or too long ones".to_owned()));
    }
    texts.iter().map(|text| kept_pattern(text).map_err(|error| Error::Denied(error.to_string()))).collect()
}

fn shortened(text: &str) -> String {
    text.chars().take(TEXT_CHARS_MAX).collect()
}

fn bounded(mut subscription: Subscription) -> Subscription {
    subscription.problem = subscription.problem.as_deref().map(shortened);
    let named = subscription.lacking_tags.iter().take(LACKING_NAMED_MAX).map(|lacking| LackingTag {
        image: shortened(&lacking.image),
        problem: lacking.problem.as_deref().map(shortened),
    });
    subscription.lacking_tags = named.collect();
    subscription
}
