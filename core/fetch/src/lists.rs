//! Asks all sources at once for their tags or repositories, or whether they have a certain tag or manifest.
//!
//! A source is another place that has content: a container engine, an upstream registry that this node mirrors, or the
//! other members of this node's swarm (a group of nodes that share images).

pub(crate) mod referrers;

use std::sync::Arc;
use std::time::Duration;

use dockless_access::Principal;
use dockless_local::{Checked, Error, Freshness, LocalStorage, PAGE_ITEMS_MAX, Page};
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName, Tag};
use dockless_runtime::{BoxFuture, Lru, timeout};
use futures_util::future::{Either, join_all, select};

use self::referrers::{DESCRIPTORS_MAX, LISTS_MAX};
use crate::lookup::unanswered;
use crate::source::{RequestContext, SourceError, SourceKind};
use crate::sources::Sources;
use crate::sources::health::Availability;
use crate::sources::tracked::TrackedSource;
use crate::visibility::Visibilities;

/// How long to wait for the list of a source. Slower sources are left out, because the merged list is allowed to be
/// incomplete.
const LIST_MAX: Duration = Duration::from_secs(5);

/// The time limit for the complete list of an upstream registry: 1,000 pages at 0.3 s each.
const UPSTREAM_LIST_MAX: Duration = Duration::from_secs(300);

/// How long a node with cached tags waits for the list of a registry whose last request failed.
const RECOVERED_WITHIN: Duration = Duration::from_millis(500);

/// How long a node with cached tags waits for a list before it probes the registry, and then for the probe. A long list
/// takes minutes, so its delay alone is no outage.
const PROBE_AFTER: Duration = Duration::from_secs(1);
const PROBE_MAX: Duration = Duration::from_secs(4);

/// How long a complete tag list is kept for a client that reads it page by page.
const PAGING_MAX: Duration = Duration::from_secs(60);

/// The maximum number of cached tag lists.
const KEPT_LISTS_MAX: usize = 100;
/// The maximum number of tags in all cached lists together. They take about 10 MB.
const KEPT_TAGS_MAX: u64 = 200_000;

/// How long a delete request waits to learn which source has the image. The answer only improves the error message.
const HOLDER_MAX: Duration = Duration::from_secs(5);

/// The lists of all sources that answered.
struct Collected<T> {
    lists: Vec<T>,
    /// The label and the error of each source that did not answer.
    problems: Vec<(String, SourceError)>,
}

/// The tags, repositories and referrers that sources list.
pub struct SourceLists {
    local: Arc<LocalStorage>,
    sources: Arc<Sources>,
    visibilities: Arc<Visibilities>,
    /// The latest complete tag lists of mirrored repositories, and when they were read.
    tag_lists: Lru<RequestContext, (Duration, Arc<[Tag]>, Freshness)>,
    /// The latest referrers of each repository and subject, ordered by digest. Each request replaces its list, unless a
    /// source is down.
    referrer_lists: Lru<(RepositoryName, Digest), Arc<[Descriptor]>>,
}

impl SourceLists {
    pub(crate) fn new(
        local: Arc<LocalStorage>,
        sources: Arc<Sources>,
        visibilities: Arc<Visibilities>,
    ) -> Self {
        let tag_lists = Lru::with_cost(KEPT_LISTS_MAX, KEPT_TAGS_MAX);
        let referrer_lists = Lru::with_cost(LISTS_MAX, DESCRIPTORS_MAX);
        Self { local, sources, visibilities, tag_lists, referrer_lists }
    }

    /// Like [`SourceLists::available_tags`], but the upstream registry of a mirrored repository must return its whole list.
    pub async fn tags(&self, context: &RequestContext) -> Result<Vec<Tag>, Error> {
        let Some(upstream) = self.sources.upstream_of(&context.repository) else {
            return self.available_tags(context).await.with_gap().0;
        };
        Box::pin(self.visibilities.check_before_list(&context.repository)).await?;
        Ok(self.mirrored_tags(&upstream, context).await?.0)
    }

