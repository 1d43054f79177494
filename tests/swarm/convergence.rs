//! Names, keys and secrets converge after deletions, restores, clones, wrong clocks and rotations.

use dockless_transport::NodeKey;
use serde_json::json;

use super::*;

/// A directory with the data and the key that a member has now.
pub(super) fn copy_of(member: &Machine) -> Arc<TempDir> {
    let directory = tempfile::tempdir().unwrap();
    let backup = directory.path().join("backup");
    member.run(&["backup", backup.to_str().unwrap()]).expect(0);
    on(&directory.path().join("data"), &["restore", backup.to_str().unwrap()]).expect(0);
    Arc::new(directory)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_image_deleted_by_digest_can_be_pushed_again() {
    for copies in ["1", "2"] {
        let [a, b] =
            swarm_of(70, &[("DOCKLESS_SWARM_COPIES", copies), ("DOCKLESS_SWARM_ACKNOWLEDGE", copies)]).await;
        let image = ImageBuilder::new(1).build();
        a.client().push_image("app", Some("v1"), &image).await;
        b.client().delete(&format!("/v2/app/manifests/{}", image.manifest.digest)).send().await.expect(202);
        a.client().push_image("app", Some("v1"), &image).await;
        pull(&b.client(), "app", "v1", &image).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_member_learns_its_own_later_changes() {
    let settings = [("DOCKLESS_SWARM_COPIES", "2"), ("DOCKLESS_SWARM_ACKNOWLEDGE", "2")];
    let [mut a, b] = swarm_of(71, &settings).await;
    let [old, bad, new] = [1, 2, 3].map(|seed| ImageBuilder::new(seed).build());
    a.client().push_image("app", Some("prod"), &old).await;
    a.client().push_image("app", Some("bad"), &bad).await;
    let backup = copy_of(&a);
    a.client().delete(&format!("/v2/app/manifests/{}", bad.manifest.digest)).send().await.expect(202);
    a.client().push_image("app", Some("prod"), &new).await;
    a.kill();
    a.directory = backup;
    a.start_again(&settings);
    a.wait_for("it is a replica again", |_| a.stores(&new)).await;
    for node in [&a, &b] {
        pull(&node.client(), "app", "prod", &new).await;
        assert_eq!(tags(&node.client(), "app").await, json!(["prod"]));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clone_gets_a_new_key_and_keeps_its_pushes() {
    let [original, witness] = swarm_of(72, &[]).await;
    let alone = member(73, None, &[], &[]);
    for (secret, original, known) in [(72, &original, &witness), (73, &alone, &alone)] {
        let id = original.id();
        let bootstrap = format!("127.0.0.1:{}", known.port());
        let settings = [("DOCKLESS_SWARM_BOOTSTRAP", bootstrap.as_str()), ("DOCKLESS_SWARM_COPIES", "1")];
        let clone = Machine { directory: copy_of(original), ..machine(secret, None, &settings) }.started();
        let image = ImageBuilder::new(1).build();
        clone.client().push_image("app", Some("v1"), &image).await;
        original
            .wait_for("the two are different members", |status| {
                let other = clone.membership().map(|other| other.id);
                status.members.iter().any(|member| Some(&member.id) == other.as_ref() && member.connected)
            })
            .await;
        assert!((original.id() == id) != (clone.id() == id));
        pull(&original.client(), "app", "v1", &image).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_push_from_a_slow_clock_replaces_the_earlier_one() {
    let slow = member(74, None, &[("DOCKLESS_SWARM_COPIES", "1")], &[]);
    let [earlier, later] = [1, 2].map(|seed| ImageBuilder::new(seed).build());
    slow.client().push_image("app", None, &earlier).await;
    let (key, target) = (NodeKey::from_seed([200; 32]), earlier.manifest.digest.as_str());
    let (node, now_ms) = (key.id().to_string(), RealClock::new().unix_ms() + 3_600_000);
    let signature =
        key.sign(format!("dockless change 1\napp\nv1\n{target}\n{now_ms}\n{node}\nopen\n").as_bytes());
    let change = json!({ "repository": "app", "name": "v1", "target": target, "time_ms": now_ms, "node": node,
                         "accounts": false, "signature": dockless_oci::hex::encode(&signature) });
    let answer = json!({ "now_ms": now_ms, "changes": [change] }).to_string();
    let answers = move |_: &str, path: &str| {
        Some(if path.starts_with("/peer/v1/changes") { Reply::of(answer.clone()) } else { Reply::missing() })
    };
    let _an_hour_ahead = MaliciousMember::start(74, slow.port(), Arc::new(answers)).await;
    slow.knows(1).await;
    pull(&slow.client(), "app", "v1", &earlier).await;
    slow.client().push_image("app", Some("v1"), &later).await;
    // The list asks the other member again, which still has the earlier push.
    assert_eq!(tags(&slow.client(), "app").await, json!(["v1"]));
    pull(&slow.client(), "app", "v1", &later).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_secret_never_returns() {
    let [mut a, mut away] = swarm_of(75, &[]).await;
    away.remembers(1).await;
    away.kill();
    for _ in 0..2 {
        a.run(&["swarm", "rotate"]).expect(0);
    }
    let secret = a.secret();
    a.kill();
    a.start_again(&[]);
    assert_eq!(a.secret(), secret);
    away.start_again(&[]);
    away.knows(1).await;
    assert_eq!(away.secret(), secret);
    a.run(&["swarm", "leave"]).expect(0);
    a.kill();
    a.start_again(&[]);
    assert!(a.membership().is_none());
}
