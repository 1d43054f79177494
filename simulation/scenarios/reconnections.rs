//! Members that connect anew, after a rotation or a restart.

use std::net::SocketAddr;
use std::time::Duration;

use dockless_runtime::Network as _;
use futures_util::future::join;
use serde_json::Value;

use super::{APP, Fault, IMAGE, Kind, Observer, PLATFORM, Setup, play, swarm};

#[test]
fn a_rotation_does_not_wait_for_a_long_download() {
    // The layer takes half a minute.
    play(Setup { bytes_per_second: 5_000, ..swarm(2, 1) }, "", async |scene| {
        scene.push(0, APP, "v1", PLATFORM).await;
        let observer = Observer { users: &scene.users, host: scene.group.host(1) };
        let rotate = async {
            scene.wait(5).await;
            assert!(scene.group.rotate(1).await);
        };
        join(observer.pull(APP, "v1"), rotate).await.0.unwrap();
        scene.group.settle().await.unwrap();
        scene.pull(1, "v1", PLATFORM).await;
    });
}

#[test]
fn a_member_that_cannot_reconnect_says_so_and_keeps_trying() {
    play(swarm(2, 1), "", async |scene| {
        let host = scene.group.host(1);
        let take_port = async {
            loop {
                match host.interface.listen(SocketAddr::new(host.name(), 5001)) {
                    Ok(listener) => return listener,
                    Err(_) => scene.group.world.clock.sleep(Duration::from_micros(50)).await,
                }
            }
        };
        let (is_rotated, listener) = join(scene.group.rotate(1), take_port).await;
        let problems = scene.admin(1, "GET", "problems", Value::Null).await.to_string();
        assert!(!is_rotated && problems.contains("address in use"), "{problems}");
        drop(listener);
        scene.group.settle().await.unwrap();
        assert!(!scene.admin(1, "GET", "problems", Value::Null).await.to_string().contains("address in use"));
    });
}

#[test]
fn a_member_is_forgotten_where_it_reconnected_while_the_clock_was_ahead() {
    play(swarm(3, 2), "", async |scene| {
        scene.group.host(2).set_clock_ahead(3_600_000);
        scene.stop(0).await;
        scene.start(0).await;
        scene.group.settle().await.unwrap();
        scene.group.host(2).set_clock_ahead(0);
        scene.wait(20).await;
        scene.group.replace_disk(0, true).await.unwrap();
        scene.wait(60).await;
        assert_eq!(scene.admin(2, "GET", "swarm", Value::Null).await["members"].as_array().unwrap().len(), 2);
    });
}

#[test]
fn a_leader_that_accepts_no_connections_hands_the_lead_over() {
    play(Setup::plain(Kind::Cluster, 3, 3), "", async |scene| {
        scene.group.inflict(0, Fault::Firewall);
        scene.group.inflict(1, Fault::Reset);
        scene.push(1, APP, "v1", IMAGE).await;
        scene.pull(2, "v1", IMAGE).await;
    });
}
