//! Lists of repositories and tags, of other members and of the engines of this node.

use std::collections::BTreeSet;
use std::time::Duration;

use dockless_oci::RepositoryName;
use dockless_overlay::ANSWERS_REUSED_FOR;
use dockless_registry::Principal;
use dockless_runtime::Lru;
use dockless_transport::Member;
use futures_util::StreamExt as _;

use super::Peers;
use crate::wire::Names;

/// The time limit for a list.
const LIST_MAX: Duration = Duration::from_secs(2);

/// The maximum number of repositories that are listed for one member.
const LISTED_MAX: usize = 100_000;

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
        let names = self.lists(&self.connected(), None, "/peer/v1/repositories?").await;
        let names = names.iter().filter_map(|name| RepositoryName::parse(name).ok());
        names.filter(|name| self.sharing.is_shared(name)).collect()
    }

    /// Lists of members, read page by page and merged in byte order. Members that do not answer are noted as a gap.
    pub(crate) async fn lists(
        &self,
        members: &[Member],
        repository: Option<&RepositoryName>,
        path: &str,
    ) -> Vec<String> {
        let list = async |member: &Member| {
            let (mut names, mut after) = (Vec::new(), String::new());
            while names.len() < LISTED_MAX {
                let page = self.client.json(&member.node, &format!("{path}{after}"), LIST_MAX).await;
                let Ok(page) = page else { break };
                let Some(Names { names: page, next }) = page else { return names };
                names.extend(page);
                match next {
                    Some(next) => after = format!("&after={next}"),
                    None => return names,
                }
            }
            self.note_gap(repository);
            names
        };
        let lists: Vec<_> = members.iter().map(list).collect();
        let mut asking = futures_util::stream::iter(lists).buffer_unordered(LISTED_AT_ONCE);
        let mut all = Vec::new();
        while let Some(names) = asking.next().await {
            all.extend(names);
        }
        all.sort_unstable();
        all.dedup();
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
