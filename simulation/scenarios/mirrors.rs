//! A swarm whose members mirror one registry.

use std::time::Duration;

use bytes::Bytes;
use dockless_runtime::simulation::Random;
use dockless_testkit::{Content, ImageBuilder};
use futures_util::future::{join, join_all};

use super::{APP, Caller, Fault, IMAGE, play_with_seed, swarm};
use crate::host::Host;

const MEMBERS: usize = 4;
const LAYER_BYTES: usize = 1 << 20;

/// Each client begins at another moment, and machines or their disks are held up briefly, as on a busy host.
#[test]
fn the_upstream_sends_a_layer_once_however_the_pulls_overlap() {
    for seed in 0..dockless_testkit::tier::count(6, 300) {
        play_with_seed(
            seed,
            swarm(MEMBERS, 2),
            "[[upstream]]\naddress = 'up.lan=http://10.0.0.60:5000'\n",
            async move |scene| {
                let (group, mut random) = (&scene.group, Random::new(seed));
                let upstream = Host::new(&group.world, &group.wires, 60, seed);
                upstream.start().await.unwrap();
                let mut users = super::Users::new(&group.setup);
                users.images[IMAGE] =
                    ImageBuilder::new(1).with_layers(vec![Content::random(1, LAYER_BYTES)]).build();
                let push = super::Change::Push {
                    repository: APP,
                    tag: "v1",
                    image: IMAGE,
                    upload: super::Upload::Whole,
                };
                users.change(&upstream, push).await.expect(201);

                let mut milliseconds = |limit| Duration::from_millis(random.below(limit) as u64);
                let times =
                    [(); MEMBERS].map(|()| [milliseconds(100), milliseconds(100), milliseconds(1_200)]);
                let (clock, users) = (&group.world.clock, &users);
                let pull = async |(member, [begin, ..]): (usize, [Duration; 3])| {
                    clock.sleep(begin).await;
                    let observer = super::Observer { users, host: group.host(member) };
                    assert_eq!(
                        observer.pull(&format!("up.lan/{APP}"), "v1").await,
                        Ok(super::Seen::Image(IMAGE))
                    );
                };
                let hold_up = async |(member, [_, after, length]): (usize, [Duration; 3])| {
                    clock.sleep(after).await;
                    group.inflict(
                        member,
                        if (seed >> member) & 1 == 0 { Fault::HungDisk } else { Fault::Pause },
                    );
                    clock.sleep(length).await;
                    group.host(member).repair_disk();
                    group.host(member).process().unwrap().resume();
                };
                let each = || times.into_iter().enumerate();
                join(join_all(each().map(pull)), join_all(each().map(hold_up))).await;

                let metrics =
                    upstream.send(&Caller::Owner, "GET", "/metrics", &[], Bytes::new()).await.expect(200);
                let metrics = String::from_utf8_lossy(&metrics.body);
                let lines = metrics.lines().filter(|line| line.starts_with("dockless_http_sent_bytes_total"));
                let sent: usize =
                    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<usize>().unwrap()).sum();
                assert!(
                    (LAYER_BYTES..LAYER_BYTES * 3 / 2).contains(&sent),
                    "seed {seed}: the upstream sent {sent} bytes"
                );
            },
        );
    }
}
