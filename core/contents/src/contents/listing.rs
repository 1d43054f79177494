//! The list of repositories that is shown to people. It can be ordered by last push, pulls, size or name, and searched
//! by name, tag and digest.
//!
//! The list comes from an in-memory index of the ledger, which is the node's metadata database. It also includes the
//! repositories of *sources*: other member nodes, upstream registries and container engines. A repository's `Place` in
//! the list consists of its rank (push time, pulls or size; 0 if there is none) and its name.

mod index;
mod members;
mod search;

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

use dockless_access::{Action, Caller};
use dockless_fetch::Fetcher;
use dockless_local::{Checked, Error, Freshness, PAGE_ITEMS_MAX, Page};
use dockless_meta::View;
use dockless_oci::{Reference, RepositoryName, Tag};
use dockless_runtime::BoxFuture;
use tokio::sync::Mutex;

use self::index::{Index, Place};
use self::search::Search;
use crate::contents::Contents;
use crate::kind::{CANDIDATES_MAX, Category};
use crate::stored::catalog::{SearchTerms, prefixes};

/// The maximum number of repositories in the index, which then takes about 300 MB. A larger registry is listed from the
/// ledger, and only by name.
const INDEXED_MAX: u64 = 1_000_000;

/// The maximum number of repositories that are examined for one page. Only a search or filter with few matches reaches
/// this limit.
const EXAMINED_MAX: usize = 100_000;

/// How many repository names each source is asked for, except in a search. That is more than a page needs, because many
/// of those repositories are in the index already.
const NAMES_ASKED: usize = 1_000;

/// The order of a list. Ties are ordered by name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ListOrder {
    /// The repository with the newest tag first.
    #[default]
    Pushed,
    /// The repository that this node has served most often first.
    Pulls,
    /// The largest first.
    Size,
    /// By name only.
    Name,
}

/// What is listed.
#[derive(Clone, Debug, Default)]
pub struct ListQuery {
    /// The search text: either words that must occur in the name or in one tag, or the beginning of a digest.
    pub text: String,
    pub order: ListOrder,
    /// The kind of artifact that the repository must contain.
    pub category: Option<Category>,
    /// `true` lists only the repositories that mirror an upstream registry, and `false` lists only the others.
    pub is_cached: Option<bool>,
}

impl ListQuery {
    fn admits(&self, fetcher: &Fetcher, name: &RepositoryName) -> bool {
        let is_cached = || fetcher.sources.is_mirrored(name) || !fetcher.other_mirrors(name).is_empty();
        self.is_cached.is_none_or(|wanted| wanted == is_cached())
    }
}

/// A repository in a list.
#[derive(Clone, Debug)]
pub struct Listed {
    pub name: RepositoryName,
    /// When its newest tag was set, in milliseconds since 1970.
    pub pushed_ms: Option<u64>,
    /// The number of its tags, not counting signature tags; `None` unless the index has all its tags.
    pub tags: Option<usize>,
    /// Its newest tags, without signature tags. Empty if the caller may not pull.
    pub newest: Vec<Tag>,
    /// The first images that the search found in it.
    pub found: Vec<Reference>,
    place: Place,
}

impl Listed {
    /// The `last` parameter for the page that begins after this repository.
    #[must_use]
    pub fn cursor(&self) -> String {
        cursor(&self.place)
    }

    /// A repository of which only the name is known.
    fn named(name: RepositoryName) -> Self {
        let place = (Reverse(0), name.clone());
        Self { name, pushed_ms: None, tags: None, newest: Vec::new(), found: Vec::new(), place }
    }
}

fn cursor((Reverse(rank), name): &Place) -> String {
    format!("{rank}:{name}")
}

fn parse_cursor(text: &str) -> Option<Place> {
    let (rank, name) = text.split_once(':')?;
    Some((Reverse(rank.parse().ok()?), RepositoryName::parse(name).ok()?))
}

/// The in-memory index of repositories. The first request for a list builds it.
#[derive(Clone, Default)]
pub(crate) struct Listing(Arc<Mutex<Index>>);

/// A request for one page of the index.
struct Request {
    caller: Caller,
    fetcher: Arc<Fetcher>,
    query: ListQuery,
    /// The pulls of repositories, if the order needs them.
    pulls: HashMap<RepositoryName, u64>,
    limit: usize,
    after: Option<Place>,
}

