//! Layers that cross slow links and air gaps as deltas.

mod air_gap;
mod outages;
mod pushes;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use dockless_oci::{Algorithm, Digest, hex, media_type};
use dockless_runtime::disk::{RealDisk, read_file, write_file_durable};
use dockless_runtime::{Disk as _, Runtime};
use dockless_testkit::command::on;
use dockless_testkit::image::random_bytes;
use dockless_testkit::layer::{Packing, file, image_of};
use dockless_testkit::machine::swarm::member;
use dockless_testkit::process::Options;
use dockless_testkit::push::with_parameter;
use dockless_testkit::wait::until;
use dockless_testkit::{Client, Content, Image, ImageBuilder, Machine, Process, pull};
use futures_util::future::join_all;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};

/// The rate of a slow link in bytes per second, at which a layer takes five seconds.
const SLOW_RATE: usize = 600_000;

/// An image of a small layer that never changes, and one of 3 MB with a file that names the version.
fn release(packing: Packing, version: u8) -> Image {
    release_of(if packing == Packing::Tar { 30 } else { 55 }, packing, version)
}

fn release_of(count: u64, packing: Packing, version: u8) -> Image {
    let text = |number| hex::encode(&random_bytes(number, 50_000));
    let mut files = Vec::from_iter((0..count).map(|number| file(&format!("lib/{number}"), text(number))));
    files.insert(20, file("version", vec![version; 100]));
    image_of(&[(packing, &[file("system", text(99))]), (packing, &files)])
}

/// A relay that counts and limits what a registry sends, and may change text in both directions.
#[derive(Default)]
struct Link {
    is_slow: AtomicBool,
    sent: AtomicUsize,
    /// Ends every connection that carries anything.
    is_cut: AtomicBool,
    /// Text, and what it becomes.
    replaced: Option<(&'static [u8], &'static [u8])>,
}

impl Link {
    async fn to(self: &Arc<Self>, registry: SocketAddr) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, link) = (listener.local_addr().unwrap(), self.clone());
        Runtime::real().spawn("link", async move {
            while let (Ok((mut node, _)), Ok(mut server)) =
                (listener.accept().await, TcpStream::connect(registry).await)
            {
                let link = link.clone();
                Runtime::real().spawn("connection", async move {
                    let ((requests, to_node), (responses, to_server)) = (node.split(), server.split());
                    tokio::select! {
                        _ = link.pass(requests, to_server) => {}
                        _ = link.pass(responses, to_node) => {}
                    }
                });
            }
        });
        address
    }

    async fn pass(&self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> std::io::Result<()> {
        let (mut buffer, clock) = (vec![0; 16 << 10], Runtime::real().clock);
        loop {
            let length = from.read(&mut buffer).await?;
            let bytes = &mut buffer[..length];
            if bytes.is_empty() || self.is_cut.load(Ordering::Relaxed) {
                return Ok(());
            }
            if let Some((text, other)) = self.replaced
                && let Some(at) = bytes.windows(text.len()).position(|part| part == text)
            {
                bytes[at..at + other.len()].copy_from_slice(other);
            }
            // Count first, because the pull may end as soon as these bytes are written.
            self.sent.fetch_add(length, Ordering::Relaxed);
            to.write_all(bytes).await?;
            if self.is_slow.load(Ordering::Relaxed) {
                clock.sleep(Duration::from_secs_f64(length as f64 / SLOW_RATE as f64)).await;
            }
        }
    }

    /// Waits until so many bytes have crossed it.
    async fn has_carried(&self, bytes: usize) {
        until("the transfer goes on", async || self.sent.load(Ordering::Relaxed) > bytes).await;
    }

    /// Makes the link slow, and returns the percentage of an image that crosses it for a pull.
    async fn share_of_pull(&self, client: &Client, repository: &str, tag: &str, image: &Image) -> usize {
        self.is_slow.store(true, Ordering::Relaxed);
        self.sent.store(0, Ordering::Relaxed);
        pull(client, repository, tag, image).await;
        self.sent.load(Ordering::Relaxed) * 100 / image.layers[1].bytes.len()
    }
}