    /// The list of an upstream registry, with the tags of the other sources. That registry may be a cache too, and mark
    /// its list.
    async fn mirrored_tags(
        &self,
        upstream: &TrackedSource,
        context: &RequestContext,
    ) -> Result<(Vec<Tag>, Freshness), Error> {
        let listed =
            timeout(&*self.local.runtime.clock, UPSTREAM_LIST_MAX, upstream.source.checked_tags(context))
                .await;
        let late = |_| Err(SourceError::Unavailable(format!("no list within {UPSTREAM_LIST_MAX:?}")));
        let (listed, freshness) = listed
            .unwrap_or_else(late)
            .map_err(|error| unanswered(&[(upstream.traits.label.clone(), error)]))?
            .complete()?;
        upstream.listed();
        let is_other_source =
            |tracked: &TrackedSource| tracked.source.is_present() && tracked.source.upstream().is_none();
        let sources = self.sources.all();
        let collected = self.ask_all(&sources, is_other_source, |tracked| tracked.source.tags(context)).await;
        let lists: Vec<Vec<Tag>> = collected.lists.into_iter().chain([listed]).flatten().collect();
        if lists.is_empty() { Err(Error::NameUnknown) } else { Ok((lists.concat(), freshness)) }
    }

    /// Like [`SourceLists::tags`], for a mirrored repository. `continues` means that the client asks for a later page. It
    /// then gets the list that was read for its first page.
    ///
    /// If the upstream registry fails and this node has tags of the repository, the list is empty and stale.
    pub async fn paged_tags(
        &self,
        context: &RequestContext,
        continues: bool,
    ) -> Result<(Arc<[Tag]>, Freshness), Error> {
        let clock = &*self.local.runtime.clock;
        if continues
            && let Some((read_at, tags, freshness)) = self.tag_lists.get(context)
            && clock.monotonic() < read_at + PAGING_MAX
        {
            return Ok((tags, freshness));
        }
        let upstream = self.sources.upstream_of(&context.repository).ok_or(Error::NameUnknown)?;
        Box::pin(self.visibilities.check_before_list(&context.repository)).await?;
        let cached = self.local.view()?.tags(&context.repository, None, 1)?.pop();
        let has_copy = cached.is_some();
        let is_down = upstream.health.lock().failures() > 0;
        let listing = Box::pin(self.mirrored_tags(&upstream, context));
        let listed = match cached {
            None => Some(listing.await),
            Some(_) if is_down => timeout(clock, RECOVERED_WITHIN, listing).await.ok(),
            Some((tag, _)) => {
                match select(listing, Box::pin(self.until_silent(&upstream, context, &tag))).await {
                    Either::Left((listed, _)) => Some(listed),
                    Either::Right(_) => None,
                }
            }
        };
        let is_unanswered =
            |listed: &Result<_, Error>| has_copy && matches!(listed, Err(Error::Unavailable(_)));
        let Some(listed) = listed.filter(|listed| !is_unanswered(listed)) else {
            return Ok((Arc::from([]), Freshness::Stale));
        };
        let (tags, freshness): (Vec<Tag>, Freshness) = listed?;
        let tags: Arc<[Tag]> = tags.into();
        let entry = (clock.monotonic(), tags.clone(), freshness);
        self.tag_lists.insert_with_cost(context.clone(), entry, tags.len() as u64);
        Ok((tags, freshness))
    }

    /// Ends only if an upstream registry does not answer a request for a cached tag either.
    async fn until_silent(&self, tracked: &TrackedSource, context: &RequestContext, tag: &Tag) {
        let clock = &*self.local.runtime.clock;
        clock.sleep(PROBE_AFTER).await;
        // The probe is no pull.
        let context = RequestContext { is_prefetch: true, ..context.clone() };
        if let Some(upstream) = tracked.source.upstream()
            && timeout(clock, PROBE_MAX, upstream.resolve(&context, tag)).await.is_err()
        {
            let error = SourceError::Unavailable(format!("no answer within {PROBE_MAX:?}"));
            return tracked.failed_at(clock.monotonic(), PROBE_MAX, &error, "a list");
        }
        std::future::pending().await
    }

