//! Spans that come from swarm members and from upstream registries.

use std::os::unix::fs::FileExt as _;

use dockless_store::blob_path;
use dockless_testkit::Machine;
use dockless_testkit::machine::swarm::{member, swarm_of};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::*;

/// A small part of the lower layer of [`image`], whose spans have 1 MiB.
const FEW_BYTES: u64 = 3 << 20;

/// Members that keep no replicas, so that they receive only what is read.
async fn swarm<const N: usize>(secret: u8, settings: &[(&str, &str)]) -> [Machine; N] {
    let settings =
        [settings, &[("DOCKLESS_SWARM_COPIES", "1"), ("DOCKLESS_INDEX_READ_TIMEOUT", "2s")]].concat();
    swarm_of(secret, &settings).await
}

/// The bytes of indexes and spans that a node has received, if it has not stored the lower layer.
async fn received(node: &Process, image: &Image) -> u64 {
    assert!(
        !blob_path(&node.data().join("store"), &image.layers[0].digest).exists(),
        "the whole layer was fetched"
    );
    metric(node, "span_received_bytes").await
}

#[tokio::test]
async fn a_small_read_fetches_one_span_which_the_reader_then_serves() {
    let ([origin, reader, last], image) = (swarm(61, &[]).await, image(Packing::Gzip));
    origin.client().push_image("app", Some("1"), &image).await;
    assert_eq!(run(reader.process(), "cat app:1 link").expect(0).stdout, "hello\n");
    assert!((1 << 19..FEW_BYTES).contains(&received(reader.process(), &image).await));

    let layer = &image.layers[0];
    let range = async |member: &Machine| {
        let request = member.client();
        let response = request
            .get(&format!("/v2/app/blobs/{}", layer.digest))
            .header("range", "bytes=7000000-7001023")
            .send()
            .await;
        assert_eq!(response.expect(206).body, layer.bytes[7_000_000..7_001_024]);
    };
    range(&last).await;
    assert!(received(last.process(), &image).await < FEW_BYTES);
    assert_eq!(paths(last.process(), "app:1").len(), 5);

    drop(origin);
    assert_eq!(run(last.process(), "cat app:1 link").expect(0).stdout, "hello\n");
    range(&reader).await;
    run(last.process(), "cat app:1 first").expect(1);
}

#[tokio::test]
async fn a_damaged_span_in_the_cache_is_fetched_again() {
    let ([origin, reader], image) = (swarm(62, &[]).await, image(Packing::Tar));
    origin.client().push_image("app", Some("1"), &image).await;
    let (client, range) = (reader.client(), "bytes=2000000-2000099");
    let path = format!("/v2/app/blobs/{}", image.layers[0].digest);
    for _ in 0..2 {
        let response = client.get(&path).header("range", range).send().await.expect(206);
        assert_eq!(response.body, image.layers[0].bytes[2_000_000..2_000_100]);
        let [data] = &find(&reader.data().join("spans"), "data")[..] else { panic!("one layer is cached") };
        fs::File::options().write(true).open(data).unwrap().write_all_at(b"wrong", 2_000_000).unwrap();
    }
    assert!((2 << 20..FEW_BYTES).contains(&received(reader.process(), &image).await));
}

#[tokio::test]
async fn a_span_that_is_damaged_on_one_member_comes_from_another() {
    let ([origin, holder, reader], image) = (swarm(67, &[]).await, image(Packing::Tar));
    origin.client().push_image("app", Some("1"), &image).await;
    assert_eq!(run(holder.process(), "cat app:1 link").expect(0).stdout, "hello\n");

    // From now on only the holder has the right bytes.
    let layer = &image.layers[0];
    let greeting = layer.bytes.windows(6).position(|window| window == b"hello\n").unwrap() as u64;
    let stored = blob_path(&origin.data().join("store"), &layer.digest);
    let stored = fs::File::options().write(true).open(stored).unwrap();
    stored.write_all_at(b"wrong", greeting).unwrap();
    assert_eq!(run(reader.process(), "cat app:1 link").expect(0).stdout, "hello\n");
}

