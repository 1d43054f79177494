//! Images of many layers that several members pull.

use std::sync::atomic::AtomicBool;

use super::*;

const ONE_COPY: [(&str, &str); 1] = [("DOCKLESS_SWARM_COPIES", "1")];

/// What a node logs when it leaves an exchange because no pieces come.
const STALLED: &str = "the piece exchange stalled";

/// The short id, as in the labels of metrics.
fn label(member: &Machine) -> String {
    member.id()[..8].to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_layers_are_passed_on_and_spare_the_source() {
    // Of one piece, and of three.
    const LAYERS: [(usize, usize); 2] = [(12, 200_000), (4, 600_000)];
    let source = member(96, None, &[("DOCKLESS_SWARM_UPLOAD_LIMIT", "1MiB"), ONE_COPY[0]], &[]);
    let pullers: Vec<Machine> = (0..4).map(|_| member(96, Some(source.port()), &ONE_COPY, &[])).collect();
    for puller in &pullers {
        puller.knows(4).await;
    }
    let (clients, source_label) = (pullers.iter().map(Machine::client).collect::<Vec<_>>(), [label(&source)]);
    let mut before = 0;
    for (count, bytes) in LAYERS {
        let (image, tag) = (ImageBuilder::new(bytes as u64).layers(count, bytes).build(), bytes.to_string());
        source.client().push_image("app", Some(&tag), &image).await;
        join_all(clients.iter().map(|client| pull(client, "app", &tag, &image))).await;
        let received = join_all(clients.iter().map(|client| received_from(client, &source_label))).await;
        let sent = received.iter().sum::<u64>() - before;
        // Without an exchange, it would send four copies.
        assert!(
            sent < 3 * (count * bytes) as u64,
            "the source sent {sent} bytes of {count} layers of {bytes}"
        );
        before += sent;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "the files of a real process")]
async fn later_layers_are_fetched_ahead_and_earlier_ones_are_not() {
    let [source, puller] = swarm_of(92, &ONE_COPY).await;
    let image = ImageBuilder::new(1).layers(7, 300_000).build();
    source.client().push_image("app", Some("v1"), &image).await;
    let client = puller.client();
    pull_manifest(&client, &image).await;
    // The engine has the first three layers.
    for layer in &image.layers[3..5] {
        let answer = client.get(&format!("/v2/app/blobs/{}", layer.digest)).send().await.expect(200);
        assert!(answer.body == layer.bytes);
    }
    let store = puller.data().join("store");
    let stored =
        || image.layers.iter().map(|layer| blob_path(&store, &layer.digest).exists()).collect::<Vec<_>>();
    puller.wait_for("the last layers arrive", |_| stored()[3..] == [true; 4]).await;
    assert_eq!(stored()[..3], [false; 3]);
    assert_eq!(counter(&client, "dockless_swarm_received_bytes_total").await, 4 * 300_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_layer_whose_pieces_do_not_come_is_sent_whole_while_others_refuse() {
    let [puller, _bystander] = swarm_of(93, &ONE_COPY).await;
    let image = ImageBuilder::new(2).layers(1, 5 << 20).build();
    let layer = image.layers[0].clone();
    let pieces = (Pieces::Withheld, layer.bytes.len() as u64, Arc::default());
    let answers = move |_: &str, path: &str| {
        Some(if path.contains(layer.digest.as_str()) {
            Reply::of(layer.bytes.clone())
        } else {
            Reply::missing()
        })
    };
    let _holder = MaliciousMember::run((93, puller.port()), [202; 32], Arc::new(answers), Some(pieces)).await;
    puller.knows(2).await;
    let answer = puller.client().get(&format!("/v2/app/blobs/{}", image.layers[0].digest)).send().await;
    assert!(answer.status == 200 && answer.body == image.layers[0].bytes, "{}", puller.process().stderr());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_waits_for_its_turn_as_long_as_it_shares_the_holder_with_another() {
    let [puller, other] = swarm_of(249, &ONE_COPY).await;
    let layer = dockless_testkit::Content::random(9, 5 << 20);
    let (bytes, digest) = (layer.bytes.clone(), layer.digest.clone());
    let is_idle = Arc::new(AtomicBool::new(false));
    let sends = is_idle.clone();
    let answers = move |method: &str, path: &str| {
        let has_it = path.contains(digest.as_str()) && (method == "HEAD" || sends.load(Ordering::Relaxed));
        Some(if has_it { Reply::of(bytes.clone()) } else { Reply::missing() })
    };
    // To its neighbours, it looks like a holder whose link is full with pieces for others.
    let pieces = (Pieces::Withheld, layer.bytes.len() as u64, Arc::default());
    let holder = MaliciousMember::run((249, puller.port()), [203; 32], Arc::new(answers), Some(pieces)).await;
    puller.knows(2).await;
    other.knows(2).await;
    let downloads = || {
        let asked = holder.asked.lock().unwrap();
        asked.iter().filter(|line| line.starts_with("GET /peer/v1/blobs/")).count()
    };
    let waiting = async {
        // A member may try a download before it has met the other one.
        let_pass(Duration::from_secs(6)).await;
        let before = downloads();
        let_pass(Duration::from_secs(10)).await;
        assert_eq!(downloads(), before, "{}", puller.process().stderr());
        other.process().signal(Signal::KILL);
        is_idle.store(true, Ordering::Relaxed);
    };
    let (path, clients) = (format!("/v2/app/blobs/{}", layer.digest), [puller.client(), other.client()]);
    let killed = clients[1].get(&path).try_send();
    let (answer, _, ()) = futures_util::future::join3(clients[0].get(&path).send(), killed, waiting).await;
    assert!(answer.status == 200 && answer.body == layer.bytes, "{}", puller.process().stderr());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn layers_stay_in_the_exchange_while_they_wait_for_a_slow_link() {
    let source = member(188, None, &[("DOCKLESS_SWARM_UPLOAD_LIMIT", "1MiB"), ONE_COPY[0]], &[]);
    let puller = member(188, Some(source.port()), &ONE_COPY, &[]);
    puller.knows(1).await;
    // The last one begins after about 17 seconds.
    let image = ImageBuilder::new(6).layers(72, 250_000).build();
    source.client().push_image("app", Some("v1"), &image).await;
    let client = puller.client();
    pull_manifest(&client, &image).await;
    let paths: Vec<_> = image.layers.iter().map(|layer| format!("/v2/app/blobs/{}", layer.digest)).collect();
    let answers = join_all(paths.iter().map(|path| client.get(path).send())).await;
    let log = puller.process().stderr();
    assert!(answers.iter().zip(&image.layers).all(|(answer, layer)| answer.body == layer.bytes), "{log}");
    assert!(!log.contains(STALLED), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pull_waits_for_a_holder_that_is_too_busy_to_answer() {
    let [source, puller] = swarm_of(95, &ONE_COPY).await;
    let image = ImageBuilder::new(3).layers(1, 300_000).build();
    source.client().push_image("app", Some("v1"), &image).await;
    let client = puller.client();
    pull_manifest(&client, &image).await;
    source.process().signal(Signal::STOP);
    let pulling = client.get(&format!("/v2/app/blobs/{}", image.layers[0].digest)).send();
    let resuming = async {
        let_pass(Duration::from_secs(7)).await;
        source.process().signal(Signal::CONT);
    };
    let (answer, ()) = futures_util::future::join(pulling, resuming).await;
    assert!(answer.status == 200 && answer.body == image.layers[0].bytes, "{}", puller.process().stderr());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pull_succeeds_although_the_holder_always_misses_the_first_time_limit() {
    let puller = member(184, None, &ONE_COPY, &[]);
    let image = ImageBuilder::new(4).layers(1, 10_000).build();
    let layer = image.layers[0].clone();
    let answers = move |method: &str, path: &str| {
        let delay = Duration::from_secs(if method == "GET" { 6 } else { 0 });
        let has_it = path.contains(layer.digest.as_str());
        Some(if has_it { Reply { delay, ..Reply::of(layer.bytes.clone()) } } else { Reply::missing() })
    };
    let _holder = MaliciousMember::start(184, puller.port(), Arc::new(answers)).await;
    puller.knows(1).await;
    let answer = puller.client().get(&format!("/v2/app/blobs/{}", image.layers[0].digest)).send().await;
    assert!(answer.status == 200 && answer.body == image.layers[0].bytes, "{}", puller.process().stderr());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_upstream_sends_the_rest_of_a_layer_whose_only_holder_dies() {
    let registry = Process::start(&Options::default());
    let image = ImageBuilder::new(5).layers(1, 16 << 20).build();
    registry.client().push_image("app", Some("v1"), &image).await;
    let arguments = ["--upstream", &format!("hub.example=http://{}", registry.address())];
    let holder = member(186, None, &[("DOCKLESS_SWARM_UPLOAD_LIMIT", "1MiB"), ONE_COPY[0]], &arguments);
    pull(&holder.client(), "hub.example/app", "v1", &image).await;
    let puller = member(186, Some(holder.port()), &ONE_COPY, &arguments);
    puller.knows(1).await;
    let client = puller.client();
    client.get("/v2/hub.example/app/manifests/v1").send().await.expect(200);
    // Otherwise the upstream might win the hedged request.
    registry.signal(Signal::STOP);
    let pulling = client.get(&format!("/v2/hub.example/app/blobs/{}", image.layers[0].digest)).send();
    let killing = async {
        let has_begun = async || counter(&client, "dockless_swarm_received_bytes_total").await > 1 << 20;
        until("no bytes come from the holder", has_begun).await;
        registry.signal(Signal::CONT);
        drop(holder);
    };
    let (answer, ()) = futures_util::future::join(pulling, killing).await;
    let log = puller.process().stderr();
    assert!(answer.status == 200 && answer.body == image.layers[0].bytes, "{log}");
    assert!(log.contains("resuming it from the next source"), "{log}");
    let from_upstream = counter(&client, "dockless_upstream_received_bytes_total").await;
    assert!((1 << 20..16 << 20).contains(&from_upstream), "{from_upstream} bytes are not the rest");
}

/// The TCP connections to a port of the loopback address, also those that were closed within the last minute.
#[expect(clippy::disallowed_methods, reason = "the kernel's table of sockets")]
fn connections_to(port: u16) -> usize {
    let (table, address) =
        (std::fs::read_to_string("/proc/net/tcp").unwrap(), format!("0100007F:{port:04X}"));
    table.lines().filter(|line| line.split_whitespace().nth(2) == Some(&address)).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn asking_for_many_layers_at_once_opens_no_connection_for_each() {
    let [source, other, puller] = swarm_of(183, &ONE_COPY).await;
    let image = ImageBuilder::new(1).layers(40, 1_000).build();
    source.client().push_image("app", Some("v1"), &image).await;
    let client = puller.client();
    for reader in [&other.client(), &client] {
        pull_manifest(reader, &image).await;
    }
    let before = connections_to(other.port());
    let paths: Vec<_> = image.layers.iter().map(|layer| format!("/v2/app/blobs/{}", layer.digest)).collect();
    for answer in join_all(paths.iter().map(|path| client.get(path).send())).await {
        answer.expect(200);
    }
    let opened = connections_to(other.port()).saturating_sub(before);
    assert!(opened < 8, "{opened} connections to a member that has no layer");
}