    /// The tags that sources have for a repository, unsorted and possibly with duplicates. Sources that fail are left
    /// out, and only silent members of the swarm make the list incomplete.
    ///
    /// [`Error::NameUnknown`] if no source has the repository, [`Error::Unavailable`] if no source answered.
    pub async fn available_tags(&self, context: &RequestContext) -> Checked<Result<Vec<Tag>, Error>> {
        let is_asked = |tracked: &TrackedSource| tracked.is_asked_about(&context.repository);
        let sources = self.sources.all();
        let collected =
            self.ask_all(&sources, is_asked, |tracked| tracked.source.checked_tags(context)).await;
        let have_all_failed = collected.lists.is_empty() && !collected.problems.is_empty();
        if have_all_failed {
            return Checked::current(Err(unanswered(&collected.problems)));
        }
        let mut all = Checked::current(());
        let mut lists = Vec::new();
        for listed in collected.lists {
            let (tags, completeness) = listed.with_gap();
            lists.extend(tags);
            all = all.and(completeness);
        }
        all.map(|()| if lists.is_empty() { Err(Error::NameUnknown) } else { Ok(lists.concat()) })
    }

    /// The tags that container engines have for a repository. Engines that fail or are slow are left out.
    pub async fn tags_of_engines(&self, context: &RequestContext) -> Vec<Tag> {
        let clock = &*self.local.runtime.clock;
        let sources = self.sources.all();
        let engines = sources.iter().filter(|tracked| tracked.traits.kind == SourceKind::Engine);
        let ask = |tracked: &Arc<TrackedSource>| {
            let tracked = tracked.clone();
            async move { timeout(clock, LIST_MAX, tracked.source.tags(context)).await }
        };
        let mut tags = Vec::new();
        for answer in join_all(engines.map(ask)).await {
            if let Ok(Ok(Some(engine_tags))) = answer {
                tags.extend(engine_tags);
            }
        }
        tags
    }

    /// The repositories that sources offer to a user, unsorted and possibly with duplicates.
    ///
    /// The page has every name from after `last` up to the page's `next`, and may have other names too. `asked` selects
    /// the kinds of sources to ask. Sources that fail are left out.
    pub async fn repositories(
        &self,
        asked: fn(SourceKind) -> bool,
        principal: &Principal,
        last: Option<&str>,
        limit: usize,
    ) -> Checked<Page<RepositoryName>> {
        let sources = self.sources.all();
        let mut all = Page::default();
        let mut checked = Checked::current(());
        let mut unpaged = Vec::new();
        for tracked in sources.iter().filter(|tracked| asked(tracked.traits.kind)) {
            match tracked.source.page_of_repositories(principal, last, limit).await {
                Some(page) => {
                    let (page, completeness) = page.with_gap();
                    checked = checked.and(completeness);
                    all.items.extend(page.items);
                    // The merged page is complete only as far as the source's page that ends first.
                    all.next = all.next.into_iter().chain(page.next).min();
                }
                None => unpaged.push(tracked.clone()),
            }
        }
        let collected =
            self.ask_all(&unpaged, |_| true, |tracked| tracked.source.repositories(principal)).await;
        all.items.extend(collected.lists.into_iter().flatten());
        checked.map(|()| all)
    }

    /// The catalogs of the upstream registries whose repositories can begin with `prefix`. Each catalog comes with the
    /// name of its registry.
    pub async fn catalogs(&self, prefix: &str) -> Vec<(String, Result<Vec<RepositoryName>, SourceError>)> {
        let mut catalogs = Vec::new();
        for tracked in self.sources.all().iter() {
            let label = tracked.traits.label.as_str();
            let upstream_prefix = format!("{}/", tracked.traits.label);
            if let Some(upstream) = tracked.source.upstream()
                && (upstream_prefix.starts_with(prefix) || prefix.starts_with(&upstream_prefix))
            {
                catalogs.push((label.to_owned(), upstream.catalog().await));
            }
        }
        catalogs
    }

