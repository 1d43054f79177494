//! Pulls in a swarm whose members are busy, or whose links are slow, as in a rollout to many hosts.

use dockless_testkit::{Content, Image, ImageBuilder};
use futures_util::future::{join, join_all};

use super::{APP, Fault, Scene, Setup, metric, play, swarm};

const HOLDER: usize = 0;
const READER: usize = 1;

const LAYERS: usize = 12;
/// Enough to travel in pieces.
const LAYER_BYTES: usize = 100_000;
const BUSY_SECONDS: u64 = 4;

impl Scene {
    async fn begin_rollout(&self) -> Image {
        self.begin_rollout_of(ImageBuilder::new(1).layers(LAYERS, LAYER_BYTES).build(), 0).await
    }

    /// Pushes an image of which the holder then loses the first `missing` layers, and lets the reader pull its manifest.
    async fn begin_rollout_of(&self, image: Image, missing: usize) -> Image {
        self.group.settle().await.unwrap();
        // Until members have registered what they store, every search asks them.
        self.wait(90).await;
        let holder = self.group.host(HOLDER);
        for blob in image.blobs() {
            let target = format!("/v2/{APP}/blobs/uploads/?digest={}", blob.digest);
            self.users.send(holder, "POST", &target, Some(blob)).await.expect(201);
        }
        let tag = format!("/v2/{APP}/manifests/v1");
        self.users.send(holder, "PUT", &tag, Some(&image.manifest)).await.expect(201);
        for layer in &image.layers[..missing] {
            let (repository, digest) = (APP.parse().unwrap(), layer.digest.clone());
            holder.submit(dockless_meta::Command::DropBlobCopy { repository, digest }).await;
        }
        self.get(READER, &tag).await.expect(200);
        image
    }

    /// The reader downloads `layers` at once, while the members in `busy` stand still for the first seconds.
    async fn download_beside(&self, busy: &[usize], layers: &[Content]) {
        busy.iter().for_each(|member| self.group.inflict(*member, Fault::Pause));
        let downloads = layers.iter().map(async |layer| {
            let response = self.get(READER, &format!("/v2/{APP}/blobs/{}", layer.digest)).await.expect(200);
            assert!(response.body == layer.bytes);
        });
        let resume = async {
            self.wait(BUSY_SECONDS).await;
            let processes = busy.iter().filter_map(|member| self.group.host(*member).process());
            processes.for_each(|process| process.resume());
        };
        join(join_all(downloads), resume).await;
    }

    async fn requests_of_reader(&self, kind: &str) -> usize {
        metric(self.group.host(READER), &format!("dockless_swarm_requests_total{{kind=\"{kind}\"}}")).await
    }
}

#[test]
fn one_request_confirms_all_layers_of_an_image() {
    play(swarm(10, 1), "", async |scene| {
        let image = scene.begin_rollout().await;
        scene.download_beside(&[], &image.layers).await;
        assert_eq!(scene.requests_of_reader("whole-image").await, 1);
        assert_eq!(scene.requests_of_reader("blobs").await, 0);
    });
}

#[test]
fn a_layer_is_not_confirmed_by_a_holder_that_has_only_the_others() {
    play(swarm(10, 1), "", async |scene| {
        let image = scene.begin_rollout_of(ImageBuilder::new(1).layers(LAYERS, LAYER_BYTES).build(), 1).await;
        scene.download_beside(&[], &image.layers[1..]).await;
        scene.get(READER, &format!("/v2/{APP}/blobs/{}", image.layers[0].digest)).await.expect(404);
    });
}

#[test]
fn members_without_a_replica_are_not_asked_while_the_holder_is_busy() {
    play(swarm(10, 1), "", async |scene| {
        let image = scene.begin_rollout().await;
        scene.download_beside(&[HOLDER], &image.layers).await;
        let requests = scene.requests_of_reader("blobs").await;
        assert!(requests <= 2 * LAYERS, "{requests} requests to the holder and one other member");
    });
}

