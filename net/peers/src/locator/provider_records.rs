//! Kademlia provider records, by which releases without directories announce and find the repositories of a large
//! swarm.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::RepositoryName;
use dockless_runtime::timeout;
use dockless_transport::{DIRECTORIES, Member};

use crate::peers::Peers;
use crate::wire::key_of;

/// The swarm size from which records are announced. Earlier releases ask all members up to twice this size; the margin
/// is for members that know more members than this node.
const MEMBERS_MIN: usize = 16;

/// The time limit for a lookup of provider records, and the number of providers that are asked.
const PROVIDERS_WITHIN: Duration = Duration::from_millis(300);
const PROVIDERS_MAX: usize = 12;

/// How often the node looks for new repositories.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// The time after which an announcement is repeated: half of its validity.
const REPEATED_AFTER: Duration = Duration::from_secs(12 * 3600);

/// The time between two announcements, each of which sends requests to some 20 members. At this rate, 100,000
/// repositories take three hours.
const PAUSE: Duration = Duration::from_millis(100);

/// Announces the repositories of this node until it leaves the swarm.
pub async fn announce_provider_records(peers: Arc<Peers>) {
    let mut announced = BTreeMap::new();
    let clock = &peers.runtime.clock;
    loop {
        clock.sleep(LOOK_EVERY).await;
        if peers.discovery.members().len() < MEMBERS_MIN || !has_earlier_releases(&peers) {
            continue;
        }
        let announced_before = std::mem::take(&mut announced);
        let mut offered = peers.engine_repositories(BTreeSet::new()).await;
        offered.extend(peers.sharing.shared_here().unwrap_or_default());
        for repository in offered {
            let now = clock.monotonic();
            let announced_at =
                announced_before.get(&repository).copied().filter(|at| now < *at + REPEATED_AFTER);
            if announced_at.is_none() {
                peers.discovery.provide(&key_of(&repository)).await;
                clock.sleep(PAUSE).await;
            }
            announced.insert(repository, announced_at.unwrap_or(now));
        }
        for gone in announced_before.keys().filter(|repository| !announced.contains_key(*repository)) {
            peers.discovery.withdraw(&key_of(gone)).await;
        }
    }
}

/// The members of earlier releases that have announced a repository. Used when there are too many members to ask all.
pub(crate) async fn find(peers: &Peers, repository: &RepositoryName) -> Vec<NodeId> {
    let mut nodes = Vec::new();
    if has_earlier_releases(peers) {
        let search = async {
            let mut found = peers.discovery.find(&key_of(repository)).await;
            while nodes.len() < PROVIDERS_MAX
                && let Some(node) = found.recv().await
            {
                nodes.push(node);
            }
        };
        // A complete lookup would wait long for members that do not respond.
        let _ = timeout(&*peers.runtime.clock, PROVIDERS_WITHIN, search).await;
    }
    nodes.retain(|node| *node != peers.discovery.id());
    nodes
}

/// Whether a member is connected whose release finds holders by Kademlia provider records.
fn has_earlier_releases(peers: &Peers) -> bool {
    let is_earlier = |member: &Member| member.connected && (1..DIRECTORIES).contains(&member.protocol);
    !peers.discovery.select(|member| is_earlier(member).then_some(())).is_empty()
}