    /// The repositories that other members of the swarm offer to everybody, and whose names begin with `prefix`.
    pub async fn repositories_of_members(&self, prefix: &str) -> Checked<Vec<RepositoryName>> {
        let sources = self.sources.all();
        let mut checked = Checked::current(());
        let mut all = Vec::new();
        for tracked in sources.iter().filter(|tracked| tracked.traits.kind == SourceKind::Member) {
            let mut next = Some(prefix.to_owned());
            while let Some(last) = next {
                let page =
                    tracked.source.page_of_repositories(&Principal::Anonymous, Some(&last), PAGE_ITEMS_MAX);
                let Some((page, completeness)) = page.await.map(Checked::with_gap) else { break };
                checked = checked.and(completeness);
                all.extend(page.items.into_iter().filter(|name| name.as_str().starts_with(prefix)));
                next = page.next.filter(|next| next.starts_with(prefix) && *next > last);
            }
        }
        checked.map(|()| all)
    }

    /// The name of the first source that has a tag or manifest. Sources that do not answer in time are ignored.
    pub async fn holder(&self, context: &RequestContext, reference: &Reference) -> Option<String> {
        let clock = &*self.local.runtime.clock;
        let now = clock.monotonic();
        let sources = self.sources.all();
        let unpaused =
            sources.iter().filter(|tracked| tracked.health.lock().availability(now) != Availability::Paused);
        let answers = unpaused.map(|tracked| async move {
            let held = timeout(clock, HOLDER_MAX, holds(tracked, context, reference)).await;
            matches!(held, Ok(Ok(true))).then(|| tracked.traits.label.clone())
        });
        join_all(answers).await.into_iter().flatten().next()
    }

    /// Asks these sources concurrently, except those that are paused after failures.
    async fn ask_all<'a, T: Send>(
        &'a self,
        sources: &'a [Arc<TrackedSource>],
        is_asked: impl Fn(&TrackedSource) -> bool,
        ask: impl Fn(&'a TrackedSource) -> BoxFuture<'a, Result<T, SourceError>>,
    ) -> Collected<T> {
        let clock = &*self.local.runtime.clock;
        let mut collected = Collected { lists: Vec::new(), problems: Vec::new() };
        let mut asked = Vec::new();
        for tracked in sources.iter().filter(|tracked| is_asked(tracked)) {
            let began = clock.monotonic();
            let (availability, probe) = tracked.admit(began);
            if availability == Availability::Paused || tracked.is_left_out_of_lists(began) {
                collected.problems.push(tracked.paused_error());
                continue;
            }
            let answer = ask(tracked);
            asked.push(async move {
                let _probe = probe;
                let answer = timeout(clock, LIST_MAX, answer).await;
                (tracked, answer, clock.monotonic().saturating_sub(began))
            });
        }
        for (tracked, answer, took) in join_all(asked).await {
            match answer {
                Ok(Ok(list)) => {
                    tracked.listed();
                    collected.lists.push(list);
                }
                Ok(Err(error)) => {
                    tracked.failed_at(clock.monotonic(), took, &error, "a list");
                    collected.problems.push((tracked.traits.label.clone(), error));
                }
                Err(_) => {
                    let error = tracked.took_too_long_to_list(clock.monotonic(), LIST_MAX);
                    collected.problems.push((tracked.traits.label.clone(), error));
                }
            }
        }
        collected
    }
}

/// Whether a source has a tag or manifest. A tag is looked up in the tag list, because some sources would have to
/// create its manifest first.
async fn holds(
    tracked: &TrackedSource,
    context: &RequestContext,
    reference: &Reference,
) -> Result<bool, SourceError> {
    match reference {
        Reference::Tag(tag) => {
            let tags = tracked.source.tags(context).await?;
            Ok(tags.is_some_and(|tags| tags.contains(tag)))
        }
        Reference::Digest(_) => Ok(tracked.source.manifest(context, reference).await?.is_some()),
    }
}
