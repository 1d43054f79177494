//! The layers of old images are stored as deltas.
#![expect(clippy::disallowed_methods, reason = "damages files like a failing disk")]

use std::path::PathBuf;

use dockless_store::{blob_path, delta_path};
use dockless_testkit::command::run;
use dockless_testkit::image::random_bytes;
use dockless_testkit::layer::{Packing, file, image_of};
use dockless_testkit::machine::{Kind, group_of};
use dockless_testkit::wait::until;
use dockless_testkit::{Image, Machine, pull};

use crate::purged_copies::has_file;

const SOON: &str = "storage.pack_after = '1s'\n";

/// An image whose gzip layer differs from that of the other releases in its first file.
fn release(number: usize) -> Image {
    let library = Vec::from_iter(random_bytes(1, 900_000).iter().map(|byte| b'a' + byte % 16));
    let files = [file("version", format!("release {number}")), file("library", library)];
    image_of(&[(Packing::Gzip, &files)])
}

fn delta_of(machine: &Machine, image: &Image) -> PathBuf {
    delta_path(&machine.data().join("store"), &image.layers[0].digest)
}

fn file_of(machine: &Machine, image: &Image) -> PathBuf {
    blob_path(&machine.data().join("store"), &image.layers[0].digest)
}

fn flip_a_bit(path: PathBuf) {
    let mut bytes = std::fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(path, bytes).unwrap();
}

/// Pushes `v0` to `v2` at the first machine, and waits until all have packed the first two against the third.
async fn push_and_pack(machines: &mut [Machine]) -> [Image; 3] {
    let images = [0, 1, 2].map(release);
    for (number, image) in images.iter().enumerate() {
        machines[0].push(&format!("v{number}"), image).await;
    }
    for machine in machines.iter() {
        until("a member lacks a release", async || images.iter().all(|image| machine.stores(image))).await;
    }
    for machine in machines {
        machine.stop();
        machine.configure(SOON);
        machine.start();
        let is_packed = |image| delta_of(machine, image).exists() && !file_of(machine, image).exists();
        until("the old releases are not packed", async || images[..2].iter().all(is_packed)).await;
    }
    images
}

#[tokio::test]
async fn old_releases_are_packed_and_no_reader_notices() {
    let mut machines = [Machine::new(Kind::Swarm).started()];
    let images = push_and_pack(&mut machines).await;
    let [node] = &mut machines;
    let layer = &images[0].layers[0];
    let packed = &node.ok("du")["disk"]["packed"];
    assert_eq!(packed["layers"], 2);
    assert!(packed["bytes"].as_u64().unwrap() < layer.bytes.len() as u64 / 4, "{packed}");
    assert!(node.run(&["du"]).expect(0).stdout.contains("packed 2 layers: "));
    let client = node.client();
    let page = client.get("/disk").header("accept", "text/html").send().await.expect(200);
    assert!(String::from_utf8_lossy(&page.body).contains("2 layers of old images"));

    let target = format!("/v2/app/blobs/{}", layer.digest);
    let part = client.get(&target).header("range", "bytes=262000-263000").send().await.expect(206);
    assert_eq!(part.body, layer.bytes.slice(262_000..=263_000));
    assert!(node.run(&["files", "app:v0"]).expect(0).stdout.contains("library"));

    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup");
    node.run(&["backup", backup.to_str().unwrap()]).expect(0);
    assert_eq!(std::fs::read(blob_path(&backup.join("store"), &layer.digest)).unwrap(), layer.bytes);
    run(&["fsck", "--data", backup.to_str().unwrap()]).expect(0);

    node.stop();
    node.run(&["fsck"]).expect(0);
    node.start();
    node.pull("v1", &images[1]).await;
}

