//! Object storage of the real binary while nodes are killed and copies are damaged: what was acknowledged is there.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use dockless_oci::digest::Digest;
use dockless_store::blob_path;
use dockless_testkit::command::on;
use dockless_testkit::machine::swarm::machine;
use dockless_testkit::machine::{Kind, form, free_address};
use dockless_testkit::process::free_port;
use dockless_testkit::wait::until;
use dockless_testkit::{Client, Machine};
use futures_util::future::join_all;

/// Clients that write at the same time.
const WRITERS: usize = 4;

/// Starts a node with object storage. Also returns a client of that, which needs no signature without users.
fn with_objects(machine: Machine) -> (Machine, Client) {
    let address = free_address();
    (machine.with(&[("DOCKLESS_S3_LISTEN", &address)]).started(), Client::new(address.parse().unwrap()))
}

/// The data of an object: some fit into memory, others do not.
fn data(name: &str) -> Bytes {
    let length = if name.ends_with('0') { 700_000 } else { 2_000 };
    name.bytes().cycle().take(length).collect()
}

async fn has(client: &Client, name: &str) -> bool {
    let got = client.get(&format!("/kept/{name}")).try_send().await;
    got.is_ok_and(|got| got.status == 200 && got.body == data(name))
}

/// Writes objects until the node is gone; the names of those that it acknowledged. `count` is that of all writers.
async fn write(client: Client, writer: usize, count: &AtomicUsize) -> Vec<String> {
    let mut acknowledged = Vec::new();
    for number in 0.. {
        let name = format!("{writer}-{number}");
        match client.put(&format!("/kept/{name}")).body(data(&name)).try_send().await {
            Ok(answer) if answer.status == 200 => {
                acknowledged.push(name);
                count.fetch_add(1, Ordering::Relaxed);
            }
            // The other nodes may need a moment to agree without the one that is gone.
            Ok(answer) if answer.status >= 500 => {}
            Ok(answer) => panic!("{name}: {}", answer.status),
            Err(_) => break,
        }
    }
    acknowledged
}

