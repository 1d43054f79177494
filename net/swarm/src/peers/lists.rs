//! Lists of repositories and tags, of other members and of the engines of this node.

use std::collections::BTreeSet;
use std::time::Duration;

use dockless_oci::RepositoryName;
use dockless_overlay::ANSWERS_REUSED_FOR;
use dockless_registry::{Page, Principal};
use dockless_runtime::Lru;
use dockless_transport::Member;
use futures_util::StreamExt as _;

use super::Peers;
use crate::wire::Names;

/// The time limit for a page of a list.
const LIST_MAX: Duration = Duration::from_secs(2);

/// The maximum number of names of one member in a list that is read at once.
pub(crate) const LISTED_MAX: usize = 100_000;

/// The number of members that are asked for a list at the same time.
const LISTED_AT_ONCE: usize = 48;

/// When a member was last left out of a list of a repository, or of the catalog.
#[derive(Default)]
pub(crate) struct ListGaps(Lru<Option<RepositoryName>, Duration>);

impl Peers {
    /// A member that may have entries of a list is away or has not responded.
    pub(crate) fn note_gap(&self, repository: Option<&RepositoryName>) {
        self.gaps.0.insert(repository.cloned(), self.runtime.clock.monotonic());
    }

    /// See [`dockless_registry::Names::is_list_complete`]. The list may rest on a lookup from just before.
    pub(crate) fn is_list_complete(&self, repository: Option<&RepositoryName>, begun: Duration) -> bool {
        self.gaps.0.get(&repository.cloned()).is_none_or(|at| at + ANSWERS_REUSED_FOR <= begun)
    }

    /// The repositories that the connected members share, in byte order, without duplicates.
    pub(crate) async fn repositories(&self) -> Vec<RepositoryName> {
        let page = self.page_of_repositories(None, LISTED_MAX).await;
        if page.next.is_some() {
            self.note_gap(None);
        }
        page.items
    }

    /// Those of them after `last`. Each member is asked until it has named `limit`.
    pub(crate) async fn page_of_repositories(
        &self,
        last: Option<&str>,
        limit: usize,
    ) -> Page<RepositoryName> {
        let page = self.pages(&self.connected(), None, "/peer/v1/repositories?", last, limit).await;
        let names = page.items.iter().filter_map(|name| RepositoryName::parse(name).ok());
        Page { items: names.filter(|name| self.sharing.is_shared(name)).collect(), next: page.next }
    }

    /// Lists of members, read page by page and merged in byte order. Members that do not answer are noted as a gap.
    pub(crate) async fn lists(
        &self,
        members: &[Member],
        repository: Option<&RepositoryName>,
        path: &str,
    ) -> Vec<String> {
        let page = self.pages(members, repository, path, None, LISTED_MAX).await;
        if page.next.is_some() {
            self.note_gap(repository);
        }
        page.items
    }

    /// A part of [`Peers::lists`]. Its `next` is the first place at which the list of a member was left off.
    async fn pages(
        &self,
        members: &[Member],
        repository: Option<&RepositoryName>,
        path: &str,
        last: Option<&str>,
        limit: usize,
    ) -> Page<String> {
        let list = async |member: &Member| {
            let mut list = Page { items: Vec::new(), next: last.map(str::to_owned) };
            loop {
                let after = list.next.take().map(|after| format!("&after={}", escaped(&after)));
                let path = format!("{path}{}", after.unwrap_or_default());
                let Ok(page) = self.client.json(&member.node, &path, LIST_MAX).await else {
                    self.note_gap(repository);
                    return list;
                };
                let Some(Names { names, next }) = page else { return list };
                list.items.extend(names);
                list.next = next;
                if list.next.is_none() || list.items.len() >= limit {
                    return list;
                }
            }
        };
        let lists: Vec<_> = members.iter().map(list).collect();
        let mut asking = futures_util::stream::iter(lists).buffer_unordered(LISTED_AT_ONCE);
        let mut all = Page::default();
        while let Some(list) = asking.next().await {
            all.items.extend(list.items);
            all.next = all.next.into_iter().chain(list.next).min();
        }
        all.items.sort_unstable();
        all.items.dedup();
        all
    }

    /// The shared repositories of engines and of the registry beside this node.
    pub(crate) async fn engine_repositories(&self) -> BTreeSet<RepositoryName> {
        let mut offered = BTreeSet::new();
        for engine in &self.engines {
            // An engine that does not respond now is asked again soon.
            offered.extend(engine.repositories(&Principal::Anonymous).await.unwrap_or_default());
        }
        offered.retain(|repository| self.sharing.is_shared(repository));
        offered
    }
}

/// Any text of a client as the value of a parameter. Names stay as they are.
fn escaped(text: &str) -> String {
    let byte = |byte: u8| {
        let is_plain = byte.is_ascii_alphanumeric() || b"._-/".contains(&byte);
        if is_plain { char::from(byte).to_string() } else { format!("%{byte:02X}") }
    };
    text.bytes().map(byte).collect()
}