/// A relay to `server` that changes the text `right` in responses to `wrong`.
async fn forger(server: std::net::SocketAddr) -> std::net::SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (mut requests, mut to_client) = client.into_split();
            let (mut responses, mut to_server) = TcpStream::connect(server).await.unwrap().into_split();
            tokio::spawn(async move { tokio::io::copy(&mut requests, &mut to_server).await });
            tokio::spawn(async move {
                let mut buffer = vec![0; 1 << 16];
                while let Ok(length @ 1..) = responses.read(&mut buffer).await {
                    while let Some(at) = buffer[..length].windows(5).position(|text| text == b"right") {
                        buffer[at..at + 5].copy_from_slice(b"wrong");
                    }
                    to_client.write_all(&buffer[..length]).await?;
                }
                std::io::Result::Ok(())
            });
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forged_span_never_reaches_a_reader() {
    let files =
        [file("intact", "hello"), file("gap", random_bytes(1, 4 << 20)), file("forged", "right".repeat(100))];
    let upstream = Process::start(&Options::default());
    upstream.client().push_image("library/app", Some("1"), &image_of(&[(Packing::Tar, &files)])).await;
    let arguments =
        vec!["--upstream".to_owned(), format!("docker.io=http://{}", forger(upstream.address()).await)];
    let mirror = Process::start(&Options { arguments, ..with(&[("DOCKLESS_INDEX_READ_TIMEOUT", "2s")]) });
    assert_eq!(run(&mirror, "cat docker.io/library/app:1 intact").expect(0).stdout, "hello");
    assert_eq!(run(&mirror, "cat docker.io/library/app:1 forged").expect(1).stdout, "");
}

#[tokio::test]
async fn a_replica_receives_the_index_and_passes_it_on() {
    let settings = [("DOCKLESS_SWARM_COPIES", "2"), IN_BACKGROUND];
    let origin = member(63, None, &settings, &[]);
    let replica = member(63, Some(origin.port()), &settings, &[]);
    origin.knows(1).await;
    let image = image(Packing::Gzip);
    origin.client().push_image("app", Some("1"), &image).await;
    // Each member indexes the small layer itself.
    until("the replica has received one index", async || indexes(replica.process()).await == (1, 1)).await;
    until("the origin has built both", async || indexes(origin.process()).await == (2, 0)).await;

    drop(origin);
    let reader = member(63, Some(replica.port()), &[("DOCKLESS_SWARM_COPIES", "1")], &[]);
    until("the reader gets the file", async || run(reader.process(), "cat app:1 link").stdout == "hello\n")
        .await;
    assert_eq!(run(replica.process(), "cat app:1 link").expect(0).stdout, "hello\n");
    assert_eq!(indexes(replica.process()).await, (1, 1));
}

#[tokio::test]
async fn a_mount_behind_one_member_makes_all_of_them_index() {
    let ([first, second], mounted) = (swarm(69, &[]).await, image_of(&[(Packing::Gzip, &[file("a", "b")])]));
    first.client().push_image("mounted", Some("1"), &mounted).await;
    ask_as_a_mount(first.process(), "mounted", &mounted).await;
    second.client().push_image("app", Some("1"), &image(Packing::Gzip)).await;
    until("the other member has built both", async || indexes(second.process()).await == (2, 0)).await;
}

#[tokio::test]
async fn a_replica_builds_the_index_that_no_member_has() {
    let copies = ("DOCKLESS_SWARM_COPIES", "2");
    let origin = member(68, None, &[copies, ("DOCKLESS_INDEX_BACKGROUND", "false")], &[]);
    let replica = member(68, Some(origin.port()), &[copies, IN_BACKGROUND], &[]);
    origin.knows(1).await;
    origin.client().push_image("app", Some("1"), &image(Packing::Gzip)).await;
    until("the replica has built both", async || indexes(replica.process()).await == (2, 0)).await;
    assert_eq!(indexes(origin.process()).await, (0, 0));
}

#[tokio::test]
async fn an_index_from_an_upstream_counts_only_for_its_repositories() {
    let (upstream, image) = (Process::start(&Options::default()), image(Packing::Gzip));
    upstream.client().push_image("library/app", Some("1"), &image).await;
    let arguments = vec!["--upstream".to_owned(), format!("docker.io=http://{}", upstream.address())];
    let mirror = Process::start(&Options { arguments, ..with(&[IN_BACKGROUND]) });
    assert_image(&mirror.client(), "docker.io/library/app", "1", &image).await;
    until("the mirror has received one index", async || indexes(&mirror).await == (1, 1)).await;
    assert_eq!(run(&mirror, "cat docker.io/library/app:1 link").expect(0).stdout, "hello\n");
    assert_eq!(indexes(&mirror).await, (1, 1));

    mirror.client().push_image("own", Some("1"), &image).await;
    assert_eq!(run(&mirror, "cat own:1 link").expect(0).stdout, "hello\n");
    assert_eq!(indexes(&mirror).await, (2, 1));
}

