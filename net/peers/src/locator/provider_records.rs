//! Announces and finds repositories through Kademlia provider records, for compatibility. Earlier releases rely on
//! these records in a large swarm, because they lack the directories in which current releases look up repositories.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::RepositoryName;
use dockless_runtime::timeout;
use dockless_transport::{DIRECTORIES, Member};

use crate::peers::Peers;
use crate::wire::key_of;

/// Records are announced only in a swarm of at least this size.
///
/// Earlier releases need no records up to twice this size, because they ask all members. The margin covers members that
/// know more of the swarm than this node does.
const MEMBERS_MIN: usize = 16;

/// The time limit for a lookup of provider records.
const PROVIDERS_WITHIN: Duration = Duration::from_millis(300);
/// The maximum number of providers that a lookup returns.
const PROVIDERS_MAX: usize = 12;

/// How often the node looks for new repositories.
const LOOK_EVERY: Duration = Duration::from_secs(10);

/// The time after which an announcement is repeated: half of its validity.
const REPEATED_AFTER: Duration = Duration::from_secs(12 * 3600);

/// The time between two announcements, each of which sends requests to about 20 members. At this rate, 100,000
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

/// Whether a member is connected whose release finds repositories through Kademlia provider records.
fn has_earlier_releases(peers: &Peers) -> bool {
    let is_earlier = |member: &Member| member.connected && (1..DIRECTORIES).contains(&member.protocol);
    !peers.discovery.select(|member| is_earlier(member).then_some(())).is_empty()
}
