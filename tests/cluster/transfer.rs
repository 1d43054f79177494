//! The transfer of the cluster's state over a link that keeps breaking.

#![expect(clippy::disallowed_methods, reason = "a proxy beside real processes, with threads of its own")]

use std::io::{self, Read as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dockless_testkit::command::on;
use dockless_testkit::image::random_bytes;
use dockless_testkit::machine::Kind;
use dockless_testkit::wait::until;
use dockless_testkit::{ImageBuilder, Machine};
use serde_json::json;

/// A connection ends after so many bytes: one piece of a snapshot, and a part of the next.
const CARRIED_MAX: u64 = 3 << 19;

/// Passes connections on to `target`. Returns its address, and the number of connections that it has cut.
fn breaking_proxy(target: String) -> (String, Arc<AtomicUsize>) {
    let (listener, cuts) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(AtomicUsize::new(0)));
    let (address, counted) = (listener.local_addr().unwrap().to_string(), Arc::downgrade(&cuts));
    std::thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let Some(cuts) = counted.upgrade() else { return };
            let Ok(far) = TcpStream::connect(&target) else { continue };
            std::thread::spawn(move || {
                std::thread::scope(|scope| {
                    scope.spawn(|| (io::copy(&mut &far, &mut &near), near.shutdown(Shutdown::Both)));
                    let carried = io::copy(&mut (&near).take(CARRIED_MAX), &mut &far);
                    cuts.fetch_add(
                        usize::from(carried.is_ok_and(|bytes| bytes == CARRIED_MAX)),
                        Ordering::Relaxed,
                    );
                    let _closed = far.shutdown(Shutdown::Write);
                });
            });
        }
    });
    (address, cuts)
}

#[tokio::test]
async fn an_interrupted_snapshot_resumes_also_after_a_restart() {
    let (mut leader, mut joiner) = (Machine::new(Kind::Cluster), Machine::new(Kind::Cluster));
    leader.start();
    // Together a snapshot of more than 6 MB.
    let large = |seed| {
        let filler = dockless_oci::hex::encode(&random_bytes(seed, 1_000_000));
        ImageBuilder::new(seed).member("annotations", json!({ "filler": filler })).build()
    };
    for seed in 0..6 {
        leader.push(&format!("v{seed}"), &large(seed)).await;
    }
    let (address, cuts) = breaking_proxy(joiner.address.clone());
    joiner.set("DOCKLESS_CLUSTER_ADVERTISE", &address);
    joiner.start();
    let (data, token) = (joiner.data(), leader.token("create"));
    // It fails when its node is killed.
    let joining = std::thread::spawn(move || on(&data, &["cluster", "join", &token]));
    until("the link does not break", async || cuts.load(Ordering::Relaxed) >= 3).await;
    joiner.kill();
    joining.join().unwrap();
    let later = ImageBuilder::new(9).build();
    leader.push("later", &later).await;
    joiner.start();
    joiner.pull("later", &later).await;
    joiner.pull("v5", &large(5)).await;
    // One for each whole piece, and perhaps for the piece that the kill has cost.
    let cuts = cuts.load(Ordering::Relaxed);
    assert!((5..=7).contains(&cuts), "{cuts}");
    assert!(!joiner.data().join("raft/snapshots").exists());
}
