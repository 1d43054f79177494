//! A member with data of commit c11e55f.
//!
//! `fixtures/swarm-c11e55f.tar.zst` has the data directory of a member of that commit. It had rotated its secret once,
//! and was killed. `team/app:own` was pushed to it, `team/app:copied` to a second member, and `team/app:gone` was deleted.

use dockless_oci::Digest;
use serde_json::json;

use super::*;

const DATA: &[u8] = include_bytes!("../fixtures/swarm-c11e55f.tar.zst");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "the files of a real process")]
async fn a_member_of_c11e55f_keeps_its_secret_members_and_images() {
    let directory = tempfile::tempdir().unwrap();
    tar::Archive::new(zstd::Decoder::new(DATA).unwrap()).unpack(directory.path()).unwrap();
    let port = free_port();
    // The ports of that time may belong to other programs now.
    let [token, _] =
        [("token", ":10001", port), ("members", ":10002", free_port())].map(|(name, old, new)| {
            let file = directory.path().join("data/swarm").join(name);
            let text = std::fs::read_to_string(&file).unwrap().replace(old, &format!(":{new}"));
            std::fs::write(file, &text).unwrap();
            text
        });
    let (directory, address) = (Arc::new(directory), format!("127.0.0.1:{port}"));
    let old = Machine { directory, address, ..machine(7, None, &[]) }.started();
    assert_eq!(Some(old.secret().as_str()), token.split('@').next());
    assert_eq!(old.swarm().members.len(), 1);
    let new = member(7, None, &[("DOCKLESS_SWARM_TOKEN", &token)], &[]);
    old.knows(1).await;
    old.run(&["swarm", "leave"]).expect(0);
    drop(old);
    let client = new.client();
    assert_eq!(tags(&client, "team/app").await, json!(["copied", "own"]));
    for tag in ["copied", "own"] {
        let manifest = client.get(&format!("/v2/team/app/manifests/{tag}")).send().await.expect(200).json();
        for blob in [&manifest["config"], &manifest["layers"][0]] {
            let digest = blob["digest"].as_str().unwrap();
            let blob = client.get(&format!("/v2/team/app/blobs/{digest}")).send().await.expect(200);
            assert_eq!(Digest::sha256(&blob.body).as_str(), digest);
        }
    }
}
