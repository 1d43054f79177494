//! Discovery of members, over TCP on loopback.

use std::net::SocketAddr;
use std::time::Duration;

use dockless_runtime::simulation::free_port;
use dockless_runtime::{Runtime, timeout};
use futures_util::future::join_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::{Discovery, Former, Incoming, NodeKey, Secret, Settings};

/// The time limit for what takes some milliseconds on an idle machine.
const LIMIT: Duration = Duration::from_secs(60);

fn settings(number: u8, secret: u8, bootstrap: &[SocketAddr]) -> Settings {
    Settings {
        secret: Secret([secret; 32]),
        former: Vec::new(),
        note: crate::SecretNote::default(),
        key: NodeKey::from_seed([number; 32]),
        listen: vec![free_address()],
        advertise: Vec::new(),
        bootstrap: bootstrap.iter().map(ToString::to_string).collect(),
        remembered: Vec::new(),
        mdns: false,
        name: format!("node-{number}"),
        accounts: false,
        shares_accounts: false,
        is_cache: false,
        is_agent: false,
        zone: String::new(),
        upstreams: Vec::new(),
    }
}

fn free_address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], free_port()))
}

async fn start(settings: &Settings) -> (Discovery, Incoming) {
    Discovery::start(&Runtime::real(), settings.clone()).await.unwrap()
}

async fn wait_for(discovery: &Discovery, what: &str, holds: impl Fn(&Discovery) -> bool) {
    let mut changes = discovery.changes();
    let clock = Runtime::real().clock;
    let waited = timeout(&*clock, LIMIT, async {
        while !holds(discovery) {
            // The description of a member arrives after the connection and does not cause a notification.
            let _ = timeout(&*clock, Duration::from_millis(50), changes.changed()).await;
        }
    });
    assert!(waited.await.is_ok(), "{what}: {:?}", discovery.members());
}