/// Kills a node while clients write to it, once each has written so many objects. Returns what it acknowledged.
async fn killed_while_writing(node: &mut Machine, objects: &Client, each: usize) -> Vec<String> {
    let count = AtomicUsize::new(0);
    let writing = join_all((0..WRITERS).map(|writer| write(objects.clone(), writer, &count)));
    let killing = async {
        until("too few objects are written", async || count.load(Ordering::Relaxed) >= WRITERS * each).await;
        node.kill();
    };
    tokio::join!(writing, killing).0.concat()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_node_has_every_object_that_it_acknowledged() {
    let (mut node, objects) = with_objects(Machine::new(Kind::Cluster));
    let _ = objects.put("/kept").send().await.expect(200);
    let acknowledged = killed_while_writing(&mut node, &objects, 10).await;
    node.start();
    for name in &acknowledged {
        assert!(has(&objects, name).await, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "damages a file of a real process")]
async fn three_nodes_lose_no_object_when_one_is_killed_and_another_has_a_damaged_copy() {
    let (mut nodes, objects): (Vec<_>, Vec<_>) =
        (0..3).map(|_| with_objects(Machine::new(Kind::Cluster))).unzip();
    form(&mut nodes).await;
    let _ = objects[0].put("/kept").send().await.expect(200);
    let acknowledged = killed_while_writing(&mut nodes[0], &objects[0], 10).await;
    let large = acknowledged.iter().find(|name| name.ends_with('0')).unwrap();
    for name in &acknowledged {
        for client in &objects[1..] {
            until("an acknowledged object is missing", async || has(client, name).await).await;
        }
    }

    let path = blob_path(&nodes[2].data().join("store"), &Digest::sha256(&data(large)));
    let mut damaged = std::fs::read(&path).unwrap();
    damaged[300_000] ^= 1;
    std::fs::write(&path, damaged).unwrap();
    until("the damaged object is not repaired", async || has(&objects[2], large).await).await;

    nodes[0].start();
    for name in &acknowledged {
        assert!(has(&objects[0], name).await, "{name}");
    }
}

/// Members of a swarm that acknowledge an object once two of them have it, and clients of their object storage.
async fn swarm_of(members: usize, secret: u8) -> Vec<(Machine, Client)> {
    let mut nodes: Vec<(Machine, Client)> = Vec::new();
    for _ in 0..members {
        let settings = [("DOCKLESS_SWARM_COPIES", "2"), ("DOCKLESS_SWARM_ACKNOWLEDGE", "2")];
        let first = nodes.first().map(|(first, _)| first.port());
        nodes.push(with_objects(machine(secret, first, &settings)));
    }
    for (node, _) in &nodes {
        node.knows(members - 1).await;
    }
    nodes
}

/// The names and sizes in a bucket.
async fn list(client: &Client, bucket: &str) -> Vec<(String, usize)> {
    let answer = client.get(&format!("/{bucket}?list-type=2")).send().await.expect(200);
    let text = String::from_utf8(answer.body.to_vec()).unwrap();
    let between = |item: &str, tag: &str| {
        let (_, rest) = item.split_once(&format!("<{tag}>")).unwrap();
        rest.split_once("</").unwrap().0.to_owned()
    };
    let items = text.split("<Contents>").skip(1);
    items.map(|item| (between(item, "Key"), between(item, "Size").parse().unwrap())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_members_of_a_swarm_have_the_same_buckets() {
    let nodes = swarm_of(4, 41).await;
    let [a, b, c, d] = [0, 1, 2, 3].map(|node: usize| &nodes[node].1);
    let _ = a.put("/photos").send().await.expect(200);
    let _ = d.head("/photos").send().await.expect(200);
    for (client, name, length) in [(a, "x/1", 10), (b, "x/2", 200_000), (c, "y", 30)] {
        let _ = client.put(&format!("/photos/{name}")).body(vec![7; length]).send().await.expect(200);
    }
    let named = |items: &[(&str, usize)]| -> Vec<(String, usize)> {
        items.iter().map(|(name, size)| ((*name).to_owned(), *size)).collect()
    };
    for client in [a, b, c, d] {
        assert_eq!(list(client, "photos").await, named(&[("x/1", 10), ("x/2", 200_000), ("y", 30)]));
        assert_eq!(client.get("/photos/x/2").send().await.expect(200).body, vec![7; 200_000]);
        let buckets = client.get("/").send().await.expect(200);
        assert!(String::from_utf8_lossy(&buckets.body).contains("<Name>photos</Name>"));
    }
    let _ = d.put("/photos/x/2").body("new").send().await.expect(200);
    let _ = c.delete("/photos/x/1").send().await.expect(204);
    for client in [b, a, d, c] {
        assert_eq!(list(client, "photos").await, named(&[("x/2", 3), ("y", 30)]));
        assert_eq!(client.get("/photos/x/2").send().await.expect(200).body, "new");
        assert_eq!(client.get("/photos/x/1").send().await.status, 404);
    }
    assert_eq!(b.delete("/photos").send().await.status, 409, "it has objects");

    // An upload in parts, each at another node.
    let begun = a.post("/photos/parts?uploads").send().await.expect(200);
    let begun = String::from_utf8(begun.body.to_vec()).unwrap();
    let upload = begun.split_once("<UploadId>").unwrap().1.split_once('<').unwrap().0;
    let mut parts = String::new();
    for (client, number, length) in [(b, 1, 5 << 20), (c, 2, 9)] {
        let path = format!("/photos/parts?partNumber={number}&uploadId={upload}");
        let sent = client.put(&path).body(vec![number; length]).send().await.expect(200);
        let etag = sent.headers["etag"].to_str().unwrap();
        parts.push_str(&format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"));
    }
    let body = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
    let _ = d.post(&format!("/photos/parts?uploadId={upload}")).body(body).send().await.expect(200);
    let whole = a.get("/photos/parts").send().await.expect(200).body;
    assert!(whole.len() == (5 << 20) + 9 && whole[5 << 20] == 2);

    for name in ["parts", "x/2", "y"] {
        let _ = a.delete(&format!("/photos/{name}")).send().await.expect(204);
    }
    let _ = b.delete("/photos").send().await.expect(204);
    assert_eq!(c.head("/photos").send().await.status, 404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_swarm_loses_no_acknowledged_object_when_a_member_is_killed() {
    let mut nodes = swarm_of(3, 42).await;
    let (mut writer, client) = nodes.remove(0);
    let _ = client.put("/kept").send().await.expect(200);
    // A write waits until another member has copied the object, which takes seconds on a slow disk.
    let acknowledged = killed_while_writing(&mut writer, &client, 2).await;
    for (_, client) in &nodes {
        for name in &acknowledged {
            assert!(has(client, name).await, "{name}");
        }
        // The list gets 503 until the writer is noticed to be away.
        let is_listed = async || client.get("/kept?list-type=2").send().await.status != 503;
        until("the bucket is not listed", is_listed).await;
        assert!(list(client, "kept").await.len() >= acknowledged.len());
    }
}

#[tokio::test]
async fn a_cluster_member_without_a_majority_neither_serves_nor_denies_objects() {
    let [(node, client), (other, _)] = [(); 2].map(|()| with_objects(Machine::new(Kind::Cluster)));
    let created = on(&node.data(), &["cluster", "create"]).expect(0).stdout;
    client.put("/kept").send().await.expect(200);
    client.put("/kept/a").body(data("a")).send().await.expect(200);
    on(&other.data(), &["cluster", "join", created.trim()]).expect(0);
    client.get("/kept/b").send().await.expect(404);
    drop(other);
    until("the object is denied", async || client.get("/kept/b").send().await.status == 503).await;
    for target in ["/kept/a", "/kept?list-type=2", "/"] {
        client.get(target).send().await.expect(503);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_cut_off_from_two_others_serves_no_object() {
    let mut nodes = swarm_of(3, 44).await;
    let (_node, client) = nodes.remove(0);
    client.put("/kept").send().await.expect(200);
    client.put("/kept/a").body(data("a")).send().await.expect(200);
    drop(nodes);
    until("the object is served", async || client.get("/kept/a").send().await.status == 503).await;
    client.get("/kept?list-type=2").send().await.expect(503);
    client.put("/kept/b").body(data("b")).send().await.expect(503);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_members_serves_objects_alone() {
    let mut nodes = swarm_of(2, 45).await;
    let (node, client) = nodes.remove(0);
    client.put("/kept").send().await.expect(200);
    client.put("/kept/a").body(data("a")).send().await.expect(200);
    // A member that may still lack replicas does not answer for both.
    node.wait_for("it is still filling", |swarm| !swarm.filling).await;
    nodes[0].0.wait_for("it is still filling", |swarm| !swarm.filling).await;
    nodes[0].0.stop();
    node.knows(0).await;
    let tags = async || node.client().get("/v2/s3/kept/tags/list").send().await;
    until("the list is confirmed", async || tags().await.header("warning").is_some()).await;
    assert!(has(&client, "a").await);
    assert_eq!(list(&client, "kept").await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_copies_an_object_that_only_others_hold() {
    let nodes = swarm_of(3, 43).await;
    for bucket in ["/one", "/two"] {
        let _ = nodes[0].1.put(bucket).send().await.expect(200);
    }
    for (source, target) in [("/one/a0", "/two/a"), ("/one/b0", "/one/b")] {
        let _ = nodes[0].1.put(source).body(data(source)).send().await.expect(200);
        for (_, client) in &nodes[1..] {
            let _ = client.put(target).header("x-amz-copy-source", source).send().await.expect(200);
            assert!(nodes[0].1.get(target).send().await.expect(200).body == data(source));
        }
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "writes the configuration of a real process")]
fn access_keys_without_users_stop_the_start() {
    let directory = tempfile::tempdir().unwrap();
    let config = directory.path().join("dockless.toml");
    let listen = || format!("listen = ['127.0.0.1:{}']", free_port());
    let keys = "keys = [{ id = 'a', secret = 'b', user = 'c' }]";
    std::fs::write(&config, format!("{}\n[s3]\n{}\n{keys}", listen(), listen())).unwrap();
    let started = on(&directory.path().join("data"), &["serve", "--config", config.to_str().unwrap()]);
    started.assert_stderr("`s3.keys` would protect nothing");
}

/// Sends conditional writes of one object, and then the deletions of all its versions, to all members at once.
async fn members_change_one_object_in_turn(members: &[Client]) {
    let versioning = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
    let _ = members[0].put("/kept").send().await.expect(200);
    let _ = members[0].put("/kept?versioning").body(versioning).send().await.expect(200);
    for round in 0..5 {
        let path = format!("/kept/{round}");
        let create =
            members.iter().map(|member| member.put(&path).header("if-none-match", "*").body("first").send());
        let mut written = join_all(create).await;
        written.retain(|answer| answer.status != 412);
        assert_eq!(written.len(), 1);
        written.extend(join_all(members.iter().map(|member| member.put(&path).body("next").send())).await);
        let delete = written.iter().zip(members.iter().cycle()).map(|(answer, member)| {
            let version = answer.header("x-amz-version-id").unwrap();
            member.delete(&format!("{path}?versionId={version}")).send()
        });
        for answer in join_all(delete).await {
            let _ = answer.expect(204);
        }
    }
    // Only an empty bucket can be deleted.
    let _ = members[1].delete("/kept").send().await.expect(204);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_a_cluster_change_one_object_in_turn() {
    let (mut nodes, objects): (Vec<_>, Vec<_>) =
        (0..3).map(|_| with_objects(Machine::new(Kind::Cluster))).unzip();
    form(&mut nodes).await;
    members_change_one_object_in_turn(&objects).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_a_swarm_change_one_object_in_turn() {
    let (_nodes, objects): (Vec<_>, Vec<_>) = swarm_of(3, 77).await.into_iter().unzip();
    members_change_one_object_in_turn(&objects).await;
}
