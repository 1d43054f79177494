//! `dockless ndn serve`, `forward` and `client` between a registry and its clients.

mod registration;

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use dockless_oci::{Algorithm, hex};
use dockless_runtime::Clock as _;
use dockless_runtime::clock::real::RealClock;
use dockless_runtime::disk::{RealDisk, write_file_durable};
use dockless_testkit::image::{Content, random_bytes};
use dockless_testkit::process::{Options, free_port};
use dockless_testkit::wait::until;
use dockless_testkit::{Client, Image, ImageBuilder, Process, Response};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// `you` with the password `password`, as `htpasswd` writes it.
const USERS: &str = "you:$2y$05$RrLK8L0CbxICgaGDVH/y8eKnM1/SD8.OlRyHv/jXn0ECr.j.kAzl.\n";

/// What the client writes when it asks over HTTP instead.
const OVER_HTTP: &str = "falling back to HTTP";

fn loopback() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_port()).into()
}

fn forward(address: SocketAddr) -> Process {
    Process::start_command(
        address,
        &["ndn", "forward", "--listen", &format!("udp://{address}"), "--listen", &format!("tcp://{address}")],
    )
}

/// A server that is registered at the forwarder.
fn serve(registry: SocketAddr, forwarder: SocketAddr) -> Process {
    let (registry, uplink) = (format!("http://{registry}"), format!("tcp://{forwarder}"));
    let server = Process::start_command(
        forwarder,
        &["ndn", "serve", "--registry", &registry, "--name", "/test/docker", "--uplink", &uplink],
    );
    let _ = server.stderr_line("registered the prefix");
    server
}

fn client(registry: SocketAddr, router: &str) -> Process {
    client_with(registry, ["--router", router])
}

/// `router` says how the client finds its router. Without it, the client would ask a public directory.
fn client_with(registry: SocketAddr, router: [&str; 2]) -> Process {
    let address = loopback();
    let (listen, upstream) = (address.to_string(), format!("http://{registry}"));
    let arguments = ["ndn", "client", "--listen", &listen, "--upstream", &upstream, "--name", "/test/docker"];
    Process::start_command(address, &[&arguments[..], &router].concat())
}

async fn blob(client: &Client, repository: &str, blob: &Content) -> Response {
    client.get(&format!("/v2/{repository}/blobs/{}", blob.digest)).send().await
}

/// Whether the node with the prefix `/test` at a TCP port answers an Interest for a small layer with its data.
pub(crate) async fn sends_segment(port: u16, repository: &str, layer: &Content) -> bool {
    let tlv = |kind: u8, value: &[u8]| [&[kind, value.len().try_into().unwrap()], value].concat();
    let digest = hex::decode(layer.digest.hex()).unwrap();
    let name = [tlv(8, b"test"), tlv(8, repository.as_bytes()), tlv(8, &digest), tlv(50, &[0])].concat();
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let nonce = u32::from(stream.local_addr().unwrap().port()).to_be_bytes();
    stream.write_all(&tlv(5, &[tlv(7, &name), tlv(10, &nonce), tlv(12, &[0xff; 2])].concat())).await.unwrap();
    let mut answer = vec![0; 9000];
    let length =
        dockless_runtime::timeout(&RealClock::new(), Duration::from_secs(60), stream.read(&mut answer))
            .await
            .unwrap()
            .unwrap();
    answer[..length].windows(layer.bytes.len()).any(|part| part == layer.bytes)
}

/// Pulls everything and compares it.
async fn pull(client: &Client, repository: &str, image: &Image) {
    let manifest = client.get(&format!("/v2/{repository}/manifests/1")).send().await.expect(200);
    assert_eq!(manifest.body, image.manifest.bytes);
    for content in image.blobs() {
        let got = blob(client, repository, content).await.expect(200);
        assert!(got.body == content.bytes);
        assert_eq!(got.content_length(), Some(content.bytes.len() as u64));
        assert_eq!(got.header("docker-content-digest"), Some(content.digest.as_str()));
    }
}

