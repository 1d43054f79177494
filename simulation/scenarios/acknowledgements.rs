//! When a swarm with default settings acknowledges a push: beside a slow link, a full disk, or a lost member.

use bytes::Bytes;
use dockless_testkit::{Image, ImageBuilder, Response};

use super::{APP, Fault, IMAGE, Scene, Setup, play, shown, swarm};

const CONTAINERD: &str = "docker/29.6.0 containerd-client/2.3.0+unknown";
const CRANE: &str = "crane/v0.20.6 go-containerregistry/v0.20.6";
const KO: &str = "ko/0.18.0 go-containerregistry/v0.20.6";

fn slow_swarm(members: usize) -> Setup {
    Setup { bytes_per_second: 50_000, ..swarm(members, members) }
}

impl Scene {
    /// Uploads the blobs of a new image to member 0, after all members have met.
    async fn upload(&self, bytes: usize) -> Image {
        self.push(0, APP, "v1", IMAGE).await;
        self.group.settle().await.unwrap();
        let image = ImageBuilder::new(77).layers(1, bytes).build();
        for blob in image.blobs() {
            let target = format!("/v2/{APP}/blobs/uploads/?digest={}", blob.digest);
            self.users.send(self.group.host(0), "POST", &target, Some(blob)).await.expect(201);
        }
        image
    }

    async fn put_as(&self, agent: &str, query: &str, image: &Image) -> Response {
        let headers = [("user-agent", agent), ("content-type", image.manifest.media_type.as_str())];
        let (caller, target) = (self.users.caller("root"), format!("/v2/{APP}/manifests/v2{query}"));
        self.group.host(0).send(&caller, "PUT", &target, &headers, image.manifest.bytes.clone()).await
    }

    /// The status of the request after which a client skips a push.
    async fn check_as(&self, agent: &str) -> u16 {
        let headers = [("user-agent", agent), ("accept", "application/vnd.oci.image.manifest.v1+json, */*")];
        let (caller, target) = (self.users.caller("root"), format!("/v2/{APP}/manifests/v2"));
        self.group.host(0).send(&caller, "HEAD", &target, &headers, Bytes::new()).await.status
    }

    async fn expect_image_without_member_0(&self, image: &Image) {
        self.group.inflict(0, Fault::Kill);
        assert!(self.group.numbers().skip(1).any(|number| self.group.host(number).has_files_of(image)));
        self.wait(2).await;
        assert_eq!(
            self.get(1, &format!("/v2/{APP}/manifests/v2")).await.expect(200).body,
            image.manifest.bytes
        );
    }

    fn seconds(&self) -> u64 {
        self.group.world.clock.monotonic().as_secs()
    }
}

#[test]
fn a_push_waits_for_its_copy_across_a_slow_link() {
    for members in [2, 3] {
        play(slow_swarm(members), "", async |scene| {
            let image = scene.upload(3_000_000).await;
            let began = scene.seconds();
            let response = scene.put_as("containerd/1.7.24", "", &image).await.expect(201);
            assert!(scene.seconds() - began > 20, "the link is not slow");
            assert_eq!(response.header("warning"), None);
            scene.expect_image_without_member_0(&image).await;
        });
    }
}

#[test]
fn a_push_waits_for_its_copy_across_a_congested_line() {
    // The pauses meet different moments of the heartbeats.
    for pause in 30..36 {
        play(swarm(2, 2), "", async move |scene| {
            let image = scene.upload(100_000).await;
            scene.group.queue_line(&[0]);
            scene.wait(pause).await;
            assert_eq!(scene.put_as(CRANE, "", &image).await.expect(201).header("warning"), None);
            assert!(scene.group.host(1).has_files_of(&image), "after {pause} s");
        });
    }
}

#[test]
fn containerd_is_answered_in_time_while_a_copy_takes_minutes() {
    play(Setup { bytes_per_second: 20_000, ..slow_swarm(2) }, "", async |scene| {
        let image = scene.upload(6_000_000).await;
        let (mut query, mut statuses) = (String::new(), Vec::new());
        while statuses.last() != Some(&201) {
            let began = scene.seconds();
            let response = scene.put_as(CONTAINERD, &query, &image).await;
            assert!(scene.seconds() - began < 30 && statuses.len() < 20, "{statuses:?}");
            query = response.header("location").unwrap_or_default().to_owned();
            statuses.push(response.status);
        }
        assert_eq!(statuses[..11], [307, 307, 307, 307, 307, 307, 307, 307, 307, 408, 307]);
        scene.expect_image_without_member_0(&image).await;
    });
}

#[test]
fn a_push_is_refused_and_not_skipped_while_the_other_disk_is_full() {
    play(swarm(2, 2), "", async |scene| {
        let image = scene.upload(1_000_000).await;
        scene.group.host(1).fill_disk(300 << 10);
        let refusal = shown(&scene.put_as(CRANE, "", &image).await.expect(503));
        assert!(refusal.contains("could store a copy") && refusal.contains("full"), "{refusal}");
        for agent in [CONTAINERD, CRANE, KO] {
            assert_eq!(scene.check_as(agent).await, 404, "{agent}");
        }
        scene.group.host(1).repair_disk();
        assert_eq!(scene.check_as(KO).await, 200);
        scene.expect_image_without_member_0(&image).await;
    });
}

#[test]
fn another_member_takes_the_copy_of_a_holder_that_fails() {
    for fault in [Fault::FullDisk { free: 300 << 10 }, Fault::HungDisk, Fault::PowerCut] {
        // One of the two is the holder.
        for broken in [1, 2] {
            play(swarm(3, 2), "", async move |scene| {
                let image = scene.upload(1_000_000).await;
                scene.group.inflict(broken, fault);
                assert_eq!(scene.put_as(CRANE, "", &image).await.expect(201).header("warning"), None);
                assert!(scene.group.host(3 - broken).has_files_of(&image), "{fault:?} at {broken}");
            });
        }
    }
}

#[test]
fn a_push_succeeds_with_one_copy_once_the_last_member_is_lost() {
    play(slow_swarm(2), "", async |scene| {
        let image = scene.upload(3_000_000).await;
        let lose = async {
            scene.wait(15).await;
            scene.group.inflict(1, Fault::PowerCut);
        };
        let (response, ()) = futures_util::future::join(scene.put_as(CRANE, "", &image), lose).await;
        assert_eq!(response.expect(201).header("dockless-unconfirmed"), Some("one_copy"));
    });
}
