//! A replica counts only when it is proven, and no copy is given up without one.

use dockless_oci::digest::Algorithm;
use dockless_testkit::image::index;
use serde_json::json;

use super::*;

const ONE_COPY: (&str, &str) = ("DOCKLESS_SWARM_COPIES", "1");
const TWO_COPIES: (&str, &str) = ("DOCKLESS_SWARM_COPIES", "2");
const ACKNOWLEDGE: (&str, &str) = ("DOCKLESS_SWARM_ACKNOWLEDGE", "2");
const FULL: (&str, &str) = ("DOCKLESS_STORAGE_RESERVE", "900TiB");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaving_hands_over_untagged_images_platforms_and_signatures() {
    let a = member(
        50,
        None,
        &[ONE_COPY, ("DOCKLESS_GC_GRACE", "3s"), ("DOCKLESS_GC_UNTAGGED_AFTER", "never")],
        &[],
    );
    let [moved, platform, cosign] = [1, 2, 3].map(|seed| ImageBuilder::new(seed).build());
    let top = index(Algorithm::Sha256, &[&platform.manifest], &json!({}));
    let referrer = ImageBuilder::new(4).artifact("example/signature").subject(&top).build();
    let signature_tag = format!("sha256-{}.sig", top.digest.hex());
    for (tag, image) in
        [(Some("v1"), &moved), (None, &platform), (None, &referrer), (Some(&signature_tag), &cosign)]
    {
        a.client().push_image("app", tag, image).await;
    }
    a.client().push_manifest("app", "v1", &top).await;
    // Untagged images outlive the grace period.
    let_pass(Duration::from_secs(3)).await;
    let b = member(50, Some(a.port()), &[ONE_COPY], &[]);
    a.knows(1).await;
    a.run(&["swarm", "leave"]).expect(0);
    drop(a);
    for image in [&moved, &platform, &referrer] {
        pull(&b.client(), "app", image.manifest.digest.as_str(), image).await;
    }
    pull(&b.client(), "app", &signature_tag, &cosign).await;
    assert_eq!(b.client().get("/v2/app/manifests/v1").send().await.expect(200).body, top.bytes);
    b.wait_for("the member that left is not listed", |status| status.members.is_empty()).await;
    b.client().get("/v2/app/manifests/v2").send().await.expect(404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_or_disconnected_member_is_no_replica() {
    let a = member(51, None, &[TWO_COPIES, ("DOCKLESS_SWARM_ACKNOWLEDGE", "1")], &[]);
    let full = member(51, Some(a.port()), &[TWO_COPIES, FULL], &[]);
    a.knows(1).await;
    let images = [1, 2, 3, 4, 5, 6].map(|seed| (format!("app{seed}"), ImageBuilder::new(seed).build()));
    for (repository, image) in &images {
        a.client().push_image(repository, Some("v1"), image).await;
    }
    a.run(&["swarm", "leave"]).expect(1).assert_stderr("is full");
    assert_eq!(a.swarm().too_few_copies, images.len());
    let b = member(51, Some(a.port()), &[TWO_COPIES], &[]);
    a.has_enough_copies().await;
    assert!(images.iter().all(|(_, image)| b.stores(image)));
    drop((b, full));
    a.knows(0).await;
    assert_eq!(a.swarm().copies_away, images.len());
    a.run(&["swarm", "leave"]).expect(1).assert_stderr("no confirmed replica");
    a.run(&["swarm", "leave", "--force"]).expect(0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "removes a file of a real process")]
async fn a_replica_that_lost_a_layer_gets_it_again() {
    let [a, mut b] = swarm_of(52, &[TWO_COPIES, ACKNOWLEDGE]).await;
    let image = ImageBuilder::new(1).build();
    a.client().push_image("app", Some("v1"), &image).await;
    let file = blob_path(&b.data().join("store"), &image.layers[0].digest);
    b.kill();
    std::fs::remove_file(file).unwrap();
    a.knows(0).await;
    b.start_again(&[TWO_COPIES]);
    a.knows(1).await;
    a.has_enough_copies().await;
    assert!(b.stores(&image));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_push_needs_the_layers_that_it_skipped() {
    let [a, b] = swarm_of(53, &[ONE_COPY]).await;
    let [platform, lost] = [1, 2].map(|seed| ImageBuilder::new(seed).build());
    a.client().push_image("app", None, &platform).await;
    a.client().push_image("app", None, &lost).await;
    let client = b.client();
    client.head(&format!("/v2/app/manifests/{}", platform.manifest.digest)).send().await.expect(200);
    client.push_manifest("app", "v1", &index(Algorithm::Sha256, &[&platform.manifest], &json!({}))).await;
    assert!(b.stores(&platform));

    for blob in lost.blobs() {
        client.head(&format!("/v2/app/blobs/{}", blob.digest)).send().await.expect(200);
    }
    let id = a.id();
    drop(a);
    b.knows(0).await;
    client.put_manifest("app", "v2", &lost.manifest).await.expect(503);
    b.run(&["swarm", "forget", &id]).expect(0);
    client.put_manifest("app", "v2", &lost.manifest).await.expect_error(400, "MANIFEST_BLOB_UNKNOWN");
    client.push_image("app", Some("v2"), &lost).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits a minute for a copy"]
async fn a_push_without_enough_copies_fails() {
    let a = member(54, None, &[ACKNOWLEDGE], &[]);
    let image = ImageBuilder::new(1).build();
    for blob in image.blobs() {
        a.client().push_blob("app", blob).await;
    }
    a.client().put_manifest("app", "v1", &image.manifest).await.expect(503);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for an image to expire"]
async fn members_do_not_return_an_expired_image_to_each_other() {
    let settings = [("DOCKLESS_GC_GRACE", "3s"), ("DOCKLESS_GC_UNTAGGED_AFTER", "25s")];
    let a = member(55, None, &settings, &[]);
    let image = ImageBuilder::new(1).build();
    a.client().push_image("app", None, &image).await;
    let_pass(Duration::from_secs(15)).await;
    let mut b = member(55, Some(a.port()), &settings, &[]);
    b.wait_for("the image is copied", |_| b.stores(&image)).await;
    a.wait_for("the original expires", |_| !a.stores(&image)).await;
    b.stop();
    b.start_again(&settings);
    b.wait_for("the copy expires", |_| !b.stores(&image)).await;
    assert!(!a.stores(&image));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for several searches for surplus copies"]
async fn a_used_image_keeps_its_signatures_when_surplus_is_removed() {
    let [keeper, other] =
        swarm_of(56, &[ONE_COPY, ("DOCKLESS_SWARM_SURPLUS_AFTER", "6s"), ("DOCKLESS_GC_GRACE", "3s")]).await;
    let [used, cosign, idle] = [1, 2, 3].map(|seed| ImageBuilder::new(seed).build());
    let referrer = ImageBuilder::new(4).artifact("example/signature").subject(&used.manifest).build();
    let signature_tag = format!("sha256-{}.sig", used.manifest.digest.hex());
    for (name, image) in [
        ("used", &used),
        (&signature_tag, &cosign),
        (referrer.manifest.digest.as_str(), &referrer),
        ("idle", &idle),
    ] {
        keeper.client().push_image("app", Some(name), image).await;
        pull(&other.client(), "app", name, image).await;
    }
    until("the surplus copy stays", async || {
        pull(&other.client(), "app", "used", &used).await;
        !other.stores(&idle)
    })
    .await;
    assert!(other.stores(&cosign) && other.stores(&referrer));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: forty processes"]
async fn images_and_objects_are_replicated_among_forty_members() {
    let port = free_port();
    let writer = member(57, None, &[ACKNOWLEDGE, ("DOCKLESS_S3_LISTEN", &format!("127.0.0.1:{port}"))], &[]);
    let objects = Client::new(([127, 0, 0, 1], port).into());
    let mut others: Vec<_> = (1..40).map(|_| member(57, Some(writer.port()), &[], &[])).collect();
    writer.knows(39).await;
    let images = [1, 2, 3, 4, 5].map(|seed| (format!("app{seed}"), ImageBuilder::new(seed).build()));
    for (name, image) in &images {
        writer.client().push_image(name, Some("v1"), image).await;
        assert!(others.iter().any(|other| other.stores(image)), "{name}");
        objects.put(&format!("/{name}")).send().await.expect(200);
        objects.put(&format!("/{name}/key")).body(name.repeat(50_000)).send().await.expect(200);
    }
    writer.has_enough_copies().await;
    drop(writer);
    let reader =
        member(57, Some(others[0].port()), &[("DOCKLESS_S3_LISTEN", &format!("127.0.0.1:{port}"))], &[]);
    reader.wait_for("it has joined", |status| connected(status) >= 20).await;
    let objects = Client::new(objects.address());
    for (name, image) in &images {
        assert!(others.iter().filter(|other| other.stores(image)).count() >= 2, "{name}");
        assert!(objects.get(&format!("/{name}/key")).send().await.expect(200).body == name.repeat(50_000));
    }
    pull(&reader.client(), "app2", "v1", &images[1].1).await;
    drop(reader);
    others.retain(|other| !other.stores(&images[0].1));
    for other in &others[..5] {
        other.client().get("/v2/app1/manifests/v1").send().await.expect(503);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaving_hands_over_tags_from_before_the_swarm_had_users() {
    let users = tempfile::NamedTempFile::new().unwrap();
    std::io::Write::write_all(&mut users.as_file(), USERS.as_bytes()).unwrap();
    let arguments = ["--htpasswd", users.path().to_str().unwrap()];
    let settings = [("DOCKLESS_SWARM_PRIVATE", "members")];
    let (mut a, image) = (member(58, None, &[], &[]), ImageBuilder::new(1).build());
    a.client().push_image("app", Some("v1"), &image).await;
    a.kill();
    a.options.arguments = arguments.map(str::to_owned).to_vec();
    let a = a.with(&settings).started();
    let b = member(58, Some(a.port()), &settings, &arguments);
    b.wait_for("the image is copied", |_| b.stores(&image)).await;
    a.run(&["swarm", "leave"]).expect(0);
    drop(a);
    pull(&b.client().with_login("you", "secret"), "app", "v1", &image).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_push_by_digest_renews_the_replicas() {
    let [a, b] = swarm_of(59, &[TWO_COPIES, ACKNOWLEDGE, ("DOCKLESS_GC_GRACE", "3s")]).await;
    let image = ImageBuilder::new(1).build();
    a.client().push_image("app", Some("v1"), &image).await;
    a.client().delete("/v2/app/manifests/v1").send().await.expect(202);
    a.client().push_image("app", None, &image).await;
    a.run(&["swarm", "leave"]).expect(0);
    drop(a);
    let_pass(Duration::from_secs(4)).await;
    b.run(&["gc"]).expect(0);
    pull(&b.client(), "app", image.manifest.digest.as_str(), &image).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_and_leave_warn_of_unshared_repositories() {
    let a = member(49, None, &[("DOCKLESS_SWARM_SHARE", "public/**")], &[]);
    for repository in ["public/app", "own/app"] {
        a.client().push_image(repository, Some("v1"), &ImageBuilder::new(1).build()).await;
    }
    for command in ["status", "leave"] {
        let output = a.run(&["swarm", command]).expect(0).stdout;
        assert!(output.contains("1 repositories are not replicated"), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_push_that_cannot_be_replicated_is_not_acknowledged() {
    let home = tempfile::tempdir().unwrap();
    let rules = home.path().join("dockless.toml");
    let text = "[access]\naccounts = true\n[[access.rules]]\nusers = ['anonymous']\nrepositories = ['**']\nactions = ['push']";
    dockless_runtime::disk::write_file_durable(
        &dockless_runtime::disk::RealDisk,
        &rules,
        text.as_bytes(),
        false,
    )
    .unwrap();
    let share = ("DOCKLESS_SWARM_SHARE", "team/**");
    let nobody = ("DOCKLESS_SWARM_PRIVATE", "nobody");
    let private = member(158, None, &[ACKNOWLEDGE, share, nobody], &["--config", rules.to_str().unwrap()]);
    let environment = vec![(ACKNOWLEDGE.0.to_owned(), ACKNOWLEDGE.1.to_owned())];
    let options = Options { environment, ..Default::default() };
    let alone = Process::start(&options);
    let manifest = index(Algorithm::Sha256, &[], &json!({}));
    let push = async |client: Client, repository: &str| client.put_manifest(repository, "1", &manifest).await;
    for (client, cause) in [(private.client(), "swarm.private"), (alone.client(), "is in no swarm")] {
        let refusal = push(client, "team/app").await.expect(503).json().to_string();
        assert!(refusal.contains(cause), "{refusal}");
    }
    // The operator has excluded this repository from the swarm.
    let _ = push(private.client(), "local/app").await.expect(201);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_at_a_cache_names_the_tags_of_the_swarm() {
    let storage = member(159, None, &[], &[]);
    let cache = member(159, Some(storage.port()), &[("DOCKLESS_SWARM_ROLE", "cache")], &[]);
    cache.knows(1).await;
    storage.knows(1).await;
    let images = [1, 2, 3].map(|seed| ImageBuilder::new(seed).build());
    for (tag, image) in ["a", "b", "c"].into_iter().zip(&images) {
        storage.client().push_image("app", Some(tag), image).await;
    }
    pull(&cache.client(), "app", "a", &images[0]).await;
    let removed = cache.run(&["rm", "app"]).expect(0);
    removed.assert_stderr("applies to the whole swarm, where app has 3 tags");
    removed.assert_stderr("tags to delete: a, b, c");
    storage.answers("/v2/app/manifests/c", 404).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_fetches_layers_in_the_order_of_the_manifest() {
    const AT_ONCE: usize = 4;
    let [origin, replica] = swarm_of(243, &[TWO_COPIES]).await;
    let image = ImageBuilder::new(1).layers(24, 1_000).build();
    origin.client().push_image("app", Some("v1"), &image).await;
    let mut arrivals = Vec::new();
    for (position, layer) in image.layers.iter().enumerate() {
        let copied = format!("copied a blob from a source repository=app digest={}", layer.digest);
        let line = replica.process().stderr_line(&copied);
        arrivals.push((replica.process().stderr().find(&line).unwrap(), position));
    }
    arrivals.sort_unstable();
    let is_in_turn = arrivals.iter().enumerate().all(|(turn, (_, position))| *position < turn + AT_ONCE);
    assert!(is_in_turn, "{arrivals:?}");
}
