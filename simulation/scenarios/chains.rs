//! Many agents or guests pull one image at once.

use std::time::Duration;

use dockless_testkit::{Content, Image, ImageBuilder};
use futures_util::future::{join, join_all};

use super::{APP, Kind, Scene, Setup, play};
use crate::front::{FRONT, Front};
use crate::host::Host;
use crate::plan::FrontKind;

/// Too many to find their places by trials.
const CACHES: u8 = 20;

const LAYER_BYTES: [usize; 3] = [2_000_000, 600_000, 1_400_000];

impl Scene {
    async fn start_caches(&self, kind: FrontKind) -> Vec<Host> {
        let mut caches = Vec::new();
        for number in FRONT..FRONT + CACHES {
            let cache = Front::at(&self.group, kind, number, 1);
            cache.connect(&self.group, &self.users).await.unwrap();
            caches.push(cache.host);
        }
        // They learn of each other with their pings.
        self.wait(35).await;
        caches
    }

    async fn push_for_caches(&self, seed: u64) -> Image {
        let layers = (seed * 10..).zip(LAYER_BYTES).map(|(seed, size)| Content::random(seed, size));
        let image = ImageBuilder::new(seed).with_layers(layers.collect()).build();
        let server = self.group.host(0);
        for blob in image.blobs() {
            let target = format!("/v2/{APP}/blobs/uploads/?digest={}", blob.digest);
            self.users.send(server, "POST", &target, Some(blob)).await.expect(201);
        }
        let tag = format!("/v2/{APP}/manifests/v{seed}");
        self.users.send(server, "PUT", &tag, Some(&image.manifest)).await.expect(201);
        image
    }

    async fn pull_layers(&self, cache: &Host, image: &Image, layers: &[Content]) {
        let manifest = format!("/v2/{APP}/manifests/{}", image.manifest.digest);
        self.users.send(cache, "GET", &manifest, None).await.expect(200);
        let download = async |layer: &Content| {
            let target = format!("/v2/{APP}/blobs/{}", layer.digest);
            let response = self.users.send(cache, "GET", &target, None).await.expect(200);
            assert!(response.body == layer.bytes);
        };
        join_all(layers.iter().map(download)).await;
    }

    /// All caches pull at once, and each must send one copy at most, to one other.
    async fn expect_chain(&self, caches: &[Host]) {
        let image = self.push_for_caches(1).await;
        self.group.wires.take_traffic();
        join_all(caches.iter().map(|cache| self.pull_layers(cache, &image, &image.layers))).await;
        let traffic = self.group.wires.take_traffic();
        let size: usize = LAYER_BYTES.iter().sum();
        for host in caches.iter().chain([self.group.host(0)]) {
            let own = traffic.iter().filter(|((from, _), _)| *from == host.name());
            let sent = Vec::from_iter(own.map(|(_, bytes)| *bytes));
            let receivers = sent.iter().filter(|bytes| **bytes > size / 5).count();
            let total: usize = sent.iter().sum();
            assert!(receivers <= 1 && total < size * 5 / 4, "{} has sent {sent:?}", host.name());
        }
    }

    /// The first cache becomes the head with one layer, and freezes while the others pull all layers.
    async fn expect_pulls_without_head(&self, caches: &[Host]) {
        self.wait(10).await;
        let image = self.push_for_caches(2).await;
        let clock = &self.group.world.clock;
        self.pull_layers(&caches[0], &image, &image.layers[1..2]).await;
        let began = clock.monotonic();
        let pulls = join_all(caches[1..].iter().map(|cache| self.pull_layers(cache, &image, &image.layers)));
        let freeze = async {
            clock.sleep(Duration::from_millis(700)).await;
            caches[0].process().unwrap().pause();
        };
        join(pulls, freeze).await;
        let took = clock.monotonic().saturating_sub(began);
        assert!(took < Duration::from_secs(30), "{took:?}");
    }
}

fn many_caches(group: Kind, kind: FrontKind) {
    play(Setup { bytes_per_second: 1_000_000, ..Setup::plain(group, 1, 1) }, "", async move |scene| {
        let caches = scene.start_caches(kind).await;
        scene.expect_chain(&caches).await;
        scene.expect_pulls_without_head(&caches).await;
    });
}

#[test]
fn many_agents_form_a_chain_and_outlive_its_head() {
    many_caches(Kind::Cluster, FrontKind::Agent);
}

#[test]
fn many_guests_form_a_chain_and_outlive_its_head() {
    many_caches(Kind::Swarm, FrontKind::Guest);
}