#[tokio::test]
async fn an_image_is_pulled_over_ndn_and_then_from_the_cache() {
    let registry = Process::start(&Options::default());
    let image = ImageBuilder::new(1).layers(3, 3_000_000).build();
    registry.client().push_image("library/app", Some("1"), &image).await;
    let forwarder = forward(loopback());
    let server = serve(registry.address(), forwarder.address());
    let router = forwarder.address().to_string();
    let first = client(registry.address(), &router);
    pull(&first.client(), "library/app", &image).await;
    let layer = blob(&first.client(), "library/app", &image.layers[0]).await;
    assert_eq!(layer.header("content-security-policy"), Some("sandbox"));
    first.client().get("/v2/").header("origin", "http://other.test").send().await.expect(403);
    drop(server);
    let second = client(registry.address(), &format!("tcp://{router}"));
    pull(&second.client(), "library/app", &image).await;
    for client in [first, second] {
        assert!(!client.stderr().contains(OVER_HTTP), "{}", client.stderr());
    }
}

#[tokio::test]
async fn pushes_ranges_and_missing_blobs_work_through_the_client() {
    let registry = Process::start(&Options::default());
    let forwarder = forward(loopback());
    let _server = serve(registry.address(), forwarder.address());
    let client = client(registry.address(), &forwarder.address().to_string());
    let image = ImageBuilder::new(2).layers(1, 200_000).build();
    client.client().push_image("team/app", Some("1"), &image).await;
    pull(&client.client(), "team/app", &image).await;
    let layer = &image.layers[0];
    let path = format!("/v2/team/app/blobs/{}", layer.digest);
    let part = client.client().get(&path).header("range", "bytes=100-199").send().await.expect(206);
    assert!(part.body == layer.bytes[100..200]);
    let head = client.client().head(&path).send().await.expect(200);
    assert_eq!(head.content_length(), Some(200_000));
    let clock = RealClock::new();
    blob(&client.client(), "team/app", &Content::random(9, 10)).await.expect_error(404, "BLOB_UNKNOWN");
    assert!(clock.monotonic() < Duration::from_secs(5));
}

#[tokio::test]
async fn a_pull_completes_over_http_when_ndn_fails_before_or_in_the_middle() {
    let registry = Process::start(&Options::default());
    let large = Content::new(Algorithm::Sha256, "application/octet-stream", random_bytes(3, 80_000_000));
    let image = ImageBuilder::new(3).with_layers(vec![large]).build();
    registry.client().push_image("app", Some("1"), &image).await;
    let clock = RealClock::new();
    for router in [format!("tcp://{}", loopback()), format!("udp://{}", loopback())] {
        let lonely = client(registry.address(), &router);
        pull(&lonely.client(), "app", &image).await;
        assert!(lonely.stderr().contains(OVER_HTTP), "{}", lonely.stderr());
    }
    assert!(clock.monotonic() < Duration::from_secs(30), "{:?}", clock.monotonic());
    let forwarder = forward(loopback());
    let server = serve(registry.address(), forwarder.address());
    let client = client(registry.address(), &forwarder.address().to_string());
    let layer = &image.layers[0];
    let mut connection = TcpStream::connect(client.address()).await.unwrap();
    let request =
        format!("GET /v2/app/blobs/{} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n", layer.digest);
    connection.write_all(request.as_bytes()).await.unwrap();
    let mut answer = vec![0; 1 << 20];
    connection.read_exact(&mut answer).await.unwrap();
    // Most of the blob waits until the client reads on.
    drop((server, forwarder));
    connection.read_to_end(&mut answer).await.unwrap();
    assert!(answer.ends_with(&layer.bytes));
    assert!(client.stderr().contains("falling back to HTTP for the rest"), "{}", client.stderr());
}

#[tokio::test]
async fn private_repositories_stay_off_ndn() {
    let directory = tempfile::tempdir().unwrap();
    let users = directory.path().join("users");
    write_file_durable(&RealDisk, &users, USERS.as_bytes(), true).unwrap();
    let arguments = vec!["--htpasswd".to_owned(), users.to_str().unwrap().to_owned()];
    let registry = Process::start(&Options { arguments, ..Options::default() });
    let image = ImageBuilder::new(4).build();
    registry.client().with_basic("you", "password").push_image("app", Some("1"), &image).await;
    let forwarder = forward(loopback());
    let _server = serve(registry.address(), forwarder.address());
    let client = client(registry.address(), &forwarder.address().to_string());
    pull(&client.client().with_basic("you", "password"), "app", &image).await;
    blob(&client.client(), "app", &image.layers[0]).await.expect_error(401, "UNAUTHORIZED");
    let status = forwarder.stop();
    assert!(status.0.success());
}

