//! Reads and merges the lists of repositories and tags of other members, and of this node's container engines.
//!
//! The *catalog* is the list of all repositories. A member is *lost* if it is unreachable without having left the swarm.

use std::collections::{BTreeMap, BTreeSet};

use dockless_meta::NodeId;
use dockless_oci::RepositoryName;
use dockless_overlay::table::{MEMBERS_MAX, NEIGHBOURS, closest};
use dockless_registry::{Checked, Error, Freshness, NamesError, Page, Principal};
use dockless_transport::Member;
use futures_util::StreamExt as _;

use super::Peers;
use crate::calls::{self, Outgoing};
use crate::wire::{Hint, Names, Surroundings};

/// The maximum number of entries that are read from one member, for a list that is fetched as a whole.
pub const LISTED_MAX: usize = 100_000;

/// The number of members that are asked for a list at the same time.
const LISTED_AT_ONCE: usize = 48;

/// The number of lost members that one member reports.
const LOST_MAX: usize = 64;

/// The merged lists of some members.
#[derive(Default)]
struct Merged {
    /// The merged entries. `next` is the earliest point at which the list of some member was cut off.
    page: Page<String>,
    answered: usize,
    failed: Vec<Member>,
    /// The neighbours and the lost members that each answer has named.
    surroundings: Vec<Surroundings>,
}

impl Peers {
    /// The repositories after `last` that the members share, in byte order, without duplicates. Each member is asked
    /// until it has returned `limit` entries.
    pub async fn page_of_repositories(
        &self,
        last: Option<&str>,
        limit: usize,
    ) -> Checked<Page<RepositoryName>> {
        let mut merged = Merged::default();
        let mut members = self.connected();
        let mut asked = BTreeSet::new();
        let mut reported_lost = BTreeMap::new();
        // Ask in rounds, each time the neighbours that the last answers named. A node knows only a part of a large
        // swarm, but every storage member is known to its neighbours.
        while !members.is_empty() && asked.len() + members.len() <= MEMBERS_MAX {
            asked.extend(members.iter().map(|member| member.node));
            self.read_lists(&mut merged, &members, &calls::ListRepositories::request(), last, limit).await;
            let mut named = BTreeSet::new();
            for Surroundings { neighbours, lost } in merged.surroundings.drain(..) {
                let contacts = neighbours.into_iter().take(NEIGHBOURS).filter_map(Hint::contact);
                for contact in contacts {
                    let is_unasked = !asked.contains(&contact.node) && !self.is_gone(&contact.node);
                    if is_unasked && named.insert(contact.node) {
                        self.discovery.introduce(&contact);
                    }
                }
                let lost = lost.into_iter().take(LOST_MAX);
                reported_lost
                    .extend(lost.filter_map(|(id, seen_ms)| Some((id.parse::<NodeId>().ok()?, seen_ms))));
            }
            members = named.iter().map(|node| self.member(node)).collect();
        }
        reported_lost.retain(|node, _| !asked.contains(node));
        let completeness = if members.is_empty() {
            self.completeness_of_catalog(&merged, reported_lost)
        } else {
            Err(NamesError::TooManyMembers(MEMBERS_MAX))
        };
        let names = merged.page.items.iter().filter_map(|name| RepositoryName::parse(name).ok());
        let items = names.filter(|name| self.sharing.is_shared(name)).collect();
        Checked::new(Page { items, next: merged.page.next }, completeness.map_err(Error::from))
    }

    /// Whether a member that another one has named cannot be asked: it is this node, has left, or is known to be away.
    fn is_gone(&self, node: &NodeId) -> bool {
        let member = self.discovery.member(node);
        *node == self.discovery.id()
            || member.map_or(self.departures.has_left(node), |member| !member.is_reachable())
    }

    /// See [`dockless_registry::Names::confirm_catalog`].
    pub fn confirm_catalog(&self) -> Result<Freshness, NamesError> {
        let answered = self.discovery.select(|member| member.is_reachable().then_some(())).len();
        self.completeness_of_catalog(&Merged { answered, ..Merged::default() }, BTreeMap::new())
    }

    /// Fails if the catalog may be incomplete.
    ///
    /// No node has an index of all repositories. So if `swarm.copies` storage members were lost together, they may have
    /// had all replicas of some repository. `lost` has the members that others report as lost, and when each was last
    /// seen.
    fn completeness_of_catalog(
        &self,
        merged: &Merged,
        mut lost: BTreeMap<NodeId, u64>,
    ) -> Result<Freshness, NamesError> {
        let own_id = self.discovery.id();
        let now_ms = self.runtime.clock.unix_ms();
        lost.retain(|node, _| {
            *node != own_id && self.discovery.member(node).is_none() && !self.departures.has_left(node)
        });
        lost.extend(self.lost_members());
        lost.extend(
            merged.failed.iter().filter(|member| !member.is_cache).map(|member| (member.node, now_ms)),
        );
        let has_no_answer = merged.answered == 0;
        if has_no_answer && !self.is_only_member() && (self.is_cache() || self.discovery.members().is_empty())
        {
            Err(NamesError::NotConnected)
        } else if self.were_lost_together(lost.into_iter()) || self.lacks_engines(merged) {
            Err(NamesError::ListersUnreachable)
        } else if has_no_answer && !self.is_only_member() {
            Ok(Freshness::Unconfirmed)
        } else {
            Ok(Freshness::Current)
        }
    }

