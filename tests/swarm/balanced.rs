//! Uploads and deletions of blobs that concern several members.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_layer_goes_on_a_member_that_was_away_and_can_be_pushed_again() {
    let [a, b, mut away] = swarm_of(146, &[]).await;
    let [secret, other] = [1, 2].map(|seed| ImageBuilder::new(seed).build());
    a.client().push_image("app", Some("v1"), &secret).await;
    a.client().push_image("app", Some("v2"), &other).await;
    a.wait_for("there are replicas", |_| {
        [&b, &away].iter().all(|one| one.stores(&secret) && one.stores(&other))
    })
    .await;
    a.has_enough_copies().await;
    let layer = format!("/v2/app/blobs/{}", secret.blobs().last().unwrap().digest);
    assert_ne!(b.client().delete(&layer).send().await.status, 202);
    away.remembers(2).await;
    away.kill();
    a.client().delete(&format!("/v2/app/manifests/{}", secret.manifest.digest)).send().await.expect(202);
    b.client().delete(&layer).send().await.expect(202);
    a.client().get(&layer).send().await.expect(404);
    away.start_again(&[]);
    away.answers(&layer, 404).await;
    b.client().push_image("app", Some("v1"), &secret).await;
    for member in [&a, &away] {
        pull(&member.client(), "app", "v1", &secret).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_logins_does_not_continue_the_upload_of_a_user() {
    let users = tempfile::NamedTempFile::new().unwrap();
    std::io::Write::write_all(&mut users.as_file(), USERS.as_bytes()).unwrap();
    let arguments = ["--htpasswd", users.path().to_str().unwrap()];
    let settings = [("DOCKLESS_SWARM_PRIVATE", "members")];
    let a = member(147, None, &settings, &arguments);
    let (b, open) =
        (member(147, Some(a.port()), &settings, &arguments), member(147, Some(a.port()), &[], &[]));
    b.knows(2).await;
    open.knows(2).await;
    let [at_a, at_b] = [&a, &b].map(|member| member.client().with_basic("you", "secret"));
    let location = at_a.post("/v2/you/app/blobs/uploads/").send().await.expect(202).location();
    open.client().patch(&location).body("other").send().await.expect(404);
    let continued = at_b.patch(&location).body("bytes").send().await.expect(202);
    assert_eq!(continued.header("range"), Some("0-4"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_private_image_is_pushed_through_a_load_balancer() {
    let [a, b, c] = accounts::team(148).await;
    let (password, of_other) = (b.add_user("alice"), c.add_user("bob"));
    // With its challenge and token, each request is three, so that three addresses would lead to one member.
    let addresses = [&a, &b, &c, &b].map(|member| member.process().address());
    let balanced = Client::balanced(dockless_testkit::Balancer::new(addresses.to_vec()));
    let (alice, image) =
        (balanced.with_login("alice", &password), ImageBuilder::new(1).layers(2, 200_000).build());
    for blob in image.blobs() {
        let location = alice.post("/v2/alice/app/blobs/uploads/").send().await.expect(202).location();
        let location = alice.patch(&location).body(blob.bytes.clone()).send().await.expect(202).location();
        let finish = dockless_testkit::push::with_parameter(&location, &format!("digest={}", blob.digest));
        alice.put(&finish).send().await.expect(201);
        alice.head(&format!("/v2/alice/app/blobs/{}", blob.digest)).send().await.expect(200);
    }
    for from in ["", "&from=alice/app"] {
        let layer = &image.blobs().last().unwrap().digest;
        let mount = format!("/v2/bob/app/blobs/uploads/?mount={layer}{from}");
        for member in [&a, &b, &c] {
            member.client().with_basic("bob", &of_other).post(&mount).send().await.expect(202);
        }
    }
    alice.push_manifest("alice/app", "v1", &image.manifest).await;
    pull(&alice, "alice/app", "v1", &image).await;
}
