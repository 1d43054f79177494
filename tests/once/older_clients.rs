//! The older protocols, with each request at another member.

use dockless_legacy::formats::files::{fingerprint, verify};
use dockless_oci::{Algorithm, Digest, media_type};
use dockless_testkit::command::on;
use dockless_testkit::machine::form;
use dockless_testkit::{Client, Content, Response};
use dockless_trust::openpgp::{Keyring, SigningKey, Verifier};
use serde_json::json;

use super::{Group, Kind, image, until};

fn text(response: Response) -> String {
    String::from_utf8(response.expect(200).body.to_vec()).unwrap()
}

async fn push_over_v1(group: &Group) {
    let id = "a".repeat(64);
    let description = json!({ "id": id, "os": "linux", "architecture": "amd64" }).to_string();
    let checksum = Digest::sha256(format!("{description}\nthe layer").as_bytes());
    let begun = group.next().put("/v1/repositories/team/old/").body("[]").send().await.expect(200);
    for (path, body, status) in [
        (format!("images/{id}/json"), description, 200),
        (format!("images/{id}/layer"), "the layer".to_owned(), 200),
        (format!("images/{id}/checksum"), String::new(), 200),
        ("repositories/team/old/tags/1".to_owned(), json!(id).to_string(), 200),
        ("repositories/team/old/images".to_owned(), "[]".to_owned(), 204),
    ] {
        let client = group.next();
        let put = client
            .put(&format!("/v1/{path}"))
            .header("authorization", begun.header("x-docker-token").unwrap());
        put.header("x-docker-checksum-payload", checksum.as_str()).body(body).send().await.expect(status);
    }
    assert_eq!(
        group.next().get("/v1/repositories/team/old/tags/1").send().await.expect(200).json(),
        json!(id)
    );
}

