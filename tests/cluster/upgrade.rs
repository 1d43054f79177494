//! The stored data of a cluster of commit c11e55f.
//!
//! `fixtures/c11e55f-cluster.tar.zst` has the data directories `1` to `3` of a cluster of that commit, without their
//! `keys`. Member 1 had `app:before` when it created the cluster, `app:all` reached all members, and `app:last` was
//! acknowledged after member 3 had stopped and just before the other two were killed.

use dockless_testkit::machine::cluster::settle;
use dockless_testkit::machine::{Kind, start_all};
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
