//! Clusters within the test process, over real sockets and files.

mod membership;
mod simulation;
mod volumes;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::conformance::sample;
use dockless_meta::{Command, Ledger, LedgerError};
use dockless_runtime::simulation::free_port;
use dockless_runtime::{Runtime, timeout};
use tempfile::TempDir;

use crate::{Cluster, ClusterError, Settings, Token};

/// What a loaded machine may need for what takes a second on an idle one.
const LIMIT: Duration = Duration::from_secs(60);

/// A node without a registry.
struct Node {
    directory: TempDir,
    address: SocketAddr,
    cluster: Arc<Cluster>,
}

async fn open(directory: &TempDir, address: SocketAddr) -> Arc<Cluster> {
    let settings = Settings {
        listen: vec![address],
        advertise: vec![address.to_string()],
        name: address.port().to_string(),
        ..Settings::default()
    };
    let tables = dockless_meta::Settings { cache_bytes: 4 << 20, ..dockless_meta::Settings::default() };
    let ledger = directory.path().join("ledger");
    let raft = directory.path().join("raft");
    Cluster::open(Runtime::real(), settings, ledger, tables, raft).await.unwrap()
}

impl Node {
    async fn start() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let cluster = open(&directory, address).await;
        Self { directory, address, cluster }
    }

    /// Stops the node, and starts it again over the same files.
    async fn restart(self) -> Self {
        let Self { directory, address, cluster } = self;
        cluster.ledger().stop().await.unwrap();
        drop(cluster);
        let cluster = open(&directory, address).await;
        Self { directory, address, cluster }
    }

    async fn submit(&self, command: Command) -> Result<u64, LedgerError> {
        let applied = self.cluster.ledger().submit(command).await?;
        applied.outcome.unwrap();
        Ok(applied.index)
    }

    /// Sets a tag, which must succeed.
    async fn set(&self, tag: &str, bytes: &str) -> u64 {
        self.submit(sample::put("r", bytes, &[tag])).await.unwrap()
    }

    /// Waits until this node shows a tag with this value.
    async fn has(&self, tag: &str, bytes: &str) {
        let ledger = self.cluster.ledger();
        let runtime = Runtime::real();
        let seen = async {
            loop {
                let found = ledger.view().unwrap().tag(&sample::repository("r"), &sample::tag(tag)).unwrap();
                if found == Some(sample::digest(bytes)) {
                    return;
                }
                runtime.clock.sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(&*runtime.clock, LIMIT, seen).await.unwrap_or_else(|_| panic!("{tag} does not arrive"));
    }
}

/// Waits until something holds; `what` says what is wrong if it never does.
async fn until(what: &str, holds: impl Fn() -> bool) {
    let runtime = Runtime::real();
    let wait = async {
        while !holds() {
            runtime.clock.sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(&*runtime.clock, LIMIT, wait).await.unwrap_or_else(|_| panic!("{what}"));
}

/// Three nodes, of which the first had a tag before.
async fn three() -> [Node; 3] {
    let first = Node::start().await;
    first.set("before", "one").await;
    let token = first.cluster.create().await.unwrap();
    let second = Node::start().await;
    let third = Node::start().await;
    for node in [&second, &third] {
        node.cluster.join(token.clone()).await.unwrap();
        node.has("before", "one").await;
    }
    [first, second, third]
}

fn leads(node: &Node) -> bool {
    node.cluster.member().unwrap().own_status().leads
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_one_node_takes_changes_and_members_at_any_time() {
    let first = Node::start().await;
    let token = first.cluster.create().await.unwrap();
    // Longer than the leader of several nodes may stay without an answer.
    Runtime::real().clock.sleep(Duration::from_secs(5)).await;
    assert!(leads(&first));
    first.set("later", "one").await;
    let second = Node::start().await;
    second.cluster.join(token).await.unwrap();
    second.has("later", "one").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_agree_and_go_on_when_any_of_them_stops() {
    let mut nodes = three().await.map(Some);
    for (number, node) in nodes.iter().flatten().enumerate() {
        let index = node.set("shared", &number.to_string()).await;
        // A node sees its own writes at once.
        assert!(node.cluster.ledger().view().unwrap().index() >= index);
        for other in nodes.iter().flatten() {
            other.has("shared", &number.to_string()).await;
        }
    }
    for round in 0..3 {
        let leader = nodes.iter().position(|node| leads(node.as_ref().unwrap())).unwrap();
        let stopped = nodes[leader].take().unwrap();
        stopped.cluster.ledger().stop().await.unwrap();
        let value = format!("round {round}");
        nodes[(leader + 1) % 3].as_ref().unwrap().set("shared", &value).await;
        nodes[(leader + 2) % 3].as_ref().unwrap().has("shared", &value).await;
        let back = stopped.restart().await;
        back.has("shared", &value).await;
        until("the node takes no changes", || back.cluster.ledger().check().is_ok()).await;
        nodes[leader] = Some(back);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_changes_at_a_follower_share_messages() {
    const CHANGES: u64 = 200;
    let nodes = three().await;
    let follower = nodes.iter().rev().find(|node| !leads(node)).unwrap();
    let member = follower.cluster.member().unwrap();
    let tags: Vec<String> = (0..CHANGES).map(|number| format!("t{number}")).collect();
    let indexes = futures_util::future::join_all(tags.iter().map(|tag| follower.set(tag, tag))).await;
    assert_eq!(std::collections::BTreeSet::from_iter(indexes).len(), tags.len());
    let messages = member.proposals.offers.sent.get();
    // A loaded machine may have elected this node meanwhile.
    assert!(messages < CHANGES / 2 && (messages > 0 || leads(follower)), "{messages} messages");
    for tag in &tags {
        nodes[0].has(tag, tag).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_writes_are_refused_and_reads_go_on() {
    let [first, second, third] = three().await;
    for node in [&second, &third] {
        node.cluster.ledger().stop().await.unwrap();
    }
    let refused = first.submit(sample::put("r", "lost", &["v"])).await;
    assert!(matches!(refused, Err(LedgerError::Unavailable(_))), "{refused:?}");
    assert!(matches!(first.cluster.ledger().check(), Err(LedgerError::Unavailable(_))));
    first.has("before", "one").await;
    let (second, third) = tokio::join!(second.restart(), third.restart());
    let runtime = Runtime::real();
    let healed = async {
        while first.submit(sample::put("r", "two", &["after"])).await.is_err() {
            runtime.clock.sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(&*runtime.clock, LIMIT, healed).await.unwrap();
    second.has("after", "two").await;
    third.has("after", "two").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_cannot_join_goes_on_alone() {
    let first = Node::start().await;
    let other = Node::start().await;
    let token = first.cluster.create().await.unwrap();
    assert_eq!(first.cluster.create().await.unwrap(), token);
    other.set("own", "image").await;
    let refused = other.cluster.join(token.clone()).await;
    assert!(matches!(refused, Err(ClusterError::NotEmpty)), "{refused:?}");
    let nobody = Token { addresses: vec![other.address.to_string()], ..token };
    let refused = other.cluster.join(nobody).await;
    assert!(matches!(refused, Err(ClusterError::Unreachable(_))), "{refused:?}");
    other.set("own", "another").await;
    assert!(!other.cluster.is_joined());
    let other = other.restart().await;
    other.has("own", "another").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_acknowledged_write_survives_while_leaders_come_and_go() {
    let nodes = three().await;
    let runtime = Runtime::real();
    let writers = nodes.iter().enumerate().map(|(writer, node)| async move {
        let mut acknowledged = Vec::new();
        for number in 0..60 {
            let text = format!("w{writer}-{number}");
            if node.submit(sample::put("r", &text, &[&text])).await.is_ok() {
                acknowledged.push(text);
            }
        }
        acknowledged
    });
    let changes = async {
        for _ in 0..4 {
            runtime.clock.sleep(Duration::from_millis(300)).await;
            let Some(leader) = nodes.iter().find(|node| leads(node)) else { continue };
            let member = leader.cluster.member().unwrap();
            let next = member.members().nodes.into_keys().find(|id| *id != member.id).unwrap();
            member.raft.trigger().transfer_leader(next).await.unwrap();
        }
    };
    let (acknowledged, ()) = tokio::join!(futures_util::future::join_all(writers), changes);
    let acknowledged: Vec<String> = acknowledged.into_iter().flatten().collect();
    assert!(acknowledged.len() > 100, "only {} writes were acknowledged", acknowledged.len());
    for node in &nodes {
        for text in &acknowledged {
            node.has(text, text).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_node_goes_on_alone_also_when_it_was_away() {
    let [first, second, third] = three().await;
    let id = |node: &Node| node.cluster.member().unwrap().id.to_string();
    let second_id = id(&second);
    let third_id = id(&third);
    third.cluster.ledger().stop().await.unwrap();
    second.cluster.remove(&third_id, true).await.unwrap();
    first.set("without", "third").await;
    second.has("without", "third").await;

    // It may not make itself a member again.
    let node = third.cluster.member().map(|member| member.node.clone()).unwrap_or_default();
    let refused = first.cluster.member().unwrap().changes.admit(third_id.parse().unwrap(), node, true).await;
    assert!(refused.is_err_and(|why| why.to_string().contains("was removed")));
    // It finds out when it returns.
    let third = third.restart().await;
    until("the third node is still in the cluster", || !third.cluster.is_joined()).await;
    third.set("own", "third").await;
    third.has("before", "one").await;

    first.cluster.remove(&second_id, false).await.unwrap();
    until("the second node is still in the cluster", || !second.cluster.is_joined()).await;
    second.set("own", "second").await;
    first.set("own", "first").await;
    let last = first.cluster.remove(&id(&first), true).await;
    assert!(matches!(last, Err(ClusterError::NotRemoved(_))), "{last:?}");
    let second = second.restart().await;
    second.has("own", "second").await;
    second.has("without", "third").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_can_be_removed() {
    let nodes = three().await;
    let leader = nodes.iter().position(leads).unwrap();
    let id = nodes[leader].cluster.member().unwrap().id.to_string();
    nodes[leader].cluster.remove(&id, true).await.unwrap();
    assert!(!nodes[leader].cluster.is_joined());
    let one = &nodes[(leader + 1) % 3];
    let other = &nodes[(leader + 2) % 3];
    one.set("after", "two").await;
    other.has("after", "two").await;
    assert_eq!(one.cluster.status().await.members.len(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_an_empty_disk_takes_the_place_of_the_old_one() {
    let [first, second, third] = three().await;
    third.cluster.ledger().stop().await.unwrap();
    let address = third.address;
    let old = third.cluster.member().unwrap().id;
    drop(third);
    first.set("meanwhile", "two").await;
    let directory = tempfile::tempdir().unwrap();
    let cluster = open(&directory, address).await;
    let third = Node { directory, address, cluster };
    third.cluster.join(second.cluster.token().unwrap()).await.unwrap();
    third.has("meanwhile", "two").await;
    let members = first.cluster.member().unwrap().members();
    assert_eq!((members.nodes.len(), members.nodes.contains_key(&old)), (3, false));
    // Two of the three are enough again.
    second.cluster.ledger().stop().await.unwrap();
    third.set("after", "three").await;
    first.has("after", "three").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn founders_begin_one_cluster_by_themselves_and_keep_the_images_of_one() {
    let nodes = [Node::start().await, Node::start().await, Node::start().await];
    nodes[1].set("before", "one").await;
    let addresses = nodes.iter().map(|node| node.address.to_string()).collect();
    let token = Token { secret: dockless_transport::Secret([7; 32]), addresses };
    let founding = nodes.iter().map(|node| node.cluster.found(token.clone()));
    for founded in futures_util::future::join_all(founding).await {
        founded.unwrap();
    }
    for node in &nodes {
        node.has("before", "one").await;
        assert_eq!(node.cluster.status().await.members.len(), 3);
    }
    // A restart, and a node that lost its disk, change nothing.
    nodes[0].cluster.found(token.clone()).await.unwrap();
    let [first, second, third] = nodes;
    first.cluster.ledger().stop().await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let cluster = open(&directory, first.address).await;
    let again = Node { directory, address: first.address, cluster };
    again.cluster.found(token).await.unwrap();
    again.has("before", "one").await;
    second.set("after", "two").await;
    third.has("after", "two").await;
    assert_eq!(second.cluster.status().await.members.len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_not_cut_while_a_snapshot_is_on_its_way() {
    use openraft::async_runtime::watch::WatchReceiver as _;

    let node = Node::start().await;
    node.cluster.create().await.unwrap();
    let member = node.cluster.member().unwrap();
    // The raft cuts its log only up to its latest snapshot.
    let may_cut =
        |index| member.raft.metrics().borrow_watched().snapshot.is_some_and(|last| last.index >= index);
    let hold = member.log_hold.for_snapshot();
    let index = node.set("held", "one").await;
    for number in 0..20 {
        member.raft.trigger().snapshot().await.unwrap();
        node.set("later", &number.to_string()).await;
    }
    assert!(!may_cut(index));
    drop(hold);
    member.raft.trigger().snapshot().await.unwrap();
    until("the log is never cut", || may_cut(index)).await;
}