#[test]
fn a_replica_holder_takes_over_from_a_holder_that_stands_still() {
    play(swarm(10, 3), "", async |scene| {
        let image = scene.begin_rollout().await;
        scene.wait(5).await;
        scene.group.settle().await.unwrap();
        scene.group.inflict(HOLDER, Fault::Pause);
        let began = scene.group.world.clock.monotonic();
        scene.get(READER, &format!("/v2/{APP}/blobs/{}", image.layers[0].digest)).await.expect(200);
        assert!(scene.requests_of_reader("whole-image").await > 0, "the reader has a replica itself");
        assert!((scene.group.world.clock.monotonic() - began).as_secs() < 5);
    });
}

#[test]
fn a_member_of_a_large_swarm_waits_for_the_ticket_of_a_busy_keeper() {
    const MEMBERS: usize = 18;
    play(swarm(MEMBERS, 1), "", async |scene| {
        let image = scene.begin_rollout().await;
        let others = Vec::from_iter(READER + 1..MEMBERS);
        let download = scene.download_beside(&others, &image.layers[..1]);
        let meanwhile = async {
            scene.wait(BUSY_SECONDS - 1).await;
            metric(scene.group.host(READER), "dockless_swarm_received_bytes_total").await
        };
        let ((), received) = join(download, meanwhile).await;
        assert!(received < image.layers[0].bytes.len(), "the reader did not wait for its place");
        assert_eq!(scene.requests_of_reader("ticket").await, 1);
    });
}

#[test]
fn a_layer_that_is_fetched_ahead_stays_in_a_slow_chain() {
    const MEMBERS: usize = 8;
    play(Setup { bytes_per_second: 50_000, ..swarm(MEMBERS, 1) }, "", async |scene| {
        // The last layer is fetched ahead, and waits for the others for two minutes.
        let layers =
            (0..).zip([3_000_000, 3_000_000, 3_000_000]).map(|(seed, size)| Content::random(seed, size));
        let image =
            scene.begin_rollout_of(ImageBuilder::new(1).with_layers(layers.collect()).build(), 0).await;
        let pull = async |member: usize| {
            let download = async |layer: &Content| {
                // The client gives up after 90 seconds, and asks again.
                let target = format!("/v2/{APP}/blobs/{}", layer.digest);
                if scene.get(member, &target).await.status != 200 {
                    scene.get(member, &target).await.expect(200);
                }
            };
            scene.get(member, &format!("/v2/{APP}/manifests/v1")).await.expect(200);
            join_all(image.layers[..2].iter().map(download)).await;
            download(&image.layers[2]).await;
        };
        join_all((READER..MEMBERS).map(pull)).await;
        let sent_directly = metric(scene.group.host(HOLDER), "dockless_http_sent_bytes_total").await;
        assert!(sent_directly < 1_000_000, "{sent_directly} bytes did not travel in pieces");
    });
}

#[test]
fn a_long_chain_passes_pieces_on_while_they_arrive() {
    const MEMBERS: usize = 14;
    const PIECES: usize = 8;
    const PIECE_BYTES: usize = 256 << 10;
    /// For the lookups and the ticket, and for the first node, which receives several pieces at once.
    const SETUP_SECONDS: f64 = 3.0;
    // A piece takes a second on each link.
    play(Setup { bytes_per_second: PIECE_BYTES as u32, ..swarm(MEMBERS, 1) }, "", async |scene| {
        let image = ImageBuilder::new(1).layers(1, PIECES * PIECE_BYTES).build();
        let image = scene.begin_rollout_of(image, 0).await;
        let layer = &image.layers[0];
        let began = scene.group.world.clock.monotonic();
        let pull = async |member: usize| {
            scene.get(member, &format!("/v2/{APP}/manifests/v1")).await.expect(200);
            let response = scene.get(member, &format!("/v2/{APP}/blobs/{}", layer.digest)).await;
            assert!(response.expect(200).body == layer.bytes);
        };
        join_all((READER..MEMBERS).map(pull)).await;
        let seconds = (scene.group.world.clock.monotonic() - began).as_secs_f64();
        // Whole pieces would add a second at each of 12 hops. Three hops do, and nine add a sixteenth.
        let limit = PIECES as f64 + 3.0 + 9.0 / 16.0 + SETUP_SECONDS;
        assert!(seconds < limit, "{seconds:.1} s");
    });
}
