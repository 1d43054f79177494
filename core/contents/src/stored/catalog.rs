//! Lists and searches the repositories that a caller may see.
//!
//! The names come from this node's *ledger* (its metadata database). A search also asks *sources*: other places with
//! content, such as container engines and other nodes.

use dockless_access::Caller;
use dockless_fetch::SourceKind;
use dockless_local::{Checked, Error, PAGE_ITEMS_MAX, Page};
use dockless_meta::view::View;
use dockless_oci::RepositoryName;
use dockless_runtime::BoxFuture;

use crate::stored::{Stored, name_cache};

/// The maximum number of names that one request reads. Reading 100,000 takes about 0.1 s.
///
/// A request skips many names only if one of the caller's access patterns begins with `*`.
const NAMES_LOOKED_AT_MAX: usize = 100_000;

/// The number of names that are read from the ledger at once.
const NAMES_AT_ONCE: usize = 1_000;

impl Stored {
    /// Like [`Contents::search`](crate::contents::Contents::search), without the repositories that only other members have.
    pub fn search<'a>(
        &'a self,
        caller: &'a Caller,
        terms: &'a SearchTerms,
        n: Option<usize>,
        last: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Page<RepositoryName>, Error>> {
        let search = self.search_with(|kind| kind != SourceKind::Member, caller, terms, n, last);
        Box::pin(async move { Ok(search.await?.with_gap().0) })
    }

    /// Searches the ledger, and the sources for whose kind `asked` returns true.
    pub fn search_with<'a>(
        &'a self,
        asked: fn(SourceKind) -> bool,
        caller: &'a Caller,
        terms: &'a SearchTerms,
        n: Option<usize>,
        last: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Checked<Page<RepositoryName>>, Error>> {
        Box::pin(async move {
            if !caller.may_list() {
                return Err(Error::Denied(format!("{} may not list repositories", caller.subject())));
            }
            let limit = n.unwrap_or(PAGE_ITEMS_MAX).min(PAGE_ITEMS_MAX);
            if limit == 0 {
                return Ok(Checked::current(Page::default()));
            }
            let view = self.local.view()?;
            let here = if !terms.0.is_empty()
                && name_cache::REPOSITORIES.contains(&view.totals()?.repositories)
            {
                let cache = self.name_cache.clone();
                let caller = caller.clone();
                let terms = terms.clone();
                let last = last.unwrap_or_default().to_owned();
                let wanted = move |name: &RepositoryName| terms.are_in(name.as_str()) && caller.sees(name);
                self.local
                    .runtime
                    .blocking("search", move || cache.search(&view, wanted, limit, &last))
                    .await??
            } else {
                drop(view);
                self.catalog_page(caller, terms, limit, last, NAMES_LOOKED_AT_MAX)?
            };
            if self.fetcher.sources.is_empty() {
                return Ok(Checked::current(here));
            }
            let elsewhere = self.fetcher.lists.repositories(asked, &caller.principal(), last, limit).await;
            Ok(elsewhere.map(|mut elsewhere| {
                elsewhere.items.retain(|name| terms.are_in(name.as_str()) && caller.sees(name));
                here.merged_with_page(elsewhere, last, limit)
            }))
        })
    }

    /// One page of at most `limit` repositories from the ledger; `limit` must not be 0. The page ends early after about
    /// `looked_at_max` names were read.
    pub fn catalog_page(
        &self,
        caller: &Caller,
        terms: &SearchTerms,
        limit: usize,
        last: Option<&str>,
        looked_at_max: usize,
    ) -> Result<Page<RepositoryName>, Error> {
        let view = self.local.view()?;
        let mut walk = Walk {
            view: &view,
            caller,
            terms,
            items: Vec::new(),
            // The extra item shows whether there is a next page.
            wanted: limit + 1,
            looked_at: 0,
            looked_at_max,
        };
        for prefix in prefixes(caller) {
            if let Some(stopped_at) = walk.walk(&prefix, last.unwrap_or_default())? {
                return Ok(Page { items: walk.items, next: Some(stopped_at) });
            }
            if walk.items.len() == walk.wanted {
                break;
            }
        }
        let has_more = walk.items.len() > limit;
        walk.items.truncate(limit);
        let next = if has_more { walk.items.last().map(RepositoryName::to_string) } else { None };
        Ok(Page { items: walk.items, next })
    }
}

/// What a user searches for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SearchTerms(Vec<String>);

impl SearchTerms {
    /// Splits a text into lower-case terms. A text without terms matches everything.
    #[must_use]
    pub fn new(text: &str) -> Self {
        Self(text.split_whitespace().map(str::to_lowercase).collect())
    }

    /// Whether a name, which is lower-case, contains all terms.
    #[must_use]
    pub fn are_in(&self, name: &str) -> bool {
        self.0.iter().all(|word| name.contains(word.as_str()))
    }
}

/// Prefixes that cover all names that the caller may see, in byte order. No prefix begins with another one.
pub(crate) fn prefixes(caller: &Caller) -> Vec<String> {
    let mut prefixes = caller.visible_prefixes();
    prefixes.sort_unstable();
    prefixes.dedup_by(|later, earlier| later.starts_with(*earlier));
    prefixes.into_iter().map(str::to_owned).collect()
}

/// Reads names from the ledger until it has `wanted` items, or has looked at `looked_at_max` names.
struct Walk<'a> {
    view: &'a View,
    caller: &'a Caller,
    terms: &'a SearchTerms,
    items: Vec<RepositoryName>,
    wanted: usize,
    looked_at: usize,
    looked_at_max: usize,
}

impl Walk<'_> {
    /// Collects visible names after `last` that begin with `prefix`. If the walk stops because it has reached
    /// `looked_at_max`, returns the last name that it read.
    fn walk(&mut self, prefix: &str, last: &str) -> Result<Option<String>, Error> {
        let mut after = prefix.to_owned();
        if last >= prefix {
            after = last.to_owned();
        } else if let Ok(name) = RepositoryName::parse(prefix)
            && self.view.usage(&name)?.manifests > 0
        {
            // Look up the name that equals the prefix separately, because the listing below begins after that name.
            self.examine(name);
        }
        while self.items.len() < self.wanted {
            let after_or_start = Some(after.as_str()).filter(|after| !after.is_empty());
            let names = self.view.repositories(after_or_start, NAMES_AT_ONCE)?;
            let Some(end) = names.last().map(RepositoryName::to_string) else { return Ok(None) };
            for name in names {
                if !name.as_str().starts_with(prefix) {
                    return Ok(None);
                }
                self.examine(name);
            }
            if self.items.len() < self.wanted && self.looked_at >= self.looked_at_max {
                return Ok(Some(end));
            }
            after = end;
        }
        Ok(None)
    }

    /// Counts a name, and collects it if it matches.
    fn examine(&mut self, name: RepositoryName) {
        self.looked_at += 1;
        if self.items.len() < self.wanted && self.terms.are_in(name.as_str()) && self.caller.sees(&name) {
            self.items.push(name);
        }
    }
}
