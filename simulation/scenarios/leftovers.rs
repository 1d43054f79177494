//! Copies that release 0.3.0 left under the short names of docker.io.

use std::time::Duration;

use dockless_meta::{Command, ManifestRecord, PutManifest};
use dockless_oci::RepositoryName;
use dockless_oci::manifest::ParsedManifest;
use dockless_testkit::{Content, Image, ImageBuilder};

use crate::host::{Caller, Host};
use crate::run::simulate;
use crate::spellings::{
    MemberSettings, MixedSwarm, PRIVATE, PUBLIC, Upstream, image_of, push, push_blobs, read,
};

const MIRROR: usize = 0;
const MEMBER: usize = 1;

/// Runs `steps` on a mirror that has cached both repositories, and two members without an upstream.
fn play(steps: impl AsyncFnOnce(&MixedSwarm) + Send + 'static) {
    simulate(1, async move |simulation| {
        let _logging = crate::seeds::log_to_test(simulation);
        let upstreams = [Upstream::WithLogin, Upstream::None, Upstream::None];
        let settings = upstreams.map(|upstream| MemberSettings { upstream, has_users: false });
        let swarm = MixedSwarm::form(simulation, 1, settings.into()).await.unwrap();
        for path in [PUBLIC, PRIVATE] {
            assert!(gives(swarm.group.host(MIRROR), path, &image_of(path).manifest).await);
        }
        steps(&swarm).await;
    });
}

/// Stores an image as a pull at a member of that release did.
async fn leave(host: &Host, name: &str, image: &Image) {
    push_blobs(host, name, image).await.unwrap();
    let Content { digest, bytes, .. } = image.manifest.clone();
    let ParsedManifest { media_type, facts, .. } = ParsedManifest::parse(&bytes, None).unwrap();
    let record = ManifestRecord { digest, media_type, bytes, facts };
    host.submit(Command::CopyManifest(PutManifest::of(RepositoryName::parse(name).unwrap(), record))).await;
}

async fn gives(host: &Host, name: &str, content: &Content) -> bool {
    let kind = if content.media_type.contains("manifest") { "manifests" } else { "blobs" };
    read(host, &Caller::Client(None), name, &format!("{kind}/{}", content.digest)).await.body == content.bytes
}

/// The numbers of the members that store a manifest.
fn holders(swarm: &MixedSwarm, name: &str, image: &Image) -> Vec<usize> {
    let name = RepositoryName::parse(name).unwrap();
    let has = |number: &usize| {
        let view = swarm.group.host(*number).view().unwrap();
        view.manifest_head(&name, &image.manifest.digest).unwrap().is_some()
    };
    swarm.group.numbers().filter(has).collect()
}

async fn wait(swarm: &MixedSwarm, seconds: u64) {
    swarm.group.world.clock.sleep(Duration::from_secs(seconds)).await;
}

/// Lets the members replicate what was left, and restarts them in turn as an upgrade does.
async fn upgrade(swarm: &MixedSwarm) {
    wait(swarm, 30).await;
    for host in swarm.group.members() {
        host.stop().await.unwrap();
        host.start().await.unwrap();
        swarm.meet().await.unwrap();
    }
    wait(swarm, 10).await;
}

#[test]
fn leftovers_hide_nothing_and_are_dropped_everywhere() {
    play(async |swarm| {
        let (mirror, member) = (swarm.group.host(MIRROR), swarm.group.host(MEMBER));
        for path in [PUBLIC, PRIVATE] {
            leave(member, path, &image_of(path)).await;
        }
        leave(mirror, PUBLIC, &image_of(PUBLIC)).await;
        read(mirror, &Caller::Client(None), PUBLIC, "manifests/1").await.expect(200);

        upgrade(swarm).await;
        let private = image_of(PRIVATE);
        for path in [PUBLIC, PRIVATE] {
            assert_eq!(holders(swarm, path, &image_of(path)), [0; 0], "{path}");
        }
        assert!(!gives(member, PRIVATE, &private.manifest).await);
        assert!(!gives(member, PRIVATE, &private.layers[0]).await);
        assert!(gives(member, PUBLIC, &image_of(PUBLIC).manifest).await);
        swarm.group.settle().await.unwrap();
    });
}

#[test]
fn pushes_beside_a_leftover_stay_also_with_its_digest() {
    play(async |swarm| {
        let member = swarm.group.host(MEMBER);
        let (public, private, own) = (image_of(PUBLIC), image_of(PRIVATE), ImageBuilder::new(3).build());
        leave(member, PRIVATE, &private).await;
        push(member, PRIVATE, "own", &own).await.unwrap();
        push(member, PUBLIC, public.manifest.digest.as_str(), &public).await.unwrap();

        upgrade(swarm).await;
        assert_eq!(holders(swarm, PRIVATE, &private), [0; 0]);
        assert!(holders(swarm, PRIVATE, &own).len() >= 2);
        assert!(holders(swarm, PUBLIC, &public).len() >= 2);

        // The owner of the private image may push it to its short name after all.
        push(member, PRIVATE, private.manifest.digest.as_str(), &private).await.unwrap();
        wait(swarm, 4_000).await;
        assert!(holders(swarm, PRIVATE, &private).len() >= 2);
        for host in swarm.group.members() {
            assert!(gives(host, PRIVATE, &private.manifest).await);
        }
    });
}

#[test]
fn a_copy_without_proof_stays() {
    play(async |swarm| {
        let unknown = ImageBuilder::new(4).build();
        leave(swarm.group.host(MEMBER), PUBLIC, &unknown).await;
        upgrade(swarm).await;
        assert!(holders(swarm, PUBLIC, &unknown).len() >= 2);
        read(swarm.group.host(MIRROR), &Caller::Client(None), PUBLIC, "manifests/1").await.expect(200);
    });
}