async fn metric(client: &Client, name: &str) -> usize {
    let metrics = client.get("/metrics").send().await.expect(200).body;
    let mut lines = std::str::from_utf8(&metrics).unwrap().lines();
    lines
        .find_map(|line| line.strip_prefix(&format!("dockless_{name} ")))
        .map_or(0, |value| value.parse().unwrap())
}

async fn deltas(node: &Process, event: &str) -> usize {
    metric(&node.client(), &format!("deltas_total{{event=\"{event}\"}}")).await
}

async fn has_made(client: &Client, count: usize) {
    let made = async || metric(client, "deltas_total{event=\"made\"}").await == count;
    until("the delta is complete", made).await;
}

/// A registry with these images as `app:1` and following.
async fn registry_with(images: &[&Image]) -> Process {
    let registry = Process::start(&Options::default());
    for (tag, image) in (1..).zip(images) {
        registry.client().push_image("app", Some(&format!("{tag}")), image).await;
    }
    registry
}

/// A node behind `link` that has pulled `hub/app:1`.
async fn mirror(registry: &Process, link: &Arc<Link>, old: &Image) -> Process {
    let arguments =
        vec!["--upstream".to_owned(), format!("hub=http://{}", link.to(registry.address()).await)];
    let node = Process::start(&Options { arguments, ..Options::default() });
    link.is_slow.store(false, Ordering::Relaxed);
    pull(&node.client(), "hub/app", "1", old).await;
    node
}