fn connected(discovery: &Discovery) -> usize {
    discovery.members().iter().filter(|member| member.connected).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_know_one_address_find_all_members() {
    let first = settings(1, 7, &[]);
    let mut nodes = vec![start(&first).await];
    let mut last = first.listen[0];
    for number in 2..=5 {
        let next = settings(number, 7, &[last]);
        last = next.listen[0];
        nodes.push(start(&next).await);
    }
    for (node, _) in &nodes {
        wait_for(node, "all are connected", |node| connected(node) == 4).await;
    }
    wait_for(&nodes[0].0, "names are known", |node| {
        node.members().iter().all(|member| member.name.starts_with("node-"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_of_an_old_release_is_lost_until_it_is_upgraded() {
    let first = settings(1, 7, &[]);
    let (a, _incoming) = start(&first).await;
    let second = settings(2, 7, &first.listen);
    // The upstreams end the description, so this word replaces the node's own.
    let (old, _) = start(&Settings { upstreams: vec!["hub protocol=4".to_owned()], ..second.clone() }).await;
    let node = old.id();
    wait_for(&a, "it is refused", |a| a.is_refused(&node) && connected(a) == 0).await;
    assert!(a.member(&node).unwrap().incompatibility("b").is_some());
    assert!(a.reach(&node).await.is_none());
    assert!(a.connect(&node).await.is_err() && a.open_stream(&node).await.is_err());

    // Neither node connects again, although each would have done so by now.
    wait_for(&old, "it is connected", |old| connected(old) == 1).await;
    let sessions = || [a.member(&node), old.member(&a.id())].map(|member| member.unwrap().session_ms);
    let before = sessions();
    Runtime::real().clock.sleep(Duration::from_secs(5)).await;
    assert_eq!((sessions(), connected(&a), connected(&old)), (before, 0, 1));

    old.close();
    let (_upgraded, _) = start(&Settings { listen: vec![free_address()], ..second }).await;
    wait_for(&a, "it is admitted", |a| a.member(&node).is_some_and(|member| member.is_ready())).await;
    assert!(a.connect(&node).await.is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_members_can_use_http_on_the_port() {
    let first = settings(1, 7, &[]);
    let (a, mut incoming) = start(&first).await;
    let (b, _) = start(&settings(2, 7, &first.listen)).await;
    let (outsider, _) = start(&settings(3, 8, &first.listen)).await;
    wait_for(&b, "they are connected", |node| connected(node) == 1).await;
    let mut client = b.connect(&a.id()).await.unwrap();
    client.write_all(b"hello").await.unwrap();
    client.flush().await.unwrap();
    let mut server = incoming.next().await.unwrap();
    assert_eq!(server.node, b.id());
    let mut heard = [0; 5];
    server.stream.read_exact(&mut heard).await.unwrap();
    assert_eq!(&heard, b"hello");
    assert!(outsider.connect(&a.id()).await.is_err());
    assert_eq!((connected(&outsider), connected(&a)), (0, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn http_streams_that_arrive_at_once_are_all_accepted() {
    let first = settings(1, 7, &[]);
    let (a, mut incoming) = start(&first).await;
    let (b, _) = start(&settings(2, 7, &first.listen)).await;
    wait_for(&b, "they are connected", |node| connected(node) == 1).await;
    let clock = Runtime::real().clock;
    for _ in 0..10 {
        let open = (0..32_u8).map(|number| {
            let b = &b;
            let node = a.id();
            async move {
                let mut stream = b.open_stream(&node).await.unwrap();
                stream.write_u8(number).await.unwrap();
                stream.flush().await.unwrap();
                stream
            }
        });
        let streams = join_all(open).await;
        let accept = async {
            let mut numbers = Vec::new();
            while numbers.len() < streams.len() {
                numbers.push(incoming.next().await.unwrap().stream.read_u8().await.unwrap());
            }
            numbers.sort_unstable();
            numbers
        };
        assert_eq!(timeout(&*clock, LIMIT, accept).await, Ok((0..32).collect()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_member_is_found_without_the_bootstrap_node() {
    let first = settings(1, 7, &[]);
    let (introducer, _) = start(&first).await;
    let second = settings(2, 7, &first.listen);
    let third = settings(3, 7, &first.listen);
    let (b, _) = start(&second).await;
    let (c, _) = start(&third).await;
    wait_for(&b, "all are connected", |node| connected(node) == 2).await;
    wait_for(&c, "all are connected", |node| connected(node) == 2).await;
    let remembered = c.members();
    drop(introducer);
    drop(c);
    wait_for(&b, "both are gone", |node| connected(node) == 0).await;
    let (c, _) = start(&Settings { remembered, bootstrap: Vec::new(), ..third }).await;
    wait_for(&c, "the other is found again", |node| connected(node) == 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_learn_a_new_secret_unless_excluded() {
    let members = vec![NodeKey::from_seed([2; 32]).id()];
    let former = Former {
        secret: Secret([7; 32]),
        members,
        excluded: Vec::new(),
        successor: "the new token".to_owned(),
    };
    let now = Settings { former: vec![former], ..settings(1, 8, &[]) };
    let (_a, _) = start(&now).await;
    for (number, expected) in [(2, Some("the new token".to_owned())), (3, None)] {
        let mut known = crate::Member::new(now.key.id());
        known.addresses = now.listen.clone();
        let old = Settings { remembered: vec![known.clone()], ..settings(number, 7, &[]) };
        let (old, _) = start(&old).await;
        assert_eq!(old.ask_about_secret(&known).await.map(|report| report.successor), expected, "{number}");
        assert_eq!(connected(&old), 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_learns_a_new_secret_from_an_unknown_member_that_has_asked() {
    let restored = settings(2, 7, &[]);
    let former = Former {
        secret: restored.secret.clone(),
        members: vec![restored.key.id()],
        excluded: Vec::new(),
        successor: "the new token".to_owned(),
    };
    // Questions on loopback come from 127.0.0.1, and both nodes need the same port.
    let listen = vec![SocketAddr::from(([127, 0, 0, 2], free_port()))];
    let same_port = vec![SocketAddr::from(([127, 0, 0, 1], listen[0].port()))];
    let known = crate::Member { addresses: listen.clone(), ..crate::Member::new(restored.key.id()) };
    let (old, _) = start(&Settings { advertise: listen.clone(), listen, ..restored }).await;
    let (new, _) = start(&Settings { former: vec![former], listen: same_port, ..settings(1, 8, &[]) }).await;

    assert!(new.ask_about_secret(&known).await.is_some());
    let askers = old.take_unknown_askers();
    assert_eq!(Vec::from_iter(askers.iter().map(|asker| asker.node)), [new.id()]);
    assert_eq!(old.ask_about_secret(&askers[0]).await.unwrap().successor, "the new token");
    assert!(old.take_unknown_askers().is_empty());
}
