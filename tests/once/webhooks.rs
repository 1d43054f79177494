//! One change is one event, whichever members have the webhook.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use dockless_runtime::Runtime;
use dockless_testkit::Process;
use dockless_testkit::command::on;
use dockless_testkit::process::Options;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::{Group, Kind, image, until};

/// A program that records all events, also repeated ones.
#[derive(Default)]
struct Receiver {
    is_down: AtomicBool,
    /// Each as id, text and whether it was accepted.
    events: Mutex<Vec<(String, String, bool)>>,
}

impl Receiver {
    /// Also returns the configuration of its webhook.
    async fn start() -> (Arc<Self>, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let configuration = format!("[[webhook]]\nurl = 'http://{}/'\n", listener.local_addr().unwrap());
        let receiver = Arc::new(Self::default());
        let serving = receiver.clone();
        Runtime::real().spawn("webhook receiver", async move {
            while let Ok((socket, _)) = listener.accept().await {
                // The member may have been killed.
                let _ = serving.serve(socket).await;
            }
        });
        (receiver, configuration)
    }

    async fn serve(&self, socket: TcpStream) -> std::io::Result<()> {
        let (mut socket, mut head) = (BufReader::new(socket), String::new());
        while !head.ends_with("\r\n\r\n") && socket.read_line(&mut head).await? > 0 {}
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        socket.read_exact(&mut body).await?;
        let event = serde_json::from_slice::<Value>(&body)?["events"][0].take();
        let [id, action, tag] = [&event["id"], &event["action"], &event["target"]["tag"]]
            .map(|value| value.as_str().unwrap_or("-"));
        let is_accepted = !self.is_down.load(Ordering::Relaxed);
        self.events.lock().unwrap().push((id.to_owned(), format!("{action} {tag}"), is_accepted));
        let status = if is_accepted { 200 } else { 503 };
        let answer = format!("HTTP/1.1 {status} \r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
        socket.get_mut().write_all(answer.as_bytes()).await
    }

    /// The accepted events, once there is `last`.
    async fn until(&self, last: &str) -> Vec<String> {
        let accepted = || -> Vec<String> {
            let events = self.events.lock().unwrap();
            events.iter().filter(|(.., is_accepted)| *is_accepted).map(|(_, text, _)| text.clone()).collect()
        };
        until(last, async || accepted().iter().any(|text| text == last)).await;
        accepted()
    }

    /// The number of different ids, also of refused events.
    fn ids(&self) -> usize {
        self.events.lock().unwrap().iter().map(|(id, ..)| id).collect::<BTreeSet<_>>().len()
    }
}

/// Pushes, pulls and deletes at all members. A member delivers in order, so its last push shows that nothing else came.
async fn each_change_is_one_event(group: &Group, receiver: &Receiver) {
    let mut expected = Vec::new();
    let mut expect = async |event: String| {
        expected.push(event.clone());
        assert_eq!(receiver.until(&event).await, expected);
    };
    for (seed, node) in (0..).zip(group.running()) {
        node.client().push_image("team/app", Some(&format!("v{seed}")), &image(seed)).await;
        expect(format!("push v{seed}")).await;
    }
    for node in group.running() {
        node.client().get("/v2/team/app/tags/list").send().await.expect(200);
        node.client().get("/v2/team/app/manifests/v0").send().await.expect(200);
        node.client().push_image("team/app", Some("v1"), &image(1)).await;
    }
    group.node(2).client().delete("/v2/team/app/manifests/v0").send().await.expect(202);
    expect("delete v0".to_owned()).await;
    for (seed, node) in (10..).zip(group.running()) {
        node.client().push_image("team/other", Some(&format!("v{seed}")), &image(seed)).await;
        expect(format!("push v{seed}")).await;
    }
    assert_eq!(receiver.ids(), expected.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_swarm_with_the_webhook_in_every_file_sends_each_change_once() {
    let (receiver, hook) = Receiver::start().await;
    let hook = format!("[swarm]\ncopies = 2\n{hook}");
    each_change_is_one_event(&Group::start(Kind::Swarm, &[&hook, &hook, &hook]).await, &receiver).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_webhook_in_the_shared_settings_of_a_swarm_gets_each_change_once() {
    let ((receiver, hook), group) = (Receiver::start().await, Group::start(Kind::Swarm, &["", "", ""]).await);
    group.machines[0].apply_settings(&hook);
    each_change_is_one_event(&group, &receiver).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_webhook_of_one_member_gets_the_changes_of_the_whole_swarm() {
    let ((receiver, hook), single) = (Receiver::start().await, "[swarm]\ncopies = 1\n");
    let group = Group::start(Kind::Swarm, &[single, &format!("{single}{hook}"), single]).await;
    each_change_is_one_event(&group, &receiver).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletions_at_a_member_without_a_replica_are_events() {
    let (receiver, hook) = Receiver::start().await;
    let hook = format!("[swarm]\ncopies = 1\n{hook}");
    let group = Group::start(Kind::Swarm, &[&hook, &hook]).await;
    let (holder, other) = (group.node(0).client(), group.node(1));
    for seed in 0..3 {
        holder.push_image("team/app", Some(&format!("v{seed}")), &image(seed)).await;
    }
    receiver.until("push v2").await;
    other.client().delete("/v2/team/app/manifests/v0").send().await.expect(202);
    receiver.until("delete v0").await;
    let manifest = format!("/v2/team/app/manifests/{}", image(1).manifest.digest);
    other.client().delete(&manifest).send().await.expect(202);
    receiver.until("delete -").await;
    on(&other.data(), &["rm", "--yes", "team/app"]).expect(0);
    receiver.until("delete v2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_webhook_of_a_follower_gets_the_changes_of_the_whole_cluster() {
    let (receiver, hook) = Receiver::start().await;
    each_change_is_one_event(&Group::start(Kind::Cluster, &["", &hook, &hook]).await, &receiver).await;
}

async fn an_event_outlives_the_member_that_took_the_push(kind: Kind) {
    let (receiver, hook) = Receiver::start().await;
    let acknowledge = if kind == Kind::Swarm { "[swarm]\nacknowledge = 3\n" } else { "" };
    let hook = format!("{acknowledge}{hook}");
    let mut group = Group::start(kind, &[&hook, &hook, &hook]).await;
    receiver.is_down.store(true, Ordering::Relaxed);
    group.node(0).client().push_image("team/app", Some("v1"), &image(1)).await;
    until("the event is tried", async || receiver.ids() == 1).await;
    group.machines[0].kill();
    receiver.is_down.store(false, Ordering::Relaxed);
    receiver.until("push v1").await;
    group.machines[0].start();
    group.wait_until_ready().await;
    group.node(0).client().push_image("team/app", Some("v2"), &image(2)).await;
    receiver.until("push v2").await;
    assert_eq!(receiver.ids(), 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_event_outlives_the_leader_of_a_cluster() {
    an_event_outlives_the_member_that_took_the_push(Kind::Cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: the others wait 15 s for the lost member"]
async fn an_event_outlives_the_member_of_a_swarm_that_took_the_push() {
    an_event_outlives_the_member_that_took_the_push(Kind::Swarm).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_by_retention_is_one_event_in_a_swarm() {
    let (receiver, hook) = Receiver::start().await;
    let hook = format!("{hook}tags = ['v*']\n[[gc.retention]]\nrepositories = 'team/app'\nkeep_newest = 1\n");
    let group = Group::start(Kind::Swarm, &[&hook, &hook]).await;
    for seed in [1, 2] {
        group.node(0).client().push_image("team/app", Some(&format!("v{seed}")), &image(seed)).await;
    }
    for (seed, node) in (3..).zip(group.running()) {
        on(&node.data(), &["gc"]).expect(0);
        node.client().push_image("team/other", Some(&format!("v{seed}")), &image(seed)).await;
        receiver.until(&format!("push v{seed}")).await;
    }
    assert_eq!(receiver.until("push v4").await, ["push v1", "push v2", "delete v1", "push v3", "push v4"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_sends_no_events_for_what_it_caches() {
    let ((receiver, hook), upstream) = (Receiver::start().await, Process::start(&Options::default()));
    upstream.client().push_image("library/app", Some("cached"), &image(1)).await;
    let mirror = format!("{hook}[[upstream]]\naddress = 'docker.io=http://{}'\n", upstream.address());
    let group = Group::apart(Kind::Swarm, &[&mirror]);
    group.next().get("/v2/docker.io/library/app/manifests/cached").send().await.expect(200);
    group.next().push_image("team/app", Some("v1"), &image(2)).await;
    assert_eq!(receiver.until("push v1").await, ["push v1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ids_are_not_used_again_after_a_restore() {
    let (receiver, hook) = Receiver::start().await;
    // Two nodes with the same history are at the same command, like a node and its restored backup.
    let group = Group::apart(Kind::Swarm, &[&hook, &hook]);
    for node in group.running() {
        node.client().push_image("team/app", Some("v1"), &image(1)).await;
    }
    until("both events have their own id", async || receiver.ids() == 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "writes the settings like a user")]
async fn a_restored_copy_sends_and_replicates_nothing_until_it_is_live() {
    let (receiver, hook) = Receiver::start().await;
    let [original, target] = [(); 2].map(|()| Process::start(&Options::default()));
    let [settings, backup] = ["settings.toml", "backup"].map(|name| original.directory().path().join(name));
    let rule = format!("[[replication]]\nname = 'r'\nto = 'http://{}'\n", target.address());
    std::fs::write(&settings, hook + &rule).unwrap();
    on(&original.data(), &["settings", "apply", settings.to_str().unwrap()]).expect(0);
    on(&original.data(), &["backup", backup.to_str().unwrap()]).expect(0);
    let restored = |options: &[&str]| {
        let directory = Arc::new(tempfile::tempdir().unwrap());
        on(&directory.path().join("data"), &[&["restore", backup.to_str().unwrap()], options].concat())
            .expect(0);
        Process::start_in(directory, &Options::default())
    };
    let is_copied = async |tag: &str| {
        target.client().get(&format!("/v2/team/app/manifests/{tag}")).send().await.status == 200
    };
    let has_problem = |node: &Process| on(&node.data(), &["status"]).stdout.contains("restore --live");

    let drill = Process::start_in(restored(&[]).kill(), &Options::default());
    drill.client().push_image("team/app", Some("drill"), &image(1)).await;
    on(&drill.data(), &["replicate", "r"]).assert_stderr("restored copy");
    // By the time that this one has done both, the drill would have too.
    let live = restored(&["--live"]);
    live.client().push_image("team/app", Some("live"), &image(2)).await;
    until("the push is copied", async || is_copied("live").await).await;
    assert_eq!(receiver.until("push live").await, ["push live"]);
    assert!(!is_copied("drill").await && has_problem(&drill) && !has_problem(&live));

    on(&drill.data(), &["restore", "--live"]).expect(0);
    assert!(!has_problem(&drill));
    receiver.until("push drill").await;
    until("the earlier push is copied", async || is_copied("drill").await).await;
}
