//! Upgrades from commit c11e55f.
//!
//! `fixtures/c11e55f-cluster.tar.zst` has the data directories `1` to `3` of a cluster of that commit, without their
//! `keys`. Member 1 had `app:before` when it created the cluster, `app:all` reached all members, and `app:last` was
//! acknowledged after member 3 had stopped and just before the other two were killed.

use dockless_testkit::machine::cluster::{leader_first, settle};
use dockless_testkit::machine::{Kind, form, start_all};
use dockless_testkit::process::{binary, old_binary};
use dockless_testkit::wait::until;
use dockless_testkit::{ImageBuilder, Machine};

const DATA: &[u8] = include_bytes!("../fixtures/c11e55f-cluster.tar.zst");

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the files of real processes")]
async fn data_directories_of_c11e55f_form_their_cluster_again() {
    let unpacked = tempfile::tempdir().unwrap();
    tar::Archive::new(zstd::Decoder::new(DATA).unwrap()).unpack(unpacked.path()).unwrap();
    let mut machines = [1, 2, 3].map(|number| {
        // The addresses are part of the data.
        let machine = Machine { address: format!("127.0.11.{number}:19501"), ..Machine::new(Kind::Cluster) };
        std::fs::rename(unpacked.path().join(number.to_string()), machine.data()).unwrap();
        machine.run(&["fsck", "--repair"]).expect(0);
        machine
    });
    start_all(&mut machines);
    settle(&machines).await;
    machines[2].token("rotate");
    let image = ImageBuilder::new(1).build();
    machines[2].push("new", &image).await;
    for machine in &machines {
        machine.run(&["gc", "--now"]).expect(0);
        machine.pull("new", &image).await;
        for tag in ["before", "all", "last"] {
            let digest = std::fs::read_to_string(unpacked.path().join(tag)).unwrap();
            crate::formats::pull(&machine.client(), "app", tag, &digest).await;
        }
    }
}

/// Pushes through each member, and pulls everything so far from each.
async fn push_and_pull(machines: &[Machine], pushed: &mut u64) {
    for machine in machines {
        *pushed += 1;
        machine.push(&pushed.to_string(), &ImageBuilder::new(*pushed).build()).await;
    }
    settle(machines).await;
    for machine in machines {
        for seed in 1..=*pushed {
            machine.pull(&seed.to_string(), &ImageBuilder::new(seed).build()).await;
        }
    }
}

#[tokio::test]
#[ignore = "long: needs the binary of commit c11e55f"]
async fn a_cluster_mixed_with_c11e55f_works_under_leaders_of_both_releases() {
    let (old, mut pushed) = (|| Machine { binary: old_binary(), ..Machine::new(Kind::Cluster) }, 0);
    let mut machines = vec![old(), old(), old()];
    form(&mut machines).await;
    push_and_pull(&machines, &mut pushed).await;

    // One member is upgraded, downgraded, and upgraded again; then the second.
    for (number, release) in [(2, binary()), (2, old_binary()), (2, binary()), (1, binary())] {
        machines[number].stop();
        machines[number].binary = release;
        machines[number].start();
        push_and_pull(&machines, &mut pushed).await;
    }
    machines[1].reports("unknown until it runs this release").await;
    machines[1].run(&["cluster", "rotate"]).expect(1).assert_stderr("upgrade all members first");

    // Under a leader of each release, a node of the other joins and is removed.
    for (leading, mut joiner) in [(old_binary(), Machine::new(Kind::Cluster)), (binary(), old())] {
        for attempt in 0.. {
            leader_first(&mut machines);
            if machines[0].binary == leading {
                break;
            }
            assert!(attempt < 30, "{} is never elected", leading.display());
            // A leader that is back before the election timeout stays the leader.
            machines[0].kill();
            until("the others elect a leader", async || machines[1..].iter().any(|one| one.leads())).await;
            machines[0].start();
            settle(&machines).await;
        }
        joiner.start();
        joiner.join(&machines[0]);
        machines.push(joiner);
        push_and_pull(&machines, &mut pushed).await;
        let joiner = machines.pop().unwrap();
        machines[1].run(&["cluster", "remove", &joiner.own().id]).expect(0);
        until("the removed node stays", async || !joiner.cluster().joined).await;
    }

    for machine in machines.iter_mut().filter(|machine| machine.binary != binary()) {
        machine.stop();
        machine.binary = binary();
        machine.start();
    }
    settle(&machines).await;
    machines[0].token("rotate");
    push_and_pull(&machines, &mut pushed).await;
    assert_eq!(machines[0].cluster().problems, [""; 0]);
}