    /// Whether a member that failed to answer offers images of container engines. No other member lists these images,
    /// because they have no replicas.
    fn lacks_engines(&self, merged: &Merged) -> bool {
        merged.failed.iter().any(|member| self.statuses.had_engines(&member.node))
    }

    /// What a member needs to know, besides the repositories of this node, to complete its catalog.
    pub fn surroundings(&self) -> Surroundings {
        let storage = self.discovery.select(|member| {
            (member.is_reachable() && !member.is_cache).then_some((member.node, member.position))
        });
        let neighbours = closest(self.position, storage.into_iter(), NEIGHBOURS);
        let lost = self.lost_members().into_iter().take(LOST_MAX);
        Surroundings {
            neighbours: neighbours.iter().map(|node| Hint::of(&self.member(node))).collect(),
            lost: lost.map(|(node, seen_ms)| (node.to_string(), seen_ms)).collect(),
        }
    }

    /// The tags that the engines of some members have for a repository, in byte order.
    pub async fn engine_tags_of(
        &self,
        members: &[Member],
        repository: &RepositoryName,
    ) -> Checked<Vec<String>> {
        let mut merged = Merged::default();
        let request = calls::ListEngineTags::request(repository);
        self.read_lists(&mut merged, members, &request, None, LISTED_MAX).await;
        if self.lacks_engines(&merged) {
            return Checked::new(merged.page.items, Err(NamesError::ListersUnreachable.into()));
        }
        Checked::current(merged.page.items)
    }

    /// Reads the lists of members after `last`, page by page until each has returned `limit` entries, and adds them to
    /// `merged`.
    async fn read_lists(
        &self,
        merged: &mut Merged,
        members: &[Member],
        request: &Outgoing<Names>,
        last: Option<&str>,
        limit: usize,
    ) {
        let read_list = async |member: &Member| {
            let mut list = Names { next: last.map(str::to_owned), ..Names::default() };
            loop {
                let mut request = request.clone();
                if let Some(after) = list.next.take() {
                    request = request.with("after", escaped(&after));
                }
                let Ok(page) = self.client.json(&member.node, request).await else {
                    return Err(Box::new(member.clone()));
                };
                let Some(Names { names, next, surroundings }) = page else { return Ok(list) };
                list.names.extend(names);
                (list.next, list.surroundings) = (next, surroundings);
                if list.next.is_none() || list.names.len() >= limit {
                    return Ok(list);
                }
            }
        };
        let lists: Vec<_> = members.iter().map(read_list).collect();
        let mut asking = futures_util::stream::iter(lists).buffer_unordered(LISTED_AT_ONCE);
        while let Some(list) = asking.next().await {
            match list {
                Ok(list) => {
                    merged.answered += 1;
                    merged.page.items.extend(list.names);
                    merged.page.next = merged.page.next.take().into_iter().chain(list.next).min();
                    merged.surroundings.extend(list.surroundings);
                }
                Err(member) => merged.failed.push(*member),
            }
        }
        merged.page.items.sort_unstable();
        merged.page.items.dedup();
    }

    /// The shared repositories of engines and of another registry that runs beside this node.
    ///
    /// If one of these sources does not respond, the repositories in `before` are kept, because the source may still
    /// have them.
    pub(crate) async fn engine_repositories(
        &self,
        before: BTreeSet<RepositoryName>,
    ) -> BTreeSet<RepositoryName> {
        let mut offered = BTreeSet::new();
        for engine in &self.engines {
            match engine.repositories(&Principal::Anonymous).await {
                Ok(names) => offered.extend(names),
                Err(_) => offered.extend(before.iter().cloned()),
            }
        }
        offered.retain(|repository| self.sharing.is_shared(repository));
        offered
    }
}

/// Percent-encodes a client's text as the value of a query parameter. Valid names stay as they are.
fn escaped(text: &str) -> String {
    let escape = |byte: u8| {
        let is_plain = byte.is_ascii_alphanumeric() || b"._-/".contains(&byte);
        if is_plain { char::from(byte).to_string() } else { format!("%{byte:02X}") }
    };
    text.bytes().map(escape).collect()
}
