//! Pulls beside members and registries that vanish, freeze, trickle or withhold.

use super::*;

const ONE_COPY: (&str, &str) = ("DOCKLESS_SWARM_COPIES", "1");

const LIMITED: (&str, &str) = ("DOCKLESS_SWARM_UPLOAD_LIMIT", "1MiB");
const LAYER_BYTES: usize = 8 << 20;

/// Far more than these pulls take, and less than waiting for the bad peer would.
const PULLED_WITHIN: Duration = Duration::from_secs(30);

const MIRRORED: &str = "hub.example/app";

async fn in_time<T>(puller: &Machine, work: impl Future<Output = T>) -> T {
    let done = dockless_runtime::timeout(&RealClock::new(), PULLED_WITHIN, Box::pin(work)).await;
    done.unwrap_or_else(|_| panic!("it waits too long\n{}", puller.process().stderr()))
}

/// Does `work` while a member with the limit of 1 MiB/s trickles: after its first bytes it runs only for moments, and
/// would take more than a minute for a layer.
async fn while_trickling<T>(sender: &Machine, puller: &Machine, work: impl Future<Output = T>) -> T {
    let client = puller.client();
    let trickling = async {
        let has_begun = async || counter(&client, "dockless_swarm_received_bytes_total").await > 100_000;
        until("no bytes come from the member", has_begun).await;
        for (signal, millis) in [(Signal::STOP, 800), (Signal::CONT, 20)].into_iter().cycle() {
            sender.process().signal(signal);
            let_pass(Duration::from_millis(millis)).await;
        }
    };
    let done = tokio::select! {
        done = in_time(puller, work) => done,
        () = trickling => panic!("the cycle has ended"),
    };
    sender.process().signal(Signal::CONT);
    done
}

/// The number of downloads that have left a sender for a faster one.
async fn overtaken(member: &Machine) -> usize {
    let metrics = member.client().get("/metrics").send().await.expect(200).body;
    let lines = std::str::from_utf8(&metrics).unwrap().lines();
    let counts = lines.filter(|line| line.contains("answer=\"overtaken\""));
    counts.map(|line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap()).sum()
}