async fn push_aci(group: &Group) {
    let manifest = json!({ "acKind": "ImageManifest", "acVersion": "0.8.11", "name": "127.0.0.1/team/tool" });
    let mut archive = tar::Builder::new(Vec::new());
    for (path, content) in [("manifest", manifest.to_string()), ("rootfs/run", "program".to_owned())] {
        let mut header = tar::Header::new_ustar();
        header.set_size(content.len() as u64);
        header.set_mode(0o755);
        archive.append_data(&mut header, path, content.as_bytes()).unwrap();
    }
    let (aci, key) = (archive.into_inner().unwrap(), SigningKey::generate([3; 32], "you", 1).unwrap());
    let mut signer = key.begin(1).unwrap();
    signer.update(&aci).unwrap();
    group.next().put("/appc/team/pubkeys").body(key.public().unwrap()).send().await.expect(200);
    let path = |part: &str| format!("/appc/team/tool/push/{part}tool-1-linux-amd64.aci");
    group.next().post(&path("")).send().await.expect(200);
    group.next().put(&path("1/asc/")).body(signer.finish().unwrap()).send().await.expect(200);
    group.next().put(&path("1/aci/")).body(aci).send().await.expect(200);
    let report = group.next().post(&path("1/complete/")).body(r#"{"success":true}"#).send().await.expect(200);
    assert_eq!(report.json(), json!({ "success": true }));
}

/// Whether one of the public `keys` has signed the ACI of `team/app:1` at a node.
async fn is_signed(client: &Client, keys: &str) -> bool {
    let path = "/appc/team/app/fetch/app-1-linux-amd64.aci";
    let mut verifier =
        Verifier::new(&client.get(&format!("{path}.asc")).send().await.expect(200).body).unwrap();
    verifier.update(&client.get(path).send().await.expect(200).body);
    verifier.finish(&Keyring::read(keys).unwrap(), u32::MAX).is_ok()
}

/// Pushes `team/app:1` with an empty archive as its layer.
async fn push_runnable(client: &Client) {
    let layer = Content::new(Algorithm::Sha256, media_type::OCI_LAYER, vec![0; 1024]);
    let config = json!({ "os": "linux", "architecture": "amd64", "rootfs": { "diff_ids": [layer.digest] } });
    let config = Content::new(Algorithm::Sha256, media_type::OCI_CONFIG, config.to_string());
    let describe =
        |one: &Content| json!({ "mediaType": one.media_type, "digest": one.digest, "size": one.bytes.len() });
    let manifest = json!({ "schemaVersion": 2, "config": describe(&config), "layers": [describe(&layer)] });
    client.push_blob("team/app", &layer).await;
    client.push_blob("team/app", &config).await;
    let manifest = Content::new(Algorithm::Sha256, media_type::OCI_MANIFEST, manifest.to_string());
    client.push_manifest("team/app", "1", &manifest).await;
}

async fn put_encrypted(client: &Client, repository: &str) {
    let put = client.put(&format!("/app/v1/team/{repository}/linux/amd64/secret"));
    put.header("dockyard-encrypt-method", "rsa").body("plain text").send().await.expect(200);
}

async fn decrypts(client: &Client, repository: &str) -> bool {
    let path = format!("/app/v1/team/{repository}/linux/amd64/secret?decrypt=1");
    client.get(&path).try_send().await.is_ok_and(|response| response.body == "plain text")
}

async fn is_listed(client: &Client, repository: &str, query: &str, key: &str) -> bool {
    let list = client.get(&format!("/app/v1/team/{repository}/meta")).send().await.expect(200);
    let signature =
        client.get(&format!("/app/v1/team/{repository}/metasign{query}")).send().await.expect(200);
    verify(&list.body, &signature.body, key, None).is_ok()
}

async fn work_behind_a_load_balancer(kind: Kind) {
    let group = Group::start(kind, &["", "", ""]).await;
    push_over_v1(&group).await;
    push_aci(&group).await;
    push_runnable(&group.next()).await;
    let keys = text(group.next().get("/pubkeys").send().await);
    assert!(is_signed(&group.next(), &keys).await);
    put_encrypted(&group.next(), "tools").await;
    let key = text(group.next().get("/app/v1/team/pubkey").send().await);
    assert!(is_listed(&group.next(), "tools", "", &key).await);
    assert!(decrypts(&group.next(), "tools").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_clients_work_behind_the_load_balancer_of_a_cluster() {
    work_behind_a_load_balancer(Kind::Cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_clients_work_behind_the_load_balancer_of_a_swarm() {
    work_behind_a_load_balancer(Kind::Swarm).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_from_before_a_swarm_keep_working_on_all_members() {
    let mut group = Group::apart(Kind::Swarm, &["", ""]);
    let mut pinned = Vec::new();
    for (node, repository) in group.running().zip(["one", "two"]) {
        let client = node.client();
        put_encrypted(&client, repository).await;
        pinned.push((
            text(client.get("/app/v1/team/pubkey").send().await),
            text(client.get("/pubkeys").send().await),
        ));
    }
    form(&mut group.machines).await;
    push_runnable(&group.next()).await;
    for (node, (of_files, of_images)) in group.running().zip(&pinned) {
        let client = node.client();
        for repository in ["one", "two"] {
            until("the file is decrypted", async || decrypts(&client, repository).await).await;
            assert!(is_listed(&client, repository, "", of_files).await, "{repository}");
        }
        assert_eq!(text(client.get("/app/v1/team/pubkey").send().await), *of_files);
        assert!(is_signed(&client, of_images).await);
    }
    let all = text(group.node(0).client().get("/pubkeys").send().await);
    assert!(is_signed(&group.node(1).client(), &all).await);

    // After a crash of the primary, the other member would refuse signed files.
    group.machines[1].stop();
    let (client, query) = (group.next(), format!("?key={}", fingerprint(&pinned[1].0)));
    assert_eq!(text(client.get(&format!("/app/v1/team/pubkey{query}")).send().await), pinned[1].0);
    assert!(is_listed(&client, "one", &query, &pinned[1].0).await);
    assert!(decrypts(&client, "two").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_backup_of_any_member_has_the_keys() {
    let group = Group::start(Kind::Cluster, &["", ""]).await;
    put_encrypted(&group.node(0).client(), "tools").await;
    group.next().push_image("team/app", Some("1"), &image(1)).await;
    let restored = std::sync::Arc::new(tempfile::tempdir().unwrap());
    let backup = restored.path().join("backup").display().to_string();
    on(&group.node(1).data(), &["backup", &backup]).expect(0);
    let data = restored.path().join(group.node(1).data().file_name().unwrap());
    on(&data, &["restore", &backup]).expect(0);
    let node = dockless_testkit::Process::start_in(restored, &Default::default());
    assert!(decrypts(&node.client(), "tools").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_engine_reads_its_push_back_at_another_member() {
    let rule =
        format!("[[trust.policy]]\nrepositories = '**'\nkeys = ['{}']", crate::signing::key("p256.pub"));
    for kind in [Kind::Cluster, Kind::Swarm] {
        let (group, image) = (Group::start(kind, &[&rule, &rule]).await, image(1));
        let (first, second) = (group.next(), group.next());
        for blob in image.blobs() {
            first.push_blob("app", blob).await;
        }
        let put = first.put("/v2/app/manifests/1").header("content-type", &image.manifest.media_type);
        put.header("user-agent", "docker/26.1.5").body(image.manifest.bytes.clone()).send().await.expect(201);
        for (agent, status) in [("docker/26.1.5", 200), ("docker/28.2.2", 403)] {
            second.get("/v2/app/manifests/1").header("user-agent", agent).send().await.expect(status);
        }
    }
}
