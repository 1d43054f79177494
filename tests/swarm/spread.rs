//! A large repository is spread by digest over more members than `swarm.copies`.

use dockless_oci::Digest;

use super::*;

const SPREAD: [(&str, &str); 5] = [
    ("DOCKLESS_SWARM_COPIES", "2"),
    ("DOCKLESS_SWARM_ACKNOWLEDGE", "2"),
    ("DOCKLESS_SWARM_SPREAD_ABOVE", "10KiB"),
    ("DOCKLESS_SWARM_SURPLUS_AFTER", "1s"),
    // Otherwise `gc --now` spares the blobs of a push for ten minutes.
    ("DOCKLESS_GC_GRACE", "10s"),
];

fn images(count: u64) -> Vec<(String, Image)> {
    (0..count).map(|seed| (format!("v{seed}"), ImageBuilder::new(seed).layers(3, 4_000).build())).collect()
}

fn blobs(images: &[(String, Image)]) -> impl Iterator<Item = &Digest> {
    images.iter().flat_map(|(_, image)| image.blobs().map(|blob| &blob.digest))
}

#[expect(clippy::disallowed_methods, reason = "the files of a real process")]
fn has_file(member: &Machine, blob: &Digest) -> bool {
    blob_path(&member.data().join("store"), blob).exists()
}

fn copies(members: &[Machine], blob: &Digest) -> usize {
    members.iter().filter(|member| has_file(member, blob)).count()
}

/// Waits until each blob has exactly `wanted` copies.
async fn settle(members: &[Machine], images: &[(String, Image)], wanted: usize) {
    settle_blobs(members, &blobs(images).cloned().collect::<Vec<_>>(), wanted).await;
}

async fn settle_blobs(members: &[Machine], blobs: &[Digest], wanted: usize) {
    members[0]
        .wait_for("each blob has the wanted copies", |_| {
            members.iter().for_each(|member| drop(member.run(&["gc", "--now"]).expect(0)));
            blobs.iter().all(|blob| copies(members, blob) == wanted)
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_spread_repository_survives_deletions_restarts_and_departures() {
    let mut members = Vec::from(swarm_of::<5>(180, &SPREAD).await);
    let images = images(12);
    for (tag, image) in &images {
        members[0].client().push_image("big", Some(tag), image).await;
        assert!(image.blobs().all(|blob| copies(&members, &blob.digest) >= 2), "acknowledged too early");
    }
    settle(&members, &images, 2).await;
    for member in &members {
        let share = blobs(&images).filter(|blob| has_file(member, blob)).count();
        assert!((1..blobs(&images).count()).contains(&share), "a member has {share} blobs");
        member.has_enough_copies().await;
    }

    let (deleted, images) = images.split_at(1);
    let path = format!("/v2/big/manifests/{}", deleted[0].1.manifest.digest);
    members[3].client().delete(&path).send().await.expect(202);
    settle(&members, deleted, 0).await;

    // The writer leaves after a restart, and another member dies.
    let mut writer = members.remove(0);
    writer.stop();
    writer.start_again(&SPREAD);
    writer.knows(4).await;
    writer.run(&["swarm", "leave"]).expect(0);
    drop((writer, members.pop()));
    let cache = member(180, Some(members[0].port()), &[("DOCKLESS_SWARM_ROLE", "cache")], &[]);
    cache.knows(3).await;
    for (tag, image) in images {
        pull(&cache.client(), "big", tag, image).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_blob_whose_keepers_are_away_is_unavailable_and_is_reported() {
    let mut members = Vec::from(swarm_of::<5>(181, &SPREAD).await);
    let images = images(8);
    for (tag, image) in &images {
        members[0].client().push_image("big", Some(tag), image).await;
    }
    settle(&members, &images, 2).await;
    let cache = member(181, Some(members[0].port()), &[("DOCKLESS_SWARM_ROLE", "cache")], &[]);
    cache.knows(5).await;
    let blob = blobs(&images).find(|blob| !has_file(&members[0], blob)).unwrap();
    members.retain(|member| !has_file(member, blob));
    for asked in [&members[0], &cache] {
        asked.knows(3).await;
        asked.client().get(&format!("/v2/big/blobs/{blob}")).send().await.expect(503);
    }
    assert_eq!(members[0].swarm().copies_away, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits twice for the grace period"]
async fn a_spread_bucket_survives_deletions_and_the_loss_of_its_writer() {
    let ports: [u16; 5] = std::array::from_fn(|_| free_port());
    let mut members: Vec<Machine> = Vec::new();
    for port in ports {
        let listen = format!("127.0.0.1:{port}");
        let settings = [&SPREAD[..], &[("DOCKLESS_S3_LISTEN", &listen)]].concat();
        members.push(member(185, members.first().map(|first| first.port()), &settings, &[]));
    }
    members[0].knows(4).await;
    let clients = ports.map(|port| Client::new(([127, 0, 0, 1], port).into()));
    let objects: Vec<_> =
        (10..40).map(|key| (format!("/big/{key}"), key.to_string().repeat(40_000))).collect();
    let blobs: Vec<_> = objects.iter().map(|(_, body)| Digest::sha256(body.as_bytes())).collect();
    clients[0].put("/big").send().await.expect(200);
    for (path, body) in &objects {
        clients[0].put(path).body(body.clone()).send().await.expect(200);
    }
    settle_blobs(&members, &blobs, 2).await;
    assert!(members.iter().all(|member| !blobs.iter().all(|blob| has_file(member, blob))));

    clients[3].delete(&objects[0].0).send().await.expect(204);
    settle_blobs(&members, &blobs[..1], 0).await;
    drop(members.remove(0));
    for (client, (path, body)) in clients[1..].iter().cycle().zip(&objects[1..]) {
        assert!(client.get(path).send().await.expect(200).body == *body, "{path}");
    }
    let list = clients[4].get("/big?list-type=2").send().await.expect(200);
    assert_eq!(String::from_utf8_lossy(&list.body).matches("<Key>").count(), objects.len() - 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: forty processes"]
async fn among_forty_members_sixteen_keep_a_spread_repository() {
    let mut members = vec![member(182, None, &SPREAD, &[])];
    for number in 1..40 {
        members.push(member(182, Some(members[number / 2].port()), &SPREAD, &[]));
    }
    for member in &members {
        member.wait_for("it is established", |status| status.established).await;
    }
    let images = images(60);
    for (number, (tag, image)) in images.iter().enumerate() {
        members[number % 3].client().push_image("big", Some(tag), image).await;
    }
    settle(&members, &images, 2).await;
    let keepers = members.iter().filter(|member| blobs(&images).any(|blob| has_file(member, blob))).count();
    assert!((14..=16).contains(&keepers), "{keepers} members keep blobs");
    drop(members.remove(0));
    for (reader, (tag, image)) in members.iter().cycle().zip(&images) {
        pull(&reader.client(), "big", tag, image).await;
    }
}