#[tokio::test]
async fn a_node_with_users_takes_no_index_from_an_open_member() {
    let (directory, image) = (tempfile::tempdir().unwrap(), image(Packing::Gzip));
    let users = directory.path().join("users");
    fs::write(&users, "you:$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\n").unwrap();
    let open = member(64, None, &[("DOCKLESS_SWARM_COPIES", "1")], &[]);
    let settings = [("DOCKLESS_SWARM_COPIES", "1"), ("DOCKLESS_SWARM_PRIVATE", "members")];
    let locked = member(64, Some(open.port()), &settings, &["--htpasswd", users.to_str().unwrap()]);
    locked.knows(1).await;
    open.client().push_image("app", Some("1"), &image).await;
    assert_eq!(
        run(locked.process(), &format!("cat app@{} link", image.manifest.digest)).expect(0).stdout,
        "hello\n"
    );
    assert!(blob_path(&locked.data().join("store"), &image.layers[0].digest).exists());
}

#[tokio::test]
async fn a_mirror_reads_spans_of_its_upstream_and_bounds_its_cache() {
    let (upstream, image) = (Process::start(&Options::default()), image(Packing::Gzip));
    upstream.client().push_image("library/app", Some("1"), &image).await;
    let arguments = vec!["--upstream".to_owned(), format!("docker.io=http://{}", upstream.address())];
    let mirror = Process::start(&Options { arguments, ..with(&[("DOCKLESS_INDEX_CACHE_SIZE", "2MiB")]) });
    assert_eq!(run(&mirror, "cat docker.io/library/app:1 link").expect(0).stdout, "hello\n");
    assert!((1 << 19..FEW_BYTES).contains(&received(&mirror, &image).await));

    let whole = content(&mirror.client(), "docker.io/library/app", "first").await.expect(200);
    assert!(whole.body == random_bytes(1, 4 << 20));
    let cached = || {
        find(&mirror.data().join("spans"), "data")
            .iter()
            .flat_map(fs::metadata)
            .map(|file| file.len())
            .sum::<u64>()
    };
    until("the large layer is evicted", async || {
        run(&mirror, "gc").expect(0);
        cached() < 2 << 20
    })
    .await;
}

#[tokio::test]
async fn an_encrypted_image_is_read_lazily_and_leaves_no_plain_text() {
    let rules = format!("[{{ repositories = 'secret/**', keys = ['{}'] }}]", key("keys/rsa.key"));
    let ([origin, reader], image) =
        (swarm(65, &[("DOCKLESS_DECRYPTION", &rules), IN_BACKGROUND]).await, image(Packing::Tar));
    add_encrypted(origin.process(), "secret/app:1", &image).await;
    let indexes = || fs::read_dir(origin.data().join("index")).into_iter().flatten().flatten();
    let count = || {
        indexes()
            .flat_map(|shard| fs::read_dir(shard.path()).unwrap().flatten())
            .flat_map(|layer| fs::read_dir(layer.path()).unwrap().flatten())
    };
    until("the origin has indexed", async || {
        count().filter(|file| file.path().extension().is_none()).count() == 2
    })
    .await;
    assert_eq!(run(reader.process(), "cat secret/app:1 link").expect(0).stdout, "hello\n");
    assert_eq!(run(reader.process(), "cat decrypted/secret/app:1 link").expect(0).stdout, "hello\n");
    assert!((1 << 19..FEW_BYTES).contains(&received(reader.process(), &image).await));
    for data in find(&reader.data(), "data").into_iter().chain(count().map(|file| file.path())) {
        let bytes = fs::read(&data).unwrap();
        assert!(
            !bytes.starts_with(b"dki1") && !bytes.windows(12).any(|window| window == b"etc/greeting"),
            "{data:?}"
        );
    }
    let forwarded = reader.client();
    let forwarded =
        forwarded.get("/api/v1/repositories/secret/app/files/1").header("x-forwarded-for", "192.0.2.1");
    forwarded.send().await.expect(403);

    let keyless = member(65, Some(origin.port()), &[], &[]);
    keyless.knows(2).await;
    run(keyless.process(), "files secret/app:1").expect(1).assert_stderr("has no key");
}
