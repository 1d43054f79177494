//! The history of a tag, and going back.

use dockless_testkit::Process;
use dockless_testkit::command::on;
use dockless_testkit::process::Options;

use super::{has, image, push, start};

fn history(node: &Process) -> Vec<String> {
    let listed = on(&node.data(), &["history", "you/app:1", "--json"]).expect(0).json();
    listed["images"]
        .as_array()
        .unwrap()
        .iter()
        .map(|one| one["digest"].as_str().unwrap().to_owned())
        .collect()
}

fn digests(seeds: &[u64]) -> Vec<String> {
    seeds.iter().map(|seed| image(*seed).manifest.digest.to_string()).collect()
}

#[tokio::test]
async fn a_tag_can_go_back_to_any_image_that_still_exists() {
    let node = start();
    for seed in [1, 2, 3, 4] {
        push(&node, "you/app:1", &image(seed)).await;
    }
    on(&node.data(), &["rm", &format!("you/app@{}", image(2).manifest.digest)]).expect(0);
    assert_eq!(history(&node), digests(&[4, 3, 1]));
    on(&node.data(), &["tag", &format!("you/app@{}", image(1).manifest.digest), "1"]).expect(0);
    assert_eq!(history(&node), digests(&[1, 4, 3]));
    on(&node.data(), &["rm", "you/app:1"]).expect(0);

    let (saved, directory) = (node.directory().path().join("saved"), tempfile::tempdir().unwrap());
    on(&node.data(), &["backup", saved.to_str().unwrap()]).expect(0);
    let data = directory.path().join(node.data().file_name().unwrap());
    on(&data, &["restore", saved.to_str().unwrap()]).expect(0);
    let restored = Process::start_in(directory.into(), &Options::default());
    assert_eq!(history(&restored), digests(&[1, 4, 3]), "also of a deleted tag, and from a backup");

    let client = restored.client();
    let page = client.get("/history/you/app:1").send().await.expect(200);
    assert_eq!(String::from_utf8_lossy(&page.body).matches("Go back to this").count(), 3);
    let form = client.post("/history/you/app:1").header("content-type", "application/x-www-form-urlencoded");
    let _ = form.body(format!("digest={}", image(3).manifest.digest)).send().await.expect(303);
    assert!(has(&client, "you/app:1", &image(3)).await);
}
