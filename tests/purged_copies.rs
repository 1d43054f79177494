//! Agents and guests delete their copies of what was purged.

use std::path::Path;

use dockless_runtime::Disk as _;
use dockless_runtime::disk::RealDisk;
use dockless_testkit::command::CommandResult;
use dockless_testkit::layer::{Packing, file, image_of};
use dockless_testkit::machine::Kind;
use dockless_testkit::machine::swarm::{meet, member};
use dockless_testkit::wait::until;
use dockless_testkit::{Content, Image, ImageBuilder, Machine, pull};

use crate::agents::{agents, bearer, server, user};
use crate::guests::{guest, guest_token};

/// An image with the common base layer, and a layer of its own.
fn build(content: &str) -> Image {
    image_of(&[(Packing::Gzip, &[file("base", "common")]), (Packing::Gzip, &[file("own", content)])])
}

/// Whether a file or directory at any depth is named after the content.
pub(crate) fn has_file(directory: &Path, content: &Content) -> bool {
    RealDisk.list(directory).unwrap_or_default().into_iter().any(|entry| {
        let path = directory.join(entry.name);
        path.to_string_lossy().contains(content.digest.hex()) || has_file(&path, content)
    })
}

fn has_manifest(cache: &Machine, image: &Image) -> bool {
    cache.run(&["inspect", &format!("cluster/alice/app@{}", image.manifest.digest)]).code == Some(0)
}

async fn until_deleted(cache: &Machine, image: &Image) {
    until("the cache keeps files of a purged image", async || {
        !has_file(&cache.data(), &image.layers[1]) && !has_file(&cache.data(), &image.config)
    })
    .await;
    assert!(!has_manifest(cache, image));
}

fn purge(server: &Machine, name: &str) -> CommandResult {
    server.ok(&format!("rm {name}"));
    server.run(&["bin", "purge", name])
}

