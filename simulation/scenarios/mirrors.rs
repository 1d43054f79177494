//! A swarm whose members mirror one registry.

use std::time::Duration;

use dockless_runtime::simulation::Random;
use dockless_testkit::{Content, ImageBuilder};
use futures_util::future::{join, join_all};

use super::{
    APP, Change, Fault, Group, IMAGE, Observer, PLATFORM, Seen, Upload, Users, metric, play, play_with_seed,
    swarm,
};
use crate::host::Host;

const MEMBERS: usize = 4;
const LAYER_BYTES: usize = 1 << 20;
const MIRROR: &str = "[[upstream]]\naddress = 'up.lan=http://10.0.0.60:5000'\n";

/// Starts the mirrored registry with one image.
async fn start_upstream(group: &Group, seed: u64) -> (Host, Users) {
    let upstream = Host::new(&group.world, &group.wires, 60, seed);
    upstream.start().await.unwrap();
    let mut users = Users::new(&group.setup);
    users.images[IMAGE] = ImageBuilder::new(1).with_layers(vec![Content::random(1, LAYER_BYTES)]).build();
    let push = Change::Push { repository: APP, tag: "v1", image: IMAGE, upload: Upload::Whole };
    users.change(&upstream, push).await.expect(201);
    (upstream, users)
}

async fn pull(users: &Users, host: &Host) {
    assert_eq!(Observer { users, host }.pull(&format!("up.lan/{APP}"), "v1").await, Ok(Seen::Image(IMAGE)));
}

#[test]
fn a_mirror_lists_its_copies_while_the_upstream_hangs() {
    play(swarm(1, 1), MIRROR, async |scene| {
        let (upstream, users) = start_upstream(&scene.group, 1).await;
        pull(&users, scene.group.host(0)).await;
        scene.wait(60).await;
        upstream.process().unwrap().pause();
        for seconds_max in [6, 1] {
            let began = scene.group.world.clock.monotonic();
            let listed = scene.get(0, &format!("/v2/up.lan/{APP}/tags/list")).await.expect(200);
            assert!(listed.json()["tags"][0] == "v1" && listed.header("warning").is_some());
            assert!(scene.group.world.clock.monotonic() - began < Duration::from_secs(seconds_max));
        }
    });
}

#[test]
fn a_mirror_with_a_full_disk_follows_a_tag_and_stores_it_once_there_is_room() {
    let configuration = "[[upstream]]\naddress = 'up.lan=http://10.0.0.60:5000'\nfresh_for = '1s'\n";
    for members in [1, 2] {
        play(swarm(members, members), configuration, async |scene| {
            let (upstream, users) = start_upstream(&scene.group, 1).await;
            let mirror = Observer { users: &users, host: scene.group.host(0) };
            let copy = format!("up.lan/{APP}");
            pull(&users, mirror.host).await;
            for (tag, image) in [("v1", PLATFORM), ("v1", IMAGE), ("new", IMAGE), ("v1", PLATFORM)] {
                let push = Change::Push { repository: APP, tag, image, upload: Upload::Whole };
                users.change(&upstream, push).await.expect(201);
                scene.wait(2).await;
                // Fill the disk again each time, because the mirror evicts its copies.
                scene.group.inflict(0, Fault::FullDisk { free: 0 });
                assert_eq!(mirror.pull(&copy, tag).await, Ok(Seen::Image(image)), "{tag}");
                assert_eq!(
                    scene.get(0, &format!("/v2/{copy}/manifests/{tag}")).await.header("warning"),
                    None
                );
            }

            mirror.host.repair_disk();
            scene.wait(5).await;
            assert_eq!(mirror.pull(&copy, "v1").await, Ok(Seen::Image(PLATFORM)));
            scene.wait(5).await;
            upstream.stop().await.unwrap();
            scene.wait(5).await;
            assert_eq!(mirror.pull(&copy, "v1").await, Ok(Seen::Image(PLATFORM)));
        });
    }
}

#[test]
fn a_mirror_with_a_full_disk_prefers_a_pushed_image_to_the_upstream_one() {
    let configuration = "swarm.acknowledge = 1\n[[upstream]]\naddress = 'docker.io=http://10.0.0.60:5000'\n";
    play(swarm(2, 2), configuration, async |scene| {
        let _upstream = start_upstream(&scene.group, 1).await;
        scene.group.inflict(1, Fault::FullDisk { free: 0 });
        scene.push(0, APP, "v1", PLATFORM).await;
        scene.pull(1, "v1", PLATFORM).await;
    });
}

/// The later pulls arrive when the manifest has been downloaded, but is not on a disk yet.
#[test]
fn the_upstream_sends_a_manifest_once_while_the_disks_are_slow() {
    play_with_seed(0, swarm(MEMBERS, 2), MIRROR, async |scene| {
        let (group, clock) = (&scene.group, &scene.group.world.clock);
        let (upstream, users) = start_upstream(group, 0).await;
        (0..MEMBERS).for_each(|member| group.inflict(member, Fault::HungDisk));
        let pull_in_turn = async |member: usize| {
            clock.sleep(Duration::from_millis(150 * member as u64)).await;
            pull(&users, group.host(member)).await;
        };
        let repair = async {
            clock.sleep(Duration::from_millis(700)).await;
            (0..MEMBERS).for_each(|member| group.host(member).repair_disk());
        };
        join(join_all((0..MEMBERS).map(pull_in_turn)), repair).await;
        assert_eq!(metric(&upstream, "dockless_pulled_total{content=\"manifest\"}").await, 1);
    });
}

/// Each client begins at another moment, and machines or their disks are held up briefly, as on a busy host.
#[test]
fn the_upstream_sends_a_layer_once_however_the_pulls_overlap() {
    for seed in 0..dockless_testkit::tier::count(6, 300) {
        play_with_seed(seed, swarm(MEMBERS, 2), MIRROR, async move |scene| {
            let (group, mut random) = (&scene.group, Random::new(seed));
            let (upstream, users) = start_upstream(group, seed).await;

            let mut milliseconds = |limit| Duration::from_millis(random.below(limit) as u64);
            let times = [(); MEMBERS].map(|()| [milliseconds(100), milliseconds(100), milliseconds(1_200)]);
            let (clock, users) = (&group.world.clock, &users);
            let pull = async |(member, [begin, ..]): (usize, [Duration; 3])| {
                clock.sleep(begin).await;
                pull(users, group.host(member)).await;
            };
            let hold_up = async |(member, [_, after, length]): (usize, [Duration; 3])| {
                clock.sleep(after).await;
                group.inflict(member, if (seed >> member) & 1 == 0 { Fault::HungDisk } else { Fault::Pause });
                clock.sleep(length).await;
                group.host(member).repair_disk();
                group.host(member).process().unwrap().resume();
            };
            let each = || times.into_iter().enumerate();
            join(join_all(each().map(pull)), join_all(each().map(hold_up))).await;

            let sent = metric(&upstream, "dockless_http_sent_bytes_total").await;
            assert!(
                (LAYER_BYTES..LAYER_BYTES * 3 / 2).contains(&sent),
                "seed {seed}: the upstream sent {sent} bytes"
            );
        });
    }
}
