//! Lists tags by the time of their push.
//!
//! The ledger (the node's metadata database) orders tags by name. So the tags of a large repository are sorted once and
//! cached in memory, and later changes are read from the ledger's events. The list also includes the tags of *sources*,
//! such as upstream registries and container engines.

use std::collections::BTreeSet;
use std::sync::Arc;

use dockless_fetch::RequestContext;
use dockless_local::{Checked, Error, Page};
use dockless_meta::View;
use dockless_oci::{Reference, RepositoryName, Tag};
use dockless_runtime::{BoxFuture, Lru};

use crate::contents::Contents;

/// The sorted tags are cached if a repository has at least this many. Fewer tags are sorted for each request, within a
/// millisecond.
const CACHED_FROM: usize = 1_000;

/// The maximum number of cached tags, which take about 60 MB.
const CACHED_MAX: u64 = 1_000_000;

/// If the ledger has had more than this many events since the tags were sorted, they are sorted again.
pub(crate) const EVENTS_MAX: usize = 2_000;

/// A tag with its push time in milliseconds since 1970. The time is 0 if it is unknown.
type DatedTag = (u64, Tag);

/// Caches the tags of each large repository, newest first. Each entry also has the ledger's position (`View::index`) at
/// the time of sorting.
pub(crate) struct TagOrders(Lru<RepositoryName, (u64, Arc<[DatedTag]>)>);

impl Default for TagOrders {
    fn default() -> Self {
        // The first argument limits the number of repositories. Each cached repository has at least `CACHED_FROM` tags,
        // so at most 1,000 fit, which happens to equal `CACHED_FROM`.
        Self(Lru::with_cost(CACHED_FROM, CACHED_MAX))
    }
}

impl TagOrders {
    /// The sorted tags, and the tags that have changed since they were sorted. Blocks.
    fn get(
        &self,
        view: &View,
        repository: &RepositoryName,
    ) -> Result<(Arc<[DatedTag]>, BTreeSet<Tag>), Error> {
        if let Some((index, sorted)) = self.0.get(repository)
            && let Some(names) = view.names_since(repository, index, EVENTS_MAX)?
        {
            let tag = |name| if let Reference::Tag(tag) = name { Some(tag) } else { None };
            return Ok((sorted, names.into_iter().filter_map(tag).collect()));
        }
        let mut tags = view.tag_times(repository)?;
        tags.sort_unstable_by(|a, b| b.cmp(a));
        let sorted: Arc<[DatedTag]> = tags.into();
        if sorted.len() >= CACHED_FROM {
            self.0.insert_with_cost(repository.clone(), (view.index(), sorted.clone()), sorted.len() as u64);
        }
        Ok((sorted, BTreeSet::new()))
    }
}

/// Parses the `next` of a page: `MILLISECONDS:TAG`.
fn parse_cursor(text: &str) -> Option<DatedTag> {
    let (ms, tag) = text.split_once(':')?;
    Some((ms.parse().ok()?, Tag::parse(tag).ok()?))
}

impl Contents {
    /// One page of at most `limit` tags that contain `filter`, ignoring case, newest first.
    ///
    /// `last` is the `next` cursor of the previous page. Tags of unknown age come at the end, and so do tags that only
    /// sources have.
    pub fn newest_tags<'a>(
        &'a self,
        context: &'a RequestContext,
        filter: &'a str,
        limit: usize,
        last: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Checked<Page<Tag>>, Error>> {
        let page_with = move |elsewhere: Result<Vec<Tag>, Error>| async move {
            let repository = context.repository.clone();
            let view = self.local.view()?;
            let elsewhere =
                if view.repository_exists(&repository)? { elsewhere.unwrap_or_default() } else { elsewhere? };
            let last = last.and_then(parse_cursor);
            let orders = self.tag_orders.clone();
            let filter = filter.trim().to_ascii_lowercase();
            let read = move || {
                let (sorted, changed) = orders.get(&view, &repository)?;
                let mut lower = String::new();
                let mut matches = |tag: &Tag| {
                    tag.as_str().clone_into(&mut lower);
                    lower.make_ascii_lowercase();
                    lower.contains(&filter)
                };
                let follows_last = |dated: &DatedTag| last.as_ref().is_none_or(|last| dated < last);

                // Take `limit + 1` of the sorted tags, to learn whether another page follows. Then add the tags that
                // have changed since the sorting.
                let start = sorted.partition_point(|dated| !follows_last(dated));
                let rest = sorted[start..].iter();
                let unchanged = rest.filter(|(_, tag)| matches(tag) && !changed.contains(tag));
                let mut found: BTreeSet<DatedTag> = unchanged.take(limit + 1).cloned().collect();
                for tag in changed.iter().filter(|tag| matches(tag)) {
                    if let Some(digest) = view.tag(&repository, tag)? {
                        found.insert((
                            view.tagged_since(&repository, tag, &digest)?.unwrap_or(0),
                            tag.clone(),
                        ));
                    }
                }
                found.retain(follows_last);

                // The tags of sources have no time, so they matter only once the tags with a time run out.
                let with_time = found.iter().filter(|(ms, _)| *ms > 0).count();
                if with_time <= limit {
                    for dated in elsewhere.into_iter().filter(|tag| matches(tag)).map(|tag| (0, tag)) {
                        if follows_last(&dated) && view.tag(&repository, &dated.1)?.is_none() {
                            found.insert(dated);
                        }
                    }
                }
                let page: Vec<_> = found.iter().rev().take(limit).collect();
                let next = if found.len() > limit {
                    page.last().map(|(ms, tag)| format!("{ms}:{tag}"))
                } else {
                    None
                };
                Ok(Page { items: page.into_iter().map(|(_, tag)| tag.clone()).collect(), next })
            };
            self.local.runtime.blocking("newest tags", read).await?
        };
        let list = async move {
            let (elsewhere, completeness) = self.tags_of_sources(context).await.with_gap();
            Checked::new(page_with(elsewhere).await, completeness)
        };
        self.unless_renaming(&context.repository, self.list_of_tags(&context.repository, Box::pin(list)))
    }
}
