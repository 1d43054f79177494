//! What the snapshots in a bucket reveal, and what a restore from them allows.

use dockless_testkit::machine::swarm::token;
use dockless_testkit::machine::{Kind, Machine, form};
use dockless_testkit::process::old_binary;
use dockless_testkit::wait::until;

use super::service::Bucket;
use super::{KEY_FILE, SAVED_OFTEN, give_key, image, machine, recover, run_configured};

const SERVE: [&str; 3] = ["serve", "--listen", "127.0.0.1:0"];

/// The text of the newest snapshot, if it is not encrypted.
fn newest(bucket: &Bucket) -> Option<String> {
    let key = bucket.snapshots().pop()?;
    String::from_utf8(zstd::decode_all(&bucket.state().objects.get(&key)?[..]).ok()?).ok()
}

/// Starts a registry with logins by its own configuration, and returns the password of a user who has pushed.
async fn with_user(node: &mut Machine) -> String {
    node.set("DOCKLESS_ACCESS_ACCOUNTS", "true");
    node.start();
    let password = node.add_user("alice");
    node.client().with_login("alice", &password).push_image("alice/app", Some("1"), &image(1)).await;
    password
}

/// Whether any object with metadata shows `text`.
fn reveals(bucket: &Bucket, text: &str) -> bool {
    let state = bucket.state();
    state.objects.iter().filter(|(key, _)| key.contains("/metadata/")).any(|(_, bytes)| {
        let plain = zstd::decode_all(&bytes[..]).unwrap_or_else(|_| bytes.to_vec());
        String::from_utf8_lossy(&plain).contains(text)
    })
}

#[tokio::test]
async fn a_restored_registry_does_not_start_without_its_logins() {
    let bucket = Bucket::start();
    let mut node = machine(&bucket, &[SAVED_OFTEN]);
    let _key = give_key(&mut node);
    let password = with_user(&mut node).await;
    node = machine(&bucket, &[SAVED_OFTEN]);
    let _key = give_key(&mut node);
    // As a service manager does on the new disk, before the operator arrives.
    run_configured(&node, &SERVE, &node.data()).expect(1);
    recover(&node).expect(0);
    run_configured(&node, &SERVE, &node.data()).expect(2).assert_stderr("--open");
    node.set("DOCKLESS_ACCESS_ACCOUNTS", "true");
    node.start();
    node.client().delete("/v2/alice/app/manifests/1").send().await.expect(401);
    assert!(node.admits("alice", &password).await);
}

#[tokio::test]
#[ignore = "long: needs the binary of an earlier release"]
async fn a_snapshot_with_shared_accounts_of_an_earlier_release_is_restored() {
    let bucket = Bucket::start();
    let mut node = Machine { binary: old_binary(), ..machine(&bucket, &[SAVED_OFTEN]) };
    let password = with_user(&mut node).await;
    until("it is not saved", async || reveals(&bucket, image(1).manifest.digest.hex())).await;
    node = machine(&bucket, &[SAVED_OFTEN]).with(&[("DOCKLESS_ACCESS_ACCOUNTS", "true")]);
    recover(&node).expect(0);
    let _key = give_key(&mut node);
    node.start();
    dockless_testkit::pull(&node.client().with_login("alice", &password), "alice/app", "1", &image(1)).await;
}

#[tokio::test]
async fn a_restore_brings_back_no_key_that_signs_logins() {
    let (bucket, mut node) = (Bucket::start(), Machine::new(Kind::Swarm));
    node.options.environment = bucket.settings(&[SAVED_OFTEN]);
    node.set("DOCKLESS_SWARM_TOKEN", &token(74, None));
    let _key = give_key(&mut node);
    let password = with_user(&mut node).await;
    let issued =
        node.client().with_basic("alice", &password).get("/v2/token").send().await.expect(200).json();
    let bearer = format!("Bearer {}", issued["token"].as_str().unwrap());
    node.client().get("/v2/").header("authorization", &bearer).send().await.expect(200);

    node.wipe();
    recover(&node).expect(0);
    node.start();
    assert!(node.admits("alice", &password).await);
    node.client().get("/v2/").header("authorization", &bearer).send().await.expect(401);
}

#[tokio::test]
async fn without_a_key_a_node_stores_no_secret() {
    let bucket = Bucket::start();
    let hook = ("DOCKLESS_WEBHOOK", "[{ url = 'http://127.0.0.1:9/hunter2' }]");
    let mut node = machine(&bucket, &[SAVED_OFTEN]).with(&[hook]).started();
    let upstream = "[[upstream]]\naddress = 'hub.example=http://127.0.0.1:9'\n";
    node.apply_settings(upstream);
    for secret in [
        format!("{upstream}username = 'acme'\npassword = 'hunter2'"),
        "[[webhook]]\nurl = 'http://127.0.0.1:9/other/hunter2'".to_owned(),
    ] {
        let file = node.write("secret.toml", &secret);
        node.run(&["settings", "apply", &file]).expect(1).assert_stderr("storage.metadata_key_file");
    }
    node.push("1", &image(1)).await;
    node.client().put("/app/v1/team/tools/linux/amd64/a").body("a").send().await.expect(503);
    until("nothing is saved", async || reveals(&bucket, "hub.example")).await;
    for hidden in ["hunter2", "key/", "scan/key"] {
        assert!(!reveals(&bucket, hidden), "{hidden}");
    }

    node.stop();
    node.set("DOCKLESS_ACCESS_ACCOUNTS", "true");
    node.start();
    node.run(&["user", "add", "alice"]).expect(1).assert_stderr("storage.metadata_key_file");
    node.wipe();
    recover(&node).expect(0);
    node.start();
    assert_eq!(node.status().upstreams[0].name, "hub.example");
}

