//! Unreachable is not absent: 503 while the holders are away, 404 otherwise.

use super::*;

/// A member with object storage, and a client of that.
pub(super) fn with_objects(secret: u8, knows: Option<u16>) -> (Machine, Client) {
    let port = free_port();
    let listen = format!("127.0.0.1:{port}");
    let settings = [("DOCKLESS_S3_LISTEN", listen.as_str()), ("DOCKLESS_SWARM_COPIES", "1")];
    (member(secret, knows, &settings, &[]), Client::new(([127, 0, 0, 1], port).into()))
}

async fn expect_for_all(status: u16, (member, objects): &(Machine, Client), image: &Image) {
    let (manifest, layer) = (&image.manifest.digest, &image.layers[0].digest);
    for path in ["manifests/v1", &format!("manifests/{manifest}"), &format!("blobs/{layer}"), "tags/list"] {
        assert_eq!(member.client().get(&format!("/v2/app/{path}")).send().await.status, status, "{path}");
    }
    member.client().head("/v2/app/manifests/v1").send().await.expect(status);
    member.client().delete("/v2/app/manifests/v1").send().await.expect(status);
    for path in ["/bucket/key", "/bucket?list-type=2"] {
        assert_eq!(objects.get(path).send().await.status, status, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_node_that_has_not_joined_answers_503() {
    expect_for_all(503, &with_objects(60, Some(free_port())), &ImageBuilder::new(1).build()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn content_of_a_lost_member_is_unavailable_until_it_is_forgotten() {
    let (holder, objects) = with_objects(61, None);
    let asked = with_objects(61, Some(holder.port()));
    asked.0.knows(1).await;
    let (id, image) = (holder.id(), ImageBuilder::new(1).build());
    holder.client().push_image("app", Some("v1"), &image).await;
    for path in ["/bucket", "/bucket/key", "/known", "/known/key"] {
        objects.put(path).send().await.expect(200);
    }
    asked.1.head("/known").send().await.expect(200);
    asked.0.run(&["swarm", "forget", &id]).expect(1).assert_stderr("is connected");
    asked.0.run(&["swarm", "forget", ""]).expect(1).assert_stderr("no member is called");
    drop(holder);
    expect_for_all(503, &asked, &image).await;
    asked.1.get("/known/key").send().await.expect(503);
    asked.1.get("/known?list-type=2").send().await.expect(503);
    asked.0.client().get(&format!("/v2/app/referrers/{}", image.manifest.digest)).send().await.expect(503);

    // This member has never met the holder.
    let late = with_objects(61, Some(asked.0.port()));
    late.0.knows(1).await;
    expect_for_all(503, &late, &image).await;
    asked.0.run(&["swarm", "forget", &id]).expect(0);
    // A departure spreads with the next heartbeat, and answers of other members are reused for a second.
    let is_absent = late.0.answers("/v2/app/manifests/v1", 404);
    dockless_runtime::timeout(&RealClock::new(), Duration::from_secs(15), is_absent)
        .await
        .expect("it spreads");
    outlast_reuse().await;
    expect_for_all(404, &late, &image).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_lost_member_of_three_leaves_unknown_names_absent() {
    let [a, b, lost] = swarm_of(62, &[]).await;
    let id = lost.id();
    drop(lost);
    a.knows(1).await;
    b.knows(1).await;
    a.client().head("/v2/app/manifests/v1").send().await.expect(404);
    a.run(&["swarm", "forget", &id[..10]]).expect(0);
    drop(a);
    assert!(!format!("{:?}", b.swarm()).contains(&id), "the other member has forgotten it too");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_multipart_upload_completes_while_the_other_member_is_away() {
    let port = free_port();
    let node = member(63, None, &[("DOCKLESS_S3_LISTEN", &format!("127.0.0.1:{port}"))], &[]);
    let objects = Client::new(([127, 0, 0, 1], port).into());
    objects.put("/bucket").send().await.expect(200);
    let mut other = member(63, Some(node.port()), &[], &[]);
    node.knows(1).await;
    other.wait_for("it has its replicas", |status| !status.filling).await;
    other.stop();
    node.knows(0).await;
    let begun = objects.post("/bucket/key?uploads").send().await.expect(200);
    let text = String::from_utf8_lossy(&begun.body);
    let id = text.split_once("<UploadId>").unwrap().1.split_once('<').unwrap().0;
    let path = format!("/bucket/key?uploadId={id}");
    let part = objects.put(&format!("{path}&partNumber=1")).body("data".to_owned()).send().await.expect(200);
    let part =
        format!("<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>", part.header("etag").unwrap());
    let list = format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>");
    objects.post(&path).body(list).send().await.expect(200);
    assert_eq!(objects.get("/bucket/key").send().await.expect(200).body, "data");
}