/// One cache stays connected. The other is off during the purges. At the end, the servers are down.
async fn caches_follow_purges(mut servers: Vec<Machine>, password: &str, [connected, mut off]: [Machine; 2]) {
    let [secret, kept, promoted, renamed] = ["secret", "kept", "promoted", "renamed"].map(build);
    let images = [
        ("alice/app", "secret", &secret),
        ("alice/app", "kept", &kept),
        ("alice/app", "promoted", &promoted),
        ("alice/prod", "promoted", &promoted),
        ("alice/old", "renamed", &renamed),
    ];
    let (server, login) = (&servers[0], ("alice", password));
    let pusher = server.client().with_login(login.0, login.1);
    for (repository, tag, image) in images {
        pusher.push_image(repository, Some(tag), image).await;
        for cache in [&connected, &off] {
            pull(&cache.client().with_login(login.0, login.1), repository, tag, image).await;
            let name = format!("cluster/{repository}:{tag}");
            until("the image is not cached", async || {
                cache.run(&["inspect", &name]).code == Some(0) && cache.stores(image)
            })
            .await;
        }
    }
    let index = format!("/v2/alice/app/blobs/{}.index", secret.layers[1].digest);
    connected.run(&["files", "cluster/alice/app:secret"]).expect(0);
    assert!(has_file(&connected.data().join("index"), &secret.layers[1]));
    off.stop();

    let unconfirmed = purge(server, "alice/app:secret").expect(1);
    assert_eq!(unconfirmed.stderr.matches(": silent for").count(), 1, "{}", unconfirmed.stderr);
    unconfirmed.assert_stderr(
        "it is part of alice/app:kept, alice/app:promoted, alice/old:renamed, alice/prod:promoted",
    );
    assert!(!has_file(&connected.data(), &secret.layers[1]));
    until_deleted(&connected, &secret).await;

    // The deletion of another image shows that the cache has asked about the one that was pushed again.
    pusher.push_image("alice/app", Some("secret"), &secret).await;
    pull(&connected.client().with_login(login.0, login.1), "alice/app", "secret", &secret).await;
    until("the image is not cached again", async || connected.stores(&secret)).await;
    server.ok("rename alice/old alice/new");
    purge(server, "alice/new:renamed").expect(1);
    purge(server, "alice/app:promoted").expect(1).assert_stderr("still in use by alice/prod:promoted");
    until_deleted(&connected, &renamed).await;
    until("the cache keeps a purged manifest", async || !has_manifest(&connected, &promoted)).await;
    assert!(connected.stores(&secret) && has_manifest(&connected, &secret));

    purge(server, "alice/app:secret").expect(1);
    off.start();
    until("the purge is not confirmed", async || {
        server.run(&["bin", "purge", "alice/app:secret"]).code == Some(0)
    })
    .await;
    assert!(!has_file(&off.data(), &secret.layers[1]));
    let mut tokens = Vec::new();
    for cache in [&connected, &off] {
        until_deleted(cache, &secret).await;
        until_deleted(cache, &renamed).await;
        until("the cache keeps a purged manifest", async || !has_manifest(cache, &promoted)).await;
        for (repository, tag, image) in [images[1], images[3]] {
            assert!(cache.stores(image));
            tokens.push((cache, repository, tag, image, bearer(&cache.client(), login, repository).await));
        }
    }
    pusher.post("/agent/v1/purges").body("[]").send().await.expect(401);
    let through_cache = connected.client().post("/agent/v1/purges").body("[]").send().await;
    assert!([401, 404].contains(&through_cache.status));

    servers.clear();
    for (cache, repository, tag, image, token) in tokens {
        let client = cache.client();
        let status =
            async |path: String| client.get(&path).header("authorization", &token).send().await.status;
        assert_eq!(status(format!("/v2/{repository}/manifests/{tag}")).await, 200);
        for blob in image.blobs() {
            assert_eq!(status(format!("/v2/{repository}/blobs/{}", blob.digest)).await, 200);
        }
        if repository == "alice/app" {
            for path in [
                "/v2/alice/app/manifests/secret".to_owned(),
                "/v2/alice/app/manifests/promoted".to_owned(),
                format!("/v2/alice/app/manifests/{}", secret.manifest.digest),
                format!("/v2/alice/app/manifests/{}", promoted.manifest.digest),
                format!("/v2/alice/app/blobs/{}", secret.layers[1].digest),
                index.clone(),
            ] {
                assert_eq!(status(path.clone()).await, 503, "{path}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn agents_delete_what_their_cluster_has_purged() {
    let server = server();
    let password = user(&server, "alice");
    let token = server.run(&["cluster", "token", "--agent"]).expect(0).stdout;
    let address = format!("http://{}", server.client().address());
    let caches = agents(&[("AGENT_TOKEN", &token), ("AGENT_SERVERS", &address)]).await;
    Box::pin(caches_follow_purges(vec![server], &password, caches)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn guests_delete_what_their_swarm_has_purged() {
    let first = member(53, None, &[("DOCKLESS_ACCESS_ACCOUNTS", "true")], &[]);
    let second = member(53, Some(first.port()), &[], &[]);
    let members = vec![first, second];
    meet(&members).await;
    let password = user(&members[0], "alice");
    until("the user is not shared", async || members[1].admits("alice", &password).await).await;
    let token = guest_token(&members[0]);
    Box::pin(caches_follow_purges(members, &password, [guest(&token), guest(&token)])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_deletes_spans_and_keeps_the_copies_of_other_registries() {
    let [server, hub] = [(); 2].map(|()| Machine::new(Kind::Cluster).started());
    let [address, of_hub] = [&server, &hub].map(|node| format!("http://{}", node.client().address()));
    let upstreams = format!("[{{ address = 'hub.example={of_hub}' }}]");
    let token = "ab".repeat(32);
    let settings = [("AGENT_TOKEN", &*token), ("AGENT_SERVERS", &*address), ("UPSTREAM", &*upstreams)];
    let [agent] = agents(&settings).await;
    let (public, secret) = (ImageBuilder::new(1).build(), build("secret"));
    for (node, name) in [(&server, "alice/app"), (&hub, "hub.example/alice/app")] {
        node.client().push_image("alice/app", Some("public"), &public).await;
        pull(&agent.client(), name, "public", &public).await;
    }
    server.client().push_image("alice/app", Some("secret"), &secret).await;
    agent.run(&["files", "cluster/alice/app:secret"]).expect(0);
    assert!(has_file(&agent.data().join("spans"), &secret.layers[1]));

    drop(hub);
    purge(&server, "alice/app:public").expect(0);
    purge(&server, "alice/app:secret").expect(0);
    until_deleted(&agent, &secret).await;
    until("the agent keeps a purged manifest", async || !has_manifest(&agent, &public)).await;
    pull(&agent.client(), "hub.example/alice/app", "public", &public).await;
}