#[tokio::test]
async fn a_node_with_accounts_gets_a_bucket_only_with_a_key() {
    let (bucket, mut node) = (Bucket::start(), Machine::new(Kind::Cluster));
    let password = with_user(&mut node).await;
    node.stop();
    node.options.environment.extend(bucket.settings(&[SAVED_OFTEN]));
    run_configured(&node, &SERVE, &node.data()).expect(2).assert_stderr("storage.metadata_key_file");
    assert_eq!(bucket.keys("/metadata/"), [""; 0]);
    let _key = give_key(&mut node);
    node.start();
    until("nothing is saved", async || !bucket.snapshots().is_empty()).await;
    assert!(node.admits("alice", &password).await && !reveals(&bucket, "alice"));
}

#[tokio::test]
async fn a_member_without_a_key_leaves_out_the_secrets_of_the_others() {
    let bucket = Bucket::start();
    let mut machines = [(); 2].map(|()| Machine::new(Kind::Swarm));
    machines[1].options.environment = bucket.settings(&[SAVED_OFTEN]);
    form(&mut machines).await;
    let [other, member] = &machines;
    other.apply_settings(
        "access.accounts = true\n[[upstream]]\naddress = 'hub.example=http://127.0.0.1:9'\n\
         username = 'acme'\npassword = 'hunter2'",
    );
    other.apply_settings("access.accounts = true");
    let password = other.add_user("alice");
    until("the account does not arrive", async || member.admits("alice", &password).await).await;
    member.client().with_login("alice", &password).push_image("alice/app", Some("1"), &image(1)).await;
    until("nothing is saved", async || newest(&bucket).is_some_and(|text| text.contains("alice/app"))).await;
    for hidden in ["hunter2", "$2", "key/token/", "key/scan/", "user/alice"] {
        assert!(!reveals(&bucket, hidden), "{hidden}");
    }
    // A push can cause a snapshot before the regular round, which lists the problem.
    let is_listed = async || member.run(&["status"]).stdout.contains("storage.metadata_key_file");
    until("the missing key is no problem", is_listed).await;
}

#[tokio::test]
async fn encrypted_snapshots_replace_the_others_and_need_their_key() {
    let (bucket, image, keys) = (Bucket::start(), image(1), Machine::new(Kind::Cluster));
    let mut node = machine(&bucket, &[SAVED_OFTEN]).started();
    node.push("1", &image).await;
    until("nothing is saved", async || newest(&bucket).is_some()).await;
    node.stop();
    node.set(KEY_FILE, &keys.write("short", "password\n"));
    run_configured(&node, &SERVE, &node.data()).expect(2).assert_stderr("openssl rand");
    let key = keys.write("key", &"0123456789abcdef".repeat(4));
    node.set(KEY_FILE, &key);
    node.start();
    let are_encrypted = || bucket.keys("/metadata/").iter().all(|key| key.ends_with(".encrypted"));
    until("a readable snapshot stays", async || are_encrypted()).await;
    assert_eq!(newest(&bucket), None);

    node.wipe();
    node.set(KEY_FILE, &keys.write("other", &"f".repeat(64)));
    recover(&node).expect(1).assert_stderr("another key");
    node.options.environment.retain(|(name, _)| name != KEY_FILE);
    recover(&node).expect(1).assert_stderr("is encrypted");
    node.set(KEY_FILE, &key);
    recover(&node).expect(0);
    node.start();
    node.pull("1", &image).await;

    // A node that has lost the setting reveals nothing, and so acknowledges nothing.
    node.stop();
    node.options.environment.retain(|(name, _)| name != KEY_FILE);
    node.start();
    node.client().put_manifest("app", "2", &image.manifest).await.expect(503);
    node.process().problems().show("snapshots", "warning", "storage.metadata_key_file").await;
    assert!(are_encrypted());
}

#[tokio::test]
async fn the_replacement_of_distribution_gets_a_key_without_a_volume() {
    for has_settings in [false, true] {
        let (bucket, files) = (Bucket::start(), Machine::new(Kind::Cluster));
        let configuration = files.write(
            "config.yml",
            &format!(
                "version: 0.1\nstorage: {{s3: {{bucket: images, region: us-east-1, accesskey: key, secretkey: secret, \
                 regionendpoint: 'http://{}'}}}}\n",
                bucket.address
            ),
        );
        let container = || {
            let mut node = Machine::new(Kind::Cluster);
            node.options.arguments.push(configuration.clone());
            node
        };
        let mut node = container().started();
        node.push("1", &image(1)).await;
        if has_settings {
            node.apply_settings("[[tags.immutable]]\nrepositories = 'app'\ntags = '*'");
        }
        node.stop();
        node = container();
        let _key = give_key(&mut node);
        if has_settings {
            // Nothing shows who has written that snapshot.
            run_configured(&node, &[&SERVE[..], &[&configuration]].concat(), &node.data())
                .expect(1)
                .assert_stderr("is not encrypted");
        } else {
            node.start();
            node.pull("1", &image(1)).await;
        }
    }
}