#[tokio::test]
async fn a_server_registers_again_when_the_forwarder_was_restarted() {
    let registry = Process::start(&Options::default());
    let image = ImageBuilder::new(7).layers(1, 1_000_000).build();
    registry.client().push_image("app", Some("1"), &image).await;
    let first = forward(loopback());
    let address = first.address();
    let server = serve(registry.address(), address);
    drop(first);
    let _ = server.stderr_line("the connection to the NDN forwarder ended");
    let _second = forward(address);
    let is_registered = async || server.stderr().matches("registered the prefix").count() >= 2;
    until("the prefix is not registered again", is_registered).await;
    let client = client(registry.address(), &address.to_string());
    pull(&client.client(), "app", &image).await;
    assert!(!client.stderr().contains(OVER_HTTP), "{}", client.stderr());
}

#[tokio::test]
async fn a_directory_names_the_router() {
    let registry = Process::start(&Options::default());
    let image = ImageBuilder::new(8).layers(1, 1_000_000).build();
    registry.client().push_image("app", Some("1"), &image).await;
    let forwarder = forward(loopback());
    let _server = serve(registry.address(), forwarder.address());
    // The first one does not answer.
    let routers = [loopback(), forwarder.address()];
    let entry = |router| format!(r#"{{"transport":"udp","connect":"{router}","prefix":"/a"}}"#);
    let json = format!(r#"{{"updated":1,"routers":[{}]}}"#, routers.map(entry).join(","));
    for answer in [json, routers.map(|router| router.to_string()).join(",")] {
        let directory = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = format!("http://{}/?cap=udp&k=4", directory.local_addr().unwrap());
        let client = client_with(registry.address(), ["--directory", &address]);
        let serve = async {
            let (mut connection, _) = directory.accept().await.unwrap();
            let mut request = vec![0; 4096];
            let read = connection.read(&mut request).await.unwrap();
            assert!(request[..read].starts_with(b"GET /?cap=udp&k=4 HTTP/1.1\r\n"));
            let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", answer.len());
            connection.write_all(format!("{head}{answer}").as_bytes()).await.unwrap();
            connection
        };
        let client_side = client.client();
        let (_connection, ()) = tokio::join!(serve, pull(&client_side, "app", &image));
        let line = client.stderr_line("connected to the NDN router");
        assert!(line.contains(&format!("udp://{}", forwarder.address())), "{line}");
        assert!(!client.stderr().contains(OVER_HTTP), "{}", client.stderr());
    }
}

/// A node with a configuration file.
fn configured(text: &str) -> Process {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("dockless.toml");
    write_file_durable(&RealDisk, &file, text.as_bytes(), false).unwrap();
    let arguments = vec!["--config".to_owned(), file.to_str().unwrap().to_owned()];
    Process::start(&Options { arguments, ..Options::default() })
}

#[tokio::test]
async fn a_mirror_takes_blobs_over_ndn_as_far_as_the_other_node_serves_them() {
    let (face, name) = (loopback(), "name = \"/test\"");
    let serve = format!("[ndn]\n{name}\nlisten = [\"tcp://{face}\"]\nserve = [\"public/**\"]\n");
    let registry = configured(&serve);
    let upstream = format!("[[upstream]]\naddress = \"there=http://{}\"\n", registry.address());
    let mirror = configured(&format!("[ndn]\n{name}\nfaces = [\"tcp://{face}\"]\n{upstream}"));
    for (seed, repository, answers) in [(5, "public/app", 3), (6, "other/app", 3)] {
        let image = ImageBuilder::new(seed).layers(2, 1_000_000).build();
        registry.client().push_image(repository, Some("1"), &image).await;
        let there = format!("there/{repository}");
        let manifest = mirror.client().get(&format!("/v2/{there}/manifests/1")).send().await.expect(200);
        assert_eq!(manifest.body, image.manifest.bytes);
        for content in image.blobs() {
            assert!(blob(&mirror.client(), &there, content).await.expect(200).body == content.bytes);
        }
        let metrics = mirror.client().get("/metrics").send().await.expect(200);
        let metrics = String::from_utf8(metrics.body.to_vec()).unwrap();
        let wanted =
            format!("dockless_source_answers_total{{source=\"ndn /test\",answer=\"yes\"}} {answers}");
        assert!(metrics.contains(&wanted), "{repository}: {metrics}");
    }
}