/// A registry with an image, a mirror that has pulled it and has this setting, and a mirror that has not.
async fn mirrors(secret: u8, image: &Image, setting: (&str, &str)) -> (Process, Machine, Machine) {
    let registry = Process::start(&Options::default());
    registry.client().push_image("app", Some("v1"), image).await;
    let arguments = ["--upstream", &format!("hub.example=http://{}", registry.address())];
    let holder = member(secret, None, &[setting, ONE_COPY], &arguments);
    pull(&holder.client(), MIRRORED, "v1", image).await;
    let puller = member(secret, Some(holder.port()), &[ONE_COPY], &arguments);
    puller.knows(1).await;
    (registry, holder, puller)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_leaves_a_member_that_trickles_and_remembers_it() {
    let image = ImageBuilder::new(1).layers(3, LAYER_BYTES / 2).build();
    let (_registry, holder, puller) = mirrors(231, &image, LIMITED).await;
    while_trickling(&holder, &puller, Box::pin(pull(&puller.client(), MIRRORED, "v1", &image))).await;
    assert!(overtaken(&puller).await < 3, "{}", puller.process().stderr());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_trickles_is_still_used_when_the_upstream_freezes() {
    let layers =
        [(1, LAYER_BYTES), (2, 70_000)].map(|(seed, size)| dockless_testkit::Content::random(seed, size));
    let image = ImageBuilder::new(8).with_layers(layers.into()).build();
    let (registry, holder, puller) = mirrors(237, &image, LIMITED).await;
    let client = puller.client();
    client.get(&format!("/v2/{MIRRORED}/manifests/v1")).send().await.expect(200);
    let [large, small] = [0, 1].map(|at| format!("/v2/{MIRRORED}/blobs/{}", image.layers[at].digest));
    while_trickling(&holder, &puller, Box::pin(client.get(&large).send())).await.expect(200);
    registry.signal(Signal::STOP);
    let answer = in_time(&puller, client.get(&small).send()).await;
    assert!(answer.body == image.layers[1].bytes, "{}", puller.process().stderr());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_upstream_sends_the_rest_of_a_layer_whose_sender_freezes() {
    let image = ImageBuilder::new(2).layers(1, 2 * LAYER_BYTES).build();
    let (_registry, holder, puller) = mirrors(232, &image, (LIMITED.0, "4MiB")).await;
    let client = puller.client();
    let freezing = async {
        let has_begun = async || counter(&client, "dockless_swarm_received_bytes_total").await > 1 << 20;
        until("no bytes come from the holder", has_begun).await;
        holder.process().signal(Signal::STOP);
    };
    in_time(&puller, futures_util::future::join(pull(&client, MIRRORED, "v1", &image), freezing)).await;
    let from_upstream = counter(&client, "dockless_upstream_received_bytes_total").await;
    assert!((1 << 20..16 << 20).contains(&from_upstream), "{from_upstream} bytes are not the rest");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_vanished_member_delays_one_layer_and_is_used_again_when_it_returns() {
    let old = ImageBuilder::new(3).layers(20, 100_000).build();
    let (registry, holder, puller) = mirrors(233, &old, ONE_COPY).await;
    let (new, client) = (ImageBuilder::new(4).layers(20, 100_000).build(), puller.client());
    registry.client().push_image("app", Some("v2"), &new).await;
    holder.process().signal(Signal::STOP);
    in_time(&puller, pull(&client, MIRRORED, "v2", &new)).await;
    holder.process().signal(Signal::CONT);
    let path = format!("/v2/{MIRRORED}/blobs/{}", old.layers[0].digest);
    let before = counter(&client, "dockless_upstream_requests_total").await;
    let before = AtomicU64::new(before);
    let is_found_on_the_member = async || {
        client.head(&path).send().await.expect(200);
        let requests = counter(&client, "dockless_upstream_requests_total").await;
        before.swap(requests, Ordering::Relaxed) == requests
    };
    until("the member is not asked again", is_found_on_the_member).await;
    pull(&client, MIRRORED, "v1", &old).await;
    assert!(counter(&client, "dockless_swarm_received_bytes_total").await >= 1_000_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_trickles_gives_way_to_the_first_holder() {
    let source = member(234, None, &[ONE_COPY], &[]);
    let relay = member(234, Some(source.port()), &[LIMITED, ONE_COPY], &[]);
    let puller = member(234, Some(source.port()), &[ONE_COPY], &[]);
    relay.knows(2).await;
    puller.knows(2).await;
    let image = ImageBuilder::new(5).layers(2, LAYER_BYTES).build();
    source.client().push_image("app", Some("v1"), &image).await;
    pull(&relay.client(), "app", "v1", &image).await;
    while_trickling(&relay, &puller, Box::pin(pull(&puller.client(), "app", "v1", &image))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_does_not_wait_for_a_member_that_withholds() {
    let registry = Process::start(&Options::default());
    let image = ImageBuilder::new(6).layers(12, 100_000).build();
    registry.client().push_image("app", Some("v1"), &image).await;
    let arguments = ["--upstream", &format!("hub.example=http://{}", registry.address())];
    let puller = member(235, None, &[ONE_COPY], &arguments);
    // It is alive, and never answers a request for content.
    let answers = |_: &str, path: &str| {
        let is_content = ["/blobs/", "/manifests/", "/fetch"].iter().any(|part| path.contains(part));
        (!is_content).then(Reply::missing)
    };
    let withholder = MaliciousMember::start(235, puller.port(), Arc::new(answers)).await;
    puller.knows(1).await;
    in_time(&puller, pull(&puller.client(), MIRRORED, "v1", &image)).await;
    let asked = withholder.asked.lock().unwrap().clone();
    let for_content = asked.iter().filter(|line| line.contains("/blobs/") || line.contains("/manifests/"));
    assert!((1..6).contains(&for_content.count()), "{asked:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pull_and_its_retries_fail_soon_if_the_only_holder_is_frozen() {
    let [source, puller] = swarm_of(236, &[ONE_COPY]).await;
    let image = ImageBuilder::new(7).layers(1, 300_000).build();
    source.client().push_image("app", Some("v1"), &image).await;
    let (client, path) = (puller.client(), format!("/v2/app/blobs/{}", image.layers[0].digest));
    pull_manifest(&client, &image).await;
    source.process().signal(Signal::STOP);
    let attempts = async {
        for _ in 0..3 {
            client.get(&path).send().await.expect(503);
        }
    };
    in_time(&puller, attempts).await;
    source.process().signal(Signal::CONT);
    until("the holder is not used again", async || client.get(&path).send().await.status == 200).await;
}