impl Request {
    /// Returns the repositories of the page and, if the list continues, the position up to which it was read.
    fn read(&self, index: &Index, view: &View) -> Result<(Vec<Listed>, Option<Place>), Error> {
        let caller = &self.caller;
        let search = Search::new(&self.query.text, view)?;
        let places = index.places(self.query.order, &prefixes(caller), &self.pulls, self.after.as_ref());
        let mut items: Vec<Listed> = Vec::new();
        // Filter out hidden repositories before counting, so that the cursor of the next page never reveals a hidden
        // name.
        for (examined, place) in places.filter(|(_, name)| caller.sees(name)).enumerate() {
            if let Some(listed) = self.examine(index, view, &search, &place)? {
                if items.len() == self.limit {
                    let end = items.last().map(|last| last.place.clone());
                    return Ok((items, end));
                }
                items.push(listed);
            }
            if examined == EXAMINED_MAX {
                return Ok((items, Some(place)));
            }
        }
        Ok((items, None))
    }

    /// The repository at `place`, if it matches the query. A caller who may not pull learns nothing about its content.
    fn examine(
        &self,
        index: &Index,
        view: &View,
        search: &Search<'_>,
        place: &Place,
    ) -> Result<Option<Listed>, Error> {
        let (_, name) = place;
        let Some(entry) = index.entry(name) else { return Ok(None) };
        if !self.query.admits(&self.fetcher, name) {
            return Ok(None);
        }
        let found = search.find(view, name, entry)?;
        let may_pull = || self.caller.may(name, Action::Pull);
        let is_match = search.is_in_name(name) || (!found.is_empty() && may_pull());
        if !is_match {
            return Ok(None);
        }
        if self.query.category.is_some()
            && (!may_pull() || entry.category(view, name)? != self.query.category)
        {
            return Ok(None);
        }
        let (newest, found) = if may_pull() {
            (entry.tags().take(CANDIDATES_MAX).cloned().collect(), found)
        } else {
            (Vec::new(), Vec::new())
        };
        let pushed_ms = Some(entry.pushed_ms()).filter(|ms| *ms > 0);
        let tags = if entry.has_older { None } else { Some(entry.tags().count()) };
        Ok(Some(Listed { name: name.clone(), pushed_ms, tags, newest, found, place: place.clone() }))
    }
}

impl Contents {
    /// One page of at most `limit` repositories that the caller may see. `last` is the `next` cursor of the previous
    /// page.
    ///
    /// A page can be shorter or empty although the list continues. Repositories that only sources have count as never
    /// pushed. A search finds the repositories of engines and other registries only by their names.
    pub fn list<'a>(
        &'a self,
        caller: &'a Caller,
        query: &'a ListQuery,
        limit: usize,
        last: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Checked<Page<Listed>>, Error>> {
        let list = self.list_of_repositories(self.list_page(caller, query, limit, last));
        self.without_partial::<Listed>(|listed| &listed.name, list)
    }