#[tokio::test]
async fn exports_copies_and_mirrors_get_whole_layers_and_quotas_count_them() {
    let mut machines = [Machine::new(Kind::Swarm).started()];
    let images = push_and_pack(&mut machines).await;
    let [node] = &machines;
    let [site, copied] = [(); 2].map(|()| Machine::new(Kind::Swarm).started());
    let directory = tempfile::tempdir().unwrap();
    let archive = directory.path().join("images.tar");
    node.run(&["export", "app:v0", "--to", archive.to_str().unwrap()]).expect(0);
    site.run(&["import", archive.to_str().unwrap()]).expect(0);
    site.pull("v0", &images[0]).await;
    node.run(&["copy", "app:v1", &format!("http://{}/app:v1", copied.client().address())]).expect(0);
    copied.pull("v1", &images[1]).await;
    let upstream = format!("[[upstream]]\naddress = 'hub=http://{}'\n", node.client().address());
    let mirror = Machine::new(Kind::Swarm).configured(&upstream).started();
    pull(&mirror.client(), "hub/app", "v0", &images[0]).await;
    assert!(images[..2].iter().all(|image| !file_of(node, image).exists()), "the layers were not packed");

    let whole: usize = images.iter().map(|image| image.layers[0].bytes.len()).sum();
    node.apply_settings(&format!("[[storage.quotas]]\nrepositories = 'app'\nbytes = {whole}\n"));
    node.client().post("/v2/app/blobs/uploads/").send().await.expect(403);
}

#[tokio::test]
async fn a_file_that_is_shared_with_another_program_stays_whole() {
    let mut node = Machine::new(Kind::Swarm).started();
    let images = [0, 1, 2].map(release);
    for (number, image) in images.iter().enumerate() {
        node.push(&format!("v{number}"), image).await;
    }
    node.stop();
    std::fs::hard_link(file_of(&node, &images[1]), node.data().with_file_name("shared")).unwrap();
    node.configure(SOON);
    node.start();
    // The newer layer has its turn first.
    until("the oldest release is not packed", async || delta_of(&node, &images[0]).exists()).await;
    assert!(file_of(&node, &images[1]).exists() && !delta_of(&node, &images[1]).exists());
}

#[tokio::test]
async fn a_purged_base_leaves_the_disk_and_its_dependants_stay() {
    for kind in [Kind::Swarm, Kind::Cluster] {
        let mut members = group_of(kind, [""; 3]).await;
        let images = push_and_pack(&mut members).await;
        until("the members have not met again", async || members[0].run(&["rm", "app:v2"]).code == Some(0))
            .await;
        until("the purge fails", async || members[0].run(&["bin", "purge", "app:v2"]).code == Some(0)).await;
        for member in &members {
            assert!(!has_file(&member.data(), &images[2].layers[0]), "{kind:?}");
            member.pull("v0", &images[0]).await;
            member.pull("v1", &images[1]).await;
        }
    }
}

#[tokio::test]
async fn a_member_replaces_a_damaged_delta_from_the_others() {
    let mut members = group_of(Kind::Swarm, [""; 2]).await;
    let images = push_and_pack(&mut members).await;
    flip_a_bit(delta_of(&members[0], &images[0]));
    let layer = &images[0].layers[0];
    until("the layer is not repaired", async || {
        let response = members[0].client().get(&format!("/v2/app/blobs/{}", layer.digest)).try_send().await;
        let Some(response) = response.ok().filter(|response| response.status == 200) else { return false };
        assert_eq!(response.body, layer.bytes);
        true
    })
    .await;
}

#[tokio::test]
async fn fsck_finds_a_damaged_base_and_one_push_brings_all_its_layers_back() {
    let mut machines = [Machine::new(Kind::Swarm).started()];
    let images = push_and_pack(&mut machines).await;
    let [node] = &mut machines;
    node.stop();
    flip_a_bit(file_of(node, &images[2]));
    let report = node.run(&["fsck", "--repair", "--json"]).expect(1).json();
    assert_eq!(report["findings"].as_array().unwrap().len(), 3, "{report}");
    node.start();
    let client = node.client();
    client.head(&format!("/v2/app/blobs/{}", images[0].layers[0].digest)).send().await.expect(404);
    node.push("v2", &images[2]).await;
    node.answers(&format!("/v2/app/blobs/{}", images[0].layers[0].digest), 200).await;
    pull(&client, "app", "v1", &images[1]).await;
}
