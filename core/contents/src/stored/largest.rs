//! Lists the repositories of this node by their size.
//!
//! The ledger orders them by name, so a sort reads all. The following pages use the sorted list, so that no repository
//! is missed or repeated because its size has changed. A cursor is `BYTES:NAME!ID`, where `ID` is random: the list was
//! sorted for the permissions of one caller.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::ControlFlow;
use std::sync::Arc;

use dockless_access::Caller;
use dockless_local::{Error, KEPT_ENTRIES_MAX, KeptLists, PAGE_ITEMS_MAX, Page};
use dockless_meta::{Usage, View};
use dockless_oci::RepositoryName;
use dockless_runtime::BoxFuture;
use dockless_runtime::entropy::hex_id;

use super::Stored;
use super::catalog::{SearchTerms, prefixes};

/// A smaller first page is for a person, who seldom asks for the next one. It sorts only its own entries.
const WHOLE_LIST_FROM: usize = 1_000;

const ID_BYTES: usize = 8;

type Position = (Reverse<u64>, RepositoryName);

/// The sorted lists whose last page has not been read yet.
pub(crate) type SizeOrders = KeptLists<Arc<[Position]>>;

fn parse_cursor(text: &str) -> Option<Position> {
    let (bytes, name) = text.split('!').next()?.split_once(':')?;
    Some((Reverse(bytes.parse().ok()?), RepositoryName::parse(name).ok()?))
}

impl Stored {
    /// One page of the repositories that [`Stored::search`] finds in the ledger, the largest first. `last` is the `next`
    /// of the previous page.
    pub fn largest<'a>(
        &'a self,
        caller: &'a Caller,
        terms: &'a SearchTerms,
        n: usize,
        last: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Page<RepositoryName>, Error>> {
        Box::pin(async move {
            if !caller.may_list() {
                return Err(Error::Denied(format!("{} may not list repositories", caller.subject())));
            }
            let runtime = &self.local.runtime;
            let limit = n.clamp(1, PAGE_ITEMS_MAX);
            let after = last.and_then(parse_cursor);
            let is_whole_list = after.is_some() || limit >= WHOLE_LIST_FROM;
            // The permissions may have changed, and the cursor must not name a hidden repository either.
            let is_wanted = |(_, name): &Position| terms.are_in(name.as_str()) && caller.sees(name);
            let kept = last.and_then(|last| self.size_orders.take(&*runtime.clock, last));
            let sorted = match kept {
                Some(kept) if following(&kept, after.as_ref(), limit).iter().all(is_wanted) => kept,
                _ => {
                    let count_max = if is_whole_list { KEPT_ENTRIES_MAX } else { limit + 1 };
                    let view = self.local.view()?;
                    let (caller, terms, after) = (caller.clone(), terms.clone(), after.clone());
                    let read = move || sort(&view, &caller, &terms, after.as_ref(), count_max);
                    runtime.blocking("largest repositories", read).await??
                }
            };
            let page = following(&sorted, after.as_ref(), limit);
            let items = page.iter().take(limit).map(|(_, name)| name.clone()).collect();
            let cursor = |(Reverse(bytes), name): &Position| {
                format!("{bytes}:{name}!{}", hex_id(&*runtime.entropy, ID_BYTES))
            };
            if page.len() <= limit {
                // A list of the maximum length was cut, and the next page sorts the rest.
                let next = if sorted.len() == KEPT_ENTRIES_MAX { page.last().map(cursor) } else { None };
                return Ok(Page { items, next });
            }
            let next = cursor(&page[limit - 1]);
            if is_whole_list {
                self.size_orders.keep(&*runtime.clock, next.clone(), sorted.clone(), sorted.len());
            }
            Ok(Page { items, next: Some(next) })
        })
    }
}

/// The `limit` entries that follow `after`, and one more if the list continues.
fn following<'a>(sorted: &'a [Position], after: Option<&Position>, limit: usize) -> &'a [Position] {
    let rest = &sorted[sorted.partition_point(|position| Some(position) <= after)..];
    &rest[..rest.len().min(limit + 1)]
}

/// The first `count_max` repositories that follow `after`. Blocks.
fn sort(
    view: &View,
    caller: &Caller,
    terms: &SearchTerms,
    after: Option<&Position>,
    count_max: usize,
) -> Result<Arc<[Position]>, Error> {
    // The smallest repository is at the top.
    let mut largest = BinaryHeap::<Position>::new();
    let mut visit = |name: &RepositoryName, usage: Usage| {
        let place = (Reverse(usage.bytes), name);
        let follows = after.is_none_or(|(bytes, name)| place > (*bytes, name));
        let fits =
            largest.len() < count_max || largest.peek().is_some_and(|(bytes, name)| place < (*bytes, name));
        if follows && fits && terms.are_in(name.as_str()) && caller.sees(name) {
            largest.push((Reverse(usage.bytes), name.clone()));
            if largest.len() > count_max {
                largest.pop();
            }
        }
        ControlFlow::Continue(())
    };
    for prefix in prefixes(caller) {
        view.usages(&prefix, &mut visit)?;
    }
    let mut sorted = largest.into_vec();
    sorted.sort_unstable();
    Ok(sorted.into())
}