    fn list_page<'a>(
        &'a self,
        caller: &'a Caller,
        query: &'a ListQuery,
        limit: usize,
        last: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Checked<Page<Listed>>, Error>> {
        Box::pin(async move {
            if !caller.may_list() {
                return Err(Error::Denied(format!("{} may not list repositories", caller.subject())));
            }
            let limit = limit.max(1);
            let after = last.and_then(parse_cursor);
            if self.local.view()?.totals()?.repositories > INDEXED_MAX {
                return self.list_without_index(caller, query, limit, after).await;
            }

            // Read the page from the index of this node.
            let mut pulls = if query.order == ListOrder::Pulls {
                self.pull_counts.of_repositories()
            } else {
                HashMap::new()
            };
            pulls.retain(|name, _| caller.may(name, Action::Pull));
            let request = Request {
                caller: caller.clone(),
                fetcher: self.fetcher.clone(),
                query: query.clone(),
                pulls,
                limit,
                after: after.clone(),
            };
            // Take the lock before starting the blocking task. A waiting request then occupies none of the blocking
            // threads, which pushes and pulls need.
            let mut index = self.listing.0.clone().lock_owned().await;
            let view = self.local.view()?;
            let read = move || -> Result<_, Error> {
                index.update(&view)?;
                request.read(&index, &view)
            };
            let (mut items, mut end) = self.local.runtime.blocking("list of repositories", read).await??;

            let mut checked = Checked::current(());
            let is_unranked = |(rank, _): &Place| *rank == Reverse(0);
            // Merge in the repositories that only sources have. They have rank 0, so they belong at the end of the
            // list.
            if query.category.is_none()
                && !self.fetcher.sources.is_empty()
                && end.as_ref().is_none_or(is_unranked)
            {
                let last = after.filter(is_unranked).map(|(_, name)| name.to_string());
                let asked = if query.text.is_empty() { NAMES_ASKED } else { PAGE_ITEMS_MAX };
                let ((names, continues), completeness) =
                    self.names_elsewhere(caller, last, asked).await.with_gap();
                checked = checked.and(completeness);
                let read_until =
                    if continues { names.last().map(|name| (Reverse(0), name.clone())) } else { None };
                // End the page at the earlier of two positions: how far the index was read, and how far the sources
                // were read.
                end = end.into_iter().chain(read_until).min();
                let search = Search::of_names(&query.text);
                let mut elsewhere = HashMap::new();
                if !query.text.trim().is_empty() {
                    let searched;
                    (elsewhere, searched) = self.search_elsewhere(&query.text, &names).await;
                    checked = checked.and(searched.map(|()| Freshness::Current));
                }
                let view = self.local.view()?;
                let items_max = items.len() + limit + 1;
                for name in names {
                    let found = match elsewhere.remove(&name) {
                        Some(found) if caller.may(&name, Action::Pull) => found,
                        _ => Default::default(),
                    };
                    let is_new_match = if search.is_in_name(&name) {
                        // A repository with manifests on this node is in the index already.
                        view.usage(&name)?.manifests == 0
                    } else {
                        !found.is_empty() && items.iter().all(|item| item.name != name)
                    };
                    if items.len() < items_max && is_new_match && query.admits(&self.fetcher, &name) {
                        items.push(Listed { found, ..Listed::named(name) });
                    }
                }

                // Cut the merged list to one page.
                items.retain(|item| end.as_ref().is_none_or(|end| item.place <= *end));
                items.sort_unstable_by(|a, b| a.place.cmp(&b.place));
                if items.len() > limit {
                    items.truncate(limit);
                    end = items.last().map(|last| last.place.clone());
                }
            }
            Ok(checked.map(|()| Page { items, next: end.as_ref().map(cursor) }))
        })
    }

    /// The next visible repositories of the sources, in order, and whether more may follow.
    async fn names_elsewhere(
        &self,
        caller: &Caller,
        mut last: Option<String>,
        asked: usize,
    ) -> Checked<(Vec<RepositoryName>, bool)> {
        let mut checked = Checked::current(());
        for _ in 0..EXAMINED_MAX / asked {
            let page =
                self.fetcher.lists.repositories(|_| true, &caller.principal(), last.as_deref(), asked).await;
            let (Page { mut items, next }, completeness) = page.with_gap();
            checked = checked.and(completeness);
            let is_within =
                |name: &str| Some(name) > last.as_deref() && next.as_deref().is_none_or(|next| name <= next);
            items.retain(|name| is_within(name.as_str()) && caller.sees(name));
            if next.is_none() || !items.is_empty() {
                items.sort_unstable();
                items.dedup();
                return checked.map(|()| (items, next.is_some()));
            }
            last = next;
        }
        checked.map(|()| (Vec::new(), false))
    }

    async fn list_without_index(
        &self,
        caller: &Caller,
        query: &ListQuery,
        limit: usize,
        after: Option<Place>,
    ) -> Result<Checked<Page<Listed>>, Error> {
        if query.category.is_some() {
            return Err(Error::Unavailable(format!(
                "more than {INDEXED_MAX} repositories are listed only by name"
            )));
        }
        let terms = SearchTerms::new(&query.text);
        let last = after.as_ref().map(|(_, name)| name.as_str());
        let page = self.stored.search_with(|_| true, caller, &terms, Some(limit), last).await?;
        Ok(page.map(|Page { items, next }| Page {
            items: items
                .into_iter()
                .filter(|name| query.admits(&self.fetcher, name))
                .map(Listed::named)
                .collect(),
            // The cursor is `RANK:NAME`, and every rank is 0 here.
            next: next.map(|name| format!("0:{name}")),
        }))
    }
}