/// The status of the response to a request for a delta, once that is not pending.
async fn delta_status(client: &Client, repository: &str, target: &Digest, base: &Digest) -> u16 {
    for _ in 0..30 {
        let response = client.get(&format!("/v2/{repository}/blobs/{target}.delta?base={base}")).send().await;
        if response.status != 202 {
            return response.status;
        }
    }
    panic!("the delta is still pending");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_on_a_slow_link_gets_a_delta_that_is_made_once() {
    let [old, new] = [1, 2].map(|version| release(Packing::Gzip, version));
    let (registry, link) = (registry_with(&[&old, &new]).await, Arc::new(Link::default()));
    for _ in 0..2 {
        let node = mirror(&registry, &link, &old).await;
        let percent = link.share_of_pull(&node.client(), "hub/app", "2", &new).await;
        assert!(percent < 50, "{percent} %\n{}", node.stderr());
        let saved = metric(&node.client(), "delta_saved_bytes_total").await;
        assert!(saved > new.layers[1].bytes.len() / 2, "{saved}");
        pull(&node.client(), "hub/app", "2", &new).await;
        let pulls = on(&node.data(), &["pulls", "--json"]).expect(0).json();
        assert_eq!([&pulls["images"][0]["saved"], &pulls["images"][1]["saved"]], [0, saved]);
        assert_eq!(on(&node.data(), &["pulls"]).expect(0).stdout.matches("(deltas saved ").count(), 1);
        assert_eq!((deltas(&registry, "made").await, deltas(&node, "received").await), (1, 1));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_second_delta_on_a_slow_link_begins_at_once() {
    let [old, new] = [1, 2].map(|version| release(Packing::Tar, version));
    let [small, rebuilt] = [1, 2].map(|version| {
        let files = [file("program", random_bytes(7, 400_000)), file("version", vec![version; 100])];
        image_of(&[(Packing::Tar, &[file("system", "same")]), (Packing::Tar, &files)])
    });
    let (registry, link) = (registry_with(&[&old, &new, &small, &rebuilt]).await, Arc::new(Link::default()));
    let node = mirror(&registry, &link, &old).await;
    pull(&node.client(), "hub/app", "3", &small).await;
    link.share_of_pull(&node.client(), "hub/app", "2", &new).await;
    link.share_of_pull(&node.client(), "hub/app", "4", &rebuilt).await;
    assert_eq!(deltas(&node, "received").await, 2, "the small layer ends before a measurement would");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_gets_a_delta_from_its_servers() {
    let [old, new] = [1, 2].map(|version| release(Packing::Tar, version));
    let (server, link) = (crate::agents::server(), Arc::new(Link::default()));
    let password = crate::agents::user(&server, "alice");
    let alice = server.client().with_login("alice", &password);
    alice.push_image("alice/app", Some("1"), &old).await;
    alice.push_image("alice/app", Some("2"), &new).await;
    let token = server.run(&["cluster", "token", "--agent"]).expect(0).stdout;
    let servers = format!("http://{}", link.to(server.client().address()).await);
    let [agent] = crate::agents::agents(&[("AGENT_TOKEN", &token), ("AGENT_SERVERS", &servers)]).await;
    let client = agent.client().with_login("alice", &password);
    pull(&client, "alice/app", "1", &old).await;
    let percent = link.share_of_pull(&client, "alice/app", "2", &new).await;
    assert!(percent < 50, "{percent} %\n{}", agent.process().stderr());

    // Only the cluster knows whether both layers may be read.
    let token = crate::agents::bearer(&agent.client(), ("alice", &password), "alice/app").await;
    drop(server);
    let client = agent.client();
    let status = async |path: &str| client.get(path).header("authorization", &token).send().await.status;
    let layer = format!("/v2/alice/app/blobs/{}", new.layers[1].digest);
    assert_eq!(status(&layer).await, 200);
    assert!(status(&format!("{layer}.delta?base={}", old.layers[1].digest)).await >= 500);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_usable_delta_the_whole_layer_arrives() {
    let [old, new] = [1, 2].map(|version| release(Packing::Gzip, version));
    let other = Content::new(Algorithm::Sha256, media_type::OCI_LAYER_GZIP, random_bytes(7, 2_500_000));
    let unrelated = ImageBuilder::new(1).with_layers(vec![old.layers[0].clone(), other]).build();
    let registry = registry_with(&[&old, &new, &unrelated]).await;
    let attempt = async |replaced, tag, image: &Image, failures| {
        let link = Arc::new(Link { replaced, ..Link::default() });
        let node = mirror(&registry, &link, &old).await;
        let percent = link.share_of_pull(&node.client(), "hub/app", tag, image).await;
        assert!((100..120).contains(&percent), "{percent} %");
        assert_eq!((deltas(&node, "received").await, deltas(&node, "failed").await), (0, failures));
    };
    tokio::join!(
        // Another registry takes the path for an invalid digest.
        attempt(Some((&b".delta?"[..], &b".other?"[..])), "2", &new, 0),
        attempt(Some((b"Gsha256:", b"Gsha512:")), "2", &new, 1),
        attempt(None, "3", &unrelated, 0),
    );
    assert_eq!(deltas(&registry, "discarded").await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delta_that_gives_other_bytes_never_completes_a_pull() {
    let [old, new, other] = [1, 2, 3].map(|version| release(Packing::Tar, version));
    // The difference must lie beyond what arrives before the delta.
    let mut bytes = other.layers[1].bytes.to_vec();
    bytes[2_900_000] ^= 1;
    let other = Content::new(Algorithm::Sha256, media_type::OCI_LAYER, bytes);
    let registry =
        registry_with(&[&old, &new, &ImageBuilder::new(1).with_layers(vec![other.clone()]).build()]).await;
    let (base, wanted) = (&old.layers[1].digest, &new.layers[1].digest);
    assert_eq!(delta_status(&registry.client(), "app", &other.digest, base).await, 200);
    let path =
        |target: &Digest| registry.data().join(format!("deltas/sha256-{}-{}", target.hex(), base.hex()));
    has_made(&registry.client(), 1).await;
    let delta = read_file(&RealDisk, &path(&other.digest), 1 << 20).unwrap();
    write_file_durable(&RealDisk, &path(wanted), &delta, false).unwrap();

    let link = Arc::new(Link::default());
    let node = mirror(&registry, &link, &old).await;
    link.is_slow.store(true, Ordering::Relaxed);
    node.client().get(&format!("/v2/hub/app/manifests/{}", new.manifest.digest)).send().await.expect(200);
    assert!(node.client().get(&format!("/v2/hub/app/blobs/{wanted}")).try_send().await.is_err());
    assert!(link.share_of_pull(&node.client(), "hub/app", "2", &new).await >= 100);
    assert_eq!(RealDisk.list(&node.data().join("deltas")).unwrap(), []);

    // A file that is merely damaged is made again.
    write_file_durable(&RealDisk, &path(wanted), &delta[..delta.len() - 1], false).unwrap();
    assert_eq!(delta_status(&registry.client(), "app", wanted, base).await, 200);
    has_made(&registry.client(), 2).await;
}

#[tokio::test]
async fn a_delta_needs_both_layers_in_the_repository_and_unencrypted() {
    let [old, new] = [1, 2].map(|version| release(Packing::Tar, version));
    let (base, target) = (&old.layers[1].digest, &new.layers[1].digest);
    let registry = registry_with(&[&old, &new]).await;
    let client = registry.client();
    assert_eq!(delta_status(&client, "app", target, base).await, 200);
    client.push_image("other", Some("2"), &new).await;
    assert_eq!(delta_status(&client, "other", target, base).await, 204, "the base is of another repository");
    assert_eq!(
        delta_status(&client, "other", base, target).await,
        204,
        "the target is of another repository"
    );
    let media_type = format!("{}+encrypted", media_type::OCI_LAYER);
    let encrypted =
        ImageBuilder::new(1).with_layers(vec![Content { media_type, ..old.layers[1].clone() }]).build();
    client.push_image("other", Some("1"), &encrypted).await;
    assert_eq!(delta_status(&client, "other", target, base).await, 204);
    assert_eq!(delta_status(&client, "other", base, target).await, 204);
    for query in ["base=x", "offset=-1"] {
        client.get(&format!("/v2/app/blobs/{target}.delta?{query}")).send().await.expect(400);
    }
}

#[tokio::test]
async fn an_upload_takes_a_delta_only_from_a_layer_of_its_repository() {
    let [old, new] = [1, 2].map(|version| release(Packing::Gzip, version));
    let (base, layer) = (&old.layers[1].digest, &new.layers[1]);
    let (source, target) = (registry_with(&[&old, &new]).await, registry_with(&[&old]).await);
    let (source, target, path) =
        (source.client(), target.client(), format!("/v2/app/blobs/{}", layer.digest));
    assert_eq!(source.get(&format!("{path}.similar")).send().await.expect(200).body, format!("{base}\n"));
    assert_eq!(delta_status(&source, "app", &layer.digest, base).await, 200);
    has_made(&source, 1).await;
    let delta = source.get(&format!("{path}.delta?base={base}")).send().await.expect(200);
    let append = async |repository: &str, windows: &[u8]| {
        let upload =
            target.post(&format!("/v2/{repository}/blobs/uploads/")).send().await.expect(202).location();
        let patch = target.patch(&upload).header("content-type", delta.header("content-type").unwrap());
        patch.body(windows.to_vec()).send().await
    };
    append("other", &delta.body).await.expect_error(400, "BLOB_UPLOAD_INVALID");
    append("app", &delta.body[1..]).await.expect_error(400, "BLOB_UPLOAD_INVALID");
    append("app", &delta.body.repeat(2)).await.expect_error(400, "BLOB_UPLOAD_INVALID");
    let upload = append("app", &delta.body).await.expect(202).location();
    target.put(&with_parameter(&upload, &format!("digest={}", layer.digest))).send().await.expect(201);
    assert!(target.get(&path).send().await.expect(200).body == layer.bytes);

    // An upload may have a part of the first window.
    let upload = target.post("/v2/app/blobs/uploads/").send().await.expect(202).location();
    let upload = target.patch(&upload).body(layer.bytes.slice(..1_000)).send().await.expect(202).location();
    let patch = target.patch(&upload).header("content-type", delta.header("content-type").unwrap());
    let upload = patch.body(delta.body.clone()).send().await.expect(202).location();
    target.put(&with_parameter(&upload, &format!("digest={}", layer.digest))).send().await.expect(201);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_uses_a_delta_or_else_resumes_the_layer() {
    let [old, new] = [1, 2].map(|version| release(Packing::Gzip, version));
    let source = registry_with(&[&old, &new]).await;
    let attempt = async |replaced| {
        let (node, link) = (
            registry_with(&[&old]).await,
            Arc::new(Link { replaced, is_slow: true.into(), ..Link::default() }),
        );
        let (image, data) = (format!("http://{}/app:2", link.to(source.address()).await), node.data());
        Runtime::real()
            .blocking("copy", move || on(&data, &["copy", &image, "app:2"]))
            .await
            .unwrap()
            .expect(0);
        pull(&node.client(), "app", "2", &new).await;
        link.sent.load(Ordering::Relaxed) * 100 / new.layers[1].bytes.len()
    };
    let (intact, damaged) = tokio::join!(attempt(None), attempt(Some((&b"Gsha256:"[..], &b"Gsha512:"[..]))));
    assert!(intact < 50 && damaged >= 100, "{intact} % and {damaged} %");
}

#[tokio::test]
async fn a_rule_with_a_bandwidth_limit_pushes_a_delta() {
    let [old, new] = [1, 2].map(|version| release(Packing::Gzip, version));
    let (source, target) = (registry_with(&[&old, &new]).await, registry_with(&[&old]).await);
    let rule =
        format!("[[replication]]\nname = 'ship'\nto = 'http://{}'\nbandwidth = '512KiB'", target.address());
    crate::copy::apply(&source, &rule).expect(0);
    until("it is replicated", async || crate::copy::has(&target.client(), "app:2", &new).await).await;
    pull(&target.client(), "app", "2", &new).await;
    assert!(metric(&target.client(), "delta_saved_bytes_total").await > new.layers[1].bytes.len() / 2);
}

/// Members that have `app:1`. The first one sends pieces slowly, and has `app:2`.
async fn swarm_behind_slow_member(secret: u8, zones: &[&str], old: &Image, new: &Image) -> Vec<Machine> {
    let mut members = Vec::<Machine>::new();
    for zone in zones {
        let first = members.first().map(|first| first.port());
        let limit = if first.is_none() { "1MiB" } else { "100MiB" };
        let settings = [
            ("DOCKLESS_SWARM_COPIES", "1"),
            ("DOCKLESS_SWARM_UPLOAD_LIMIT", limit),
            ("DOCKLESS_SWARM_ZONE", zone),
        ];
        members.push(member(secret, first, &settings, &[]));
    }
    for member in &members {
        member.knows(zones.len() - 1).await;
        member.client().push_image("app", Some("1"), old).await;
    }
    members[0].client().push_image("app", Some("2"), new).await;
    members
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_pass_a_delta_on_within_and_between_zones() {
    let [old, new] = [1, 2].map(|version| release_of(100, Packing::Tar, version));
    for (secret, zones) in [(59, &["a"; 5][..]), (60, &["a", "b", "b"])] {
        let members = swarm_behind_slow_member(secret, zones, &old, &new).await;
        let clients = Vec::from_iter(members[1..].iter().map(|member| member.client()));
        join_all(clients.iter().map(|client| pull(client, "app", "2", &new))).await;
        let made = join_all(members.iter().map(|member| deltas(member.process(), "made"))).await;
        assert_eq!((made[0], made.iter().sum()), (1, 1), "{zones:?}");
        let saved = join_all(clients.iter().map(|client| metric(client, "delta_saved_bytes_total"))).await;
        assert!(saved.iter().any(|saved| *saved > new.layers[1].bytes.len() / 3), "{zones:?}: {saved:?}");
    }
}
