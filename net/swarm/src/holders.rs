//! Chooses the members to ask for a repository.

use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::RepositoryName;
use dockless_runtime::timeout;
use dockless_transport::Member;

use crate::swarm::Running;

/// With up to this many connected members, all are asked. That costs each of them some 50 µs, and makes announcements
/// unnecessary.
pub(crate) const ASK_ALL_MAX: usize = 32;

/// In a larger swarm, the time limit for a lookup of further members.
const LOOKUP_MAX: Duration = Duration::from_millis(300);

/// The maximum number of members that are asked there.
const FOUND_MAX: usize = 12;

/// The number of close members that are asked there besides the keepers, since new keepers may not have their copies yet.
const FORMER_KEEPERS: usize = 4;

/// How long only the likeliest member is asked, before all others are.
pub(crate) const ASKED_ALONE_FOR: Duration = Duration::from_millis(200);

/// The key under which members announce that they have a repository.
pub(crate) fn key_of(repository: &RepositoryName) -> Vec<u8> {
    format!("repository:{repository}").into_bytes()
}

impl Running {
    /// The connected members, the nearest ones first.
    pub(crate) fn connected(&self) -> Vec<Member> {
        let mut members = self.discovery.members();
        members.retain(|member| member.connected);
        members.sort_by_key(|member| (!self.is_near(member), member.round_trip.unwrap_or(Duration::MAX)));
        members
    }

    /// Whether a member is in the zone of this node. All are, if this node has none.
    pub(crate) fn is_near(&self, member: &Member) -> bool {
        let own = &self.sharing.settings.zone;
        own.is_empty() || member.zone == *own
    }

    /// A member has content of a repository.
    pub(crate) fn has_content(&self, node: NodeId, repository: &RepositoryName) {
        self.likeliest.insert(repository.clone(), node);
    }

    /// That of `members` which had content of the repository last. When many members pull an image that only one has, asking
    /// all of them each time would take longer than the first pieces.
    pub(crate) fn likeliest<'a>(
        &self,
        repository: &RepositoryName,
        members: &'a [Member],
    ) -> Option<&'a Member> {
        let node = self.likeliest.get(repository)?;
        members.iter().find(|member| member.node == node && member.connected)
    }

    /// Members that may have content of a repository.
    pub(crate) async fn holders(&self, repository: &RepositoryName) -> Vec<Member> {
        let mut members = self.connected();
        let mut nodes = self.asked.changing(repository, self.runtime.clock.monotonic());
        if members.len() > ASK_ALL_MAX {
            members.clear();
            // These may be far from the key and not have announced the repository yet.
            let senders = self.copies.senders(repository);
            nodes.extend(self.likeliest.get(repository));
            nodes.extend(&senders);
            if senders.is_empty() {
                nodes.extend(self.look_up_holders(repository).await);
            } else {
                nodes.extend(self.close_members(repository));
            }
        } else {
            nodes.extend(self.copies.senders(repository));
            nodes.retain(|node| self.discovery.member(node).is_none() && !self.membership.has_left(node));
        }
        nodes.remove(&self.discovery.id());
        members.extend(nodes.iter().map(|node| self.member(node)));
        members
    }

    /// A member by its id, even if nothing else is known of it.
    pub(crate) fn member(&self, node: &NodeId) -> Member {
        self.discovery.member(node).unwrap_or_else(|| Member::new(*node))
    }

    fn close_members(&self, repository: &RepositoryName) -> Vec<NodeId> {
        self.discovery.closest_connected(&key_of(repository), self.sharing.settings.copies + FORMER_KEEPERS)
    }

    /// The members close to the key of a repository, and some that announced it. The lookup also connects to close members.
    pub(crate) async fn look_up_holders(&self, repository: &RepositoryName) -> Vec<NodeId> {
        let key = key_of(repository);
        let mut nodes = self.close_members(repository);
        let search = async {
            let mut found = self.discovery.find(&key).await;
            while nodes.len() < FOUND_MAX
                && let Some(node) = found.recv().await
            {
                if !nodes.contains(&node) {
                    nodes.push(node);
                }
            }
        };
        // The members found until then are enough. A complete lookup would wait long for members that do not respond.
        let _ = timeout(&*self.runtime.clock, LOOKUP_MAX, search).await;
        nodes.extend(self.close_members(repository));
        nodes
    }
}
