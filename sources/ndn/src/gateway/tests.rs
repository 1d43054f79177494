//! The gateway between a registry in this process and a producer that may lie.

use std::sync::Mutex;

use crate::protocol::Signer;
use dockless_runtime::simulation::free_port;
use http_body_util::Empty;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::{
    BlobParts, DIRECTORY_DEFAULT, FaceAddress, LIMITS_DEFAULT, MTU_DEFAULT, Node, Part, Producer,
    ProducerSettings, listen, pair,
};

/// The login that the registry accepts for its private repository.
const LOGIN: &str = "Basic eW91OnBhc3N3b3Jk";

/// A registry with one blob in all repositories. `private` needs a login.
#[derive(Clone)]
struct Registry {
    blob: Bytes,
    /// The requests, each with the repository.
    asked: Arc<Mutex<Vec<String>>>,
}

impl Registry {
    async fn answer(self, mut socket: TcpStream) {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(socket.read_u8().await.unwrap());
        }
        let head = String::from_utf8(head).unwrap();
        let field = |name: &str| {
            let line = head.lines().find(|line| line.to_lowercase().starts_with(name))?;
            Some(line.split_once(": ").unwrap().1.to_owned())
        };
        let words: Vec<_> = head.split(' ').collect();
        let repository = words[1].split('/').nth(2).unwrap();
        self.asked.lock().unwrap().push(format!("{} {repository}", words[0]));
        let is_there = words[1].ends_with(Digest::sha256(&self.blob).as_str());
        let start = field("range").map_or(0, |range| {
            range.trim_start_matches("bytes=").split('-').next().unwrap().parse().unwrap()
        });
        let (status, body) = match () {
            () if repository == "private" && field("authorization").as_deref() != Some(LOGIN) => {
                (401, &b""[..])
            }
            () if !is_there => (404, &b"{}"[..]),
            () if start > 0 => (206, &self.blob[start..]),
            () => (200, &self.blob[..]),
        };
        let size = self.blob.len();
        let head = format!(
            "HTTP/1.1 {status} x\r\ncontent-length: {}\r\nconnection: close\r\n\
             docker-distribution-api-version: registry/2.0\r\ncontent-range: bytes {start}-{}/{size}\r\n\r\n",
            body.len(),
            size - 1
        );
        socket.write_all(head.as_bytes()).await.unwrap();
        if words[0] == "GET" {
            // The client may have enough.
            let _ = socket.write_all(body).await;
        }
    }
}

/// Serves other bytes than those of the digest.
struct Liar(Bytes);

#[dockless_runtime::async_trait]
impl BlobParts for Liar {
    async fn part(
        &self,
        _: &BlobName,
        range: std::ops::Range<u64>,
    ) -> Result<Option<Part>, crate::PartError> {
        let at = |offset: u64| usize::try_from(offset).unwrap().min(self.0.len());
        Ok(Some(Part { total: self.0.len() as u64, bytes: self.0.slice(at(range.start)..at(range.end)) }))
    }
}

struct Scene {
    gateway: Arc<Gateway>,
    registry: Registry,
}

impl Scene {
    /// A registry with `blob`, which comes over NDN as `served`.
    async fn new(blob: Bytes, served: Bytes) -> Self {
        let runtime = Runtime::real();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let upstream = format!("http://{}", listener.local_addr().unwrap());
        let registry = Registry { blob, asked: Arc::default() };
        let (answering, within) = (registry.clone(), runtime.clone());
        runtime.spawn("registry", async move {
            while let Ok((socket, _)) = listener.accept().await {
                within.spawn("registry answer", answering.clone().answer(socket));
            }
        });
        let address: FaceAddress = format!("tcp://127.0.0.1:{}", free_port()).parse().unwrap();
        let node = Node::start(&runtime, 1 << 20);
        node.accept(listen(&runtime, &address, MTU_DEFAULT).await.unwrap(), false);
        let prefix: Name = "/test".parse().unwrap();
        let settings = ProducerSettings { signer: Signer::Null, ..ProducerSettings::new(prefix.clone()) };
        let producer = Producer::new(runtime.clone(), settings, Arc::new(Liar(served)));
        let (ours, theirs) = pair(&runtime);
        node.add(theirs, false, vec![prefix.clone()]).await;
        runtime.spawn("producer", async move { producer.run(ours).await });
        let router = RouterSettings {
            address: Some(address),
            directory: DIRECTORY_DEFAULT.to_owned(),
            probe: Name::default(),
            anchor: None,
            mtu: MTU_DEFAULT,
        };
        let time_max = Duration::from_secs(60);
        let settings =
            GatewaySettings { upstream, ca: None, prefix, router, limits: LIMITS_DEFAULT, time_max };
        Self { gateway: Gateway::new(runtime, settings).unwrap(), registry }
    }

    async fn get(
        &self,
        repository: &str,
        digest: &Digest,
        login: bool,
    ) -> (StatusCode, Result<Bytes, BodyError>) {
        let mut request = Request::get(format!("/v2/{repository}/blobs/{digest}"));
        if login {
            request = request.header("authorization", LOGIN);
        }
        let answer = self.gateway.clone().answer(request.body(Empty::new()).unwrap()).await;
        let (parts, body) = answer.into_parts();
        (parts.status, body.collect().await.map(http_body_util::Collected::to_bytes))
    }

    /// How often the registry was asked for content.
    fn downloads(&self) -> usize {
        self.registry.asked.lock().unwrap().iter().filter(|asked| asked.starts_with("GET")).count()
    }
}

fn bytes(length: usize) -> Bytes {
    (0..length).map(|at| (at / 7 + at % 13) as u8).collect()
}

fn with_error(blob: &Bytes, at: usize) -> Bytes {
    let mut wrong = blob.to_vec();
    wrong[at] ^= 1;
    wrong.into()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_right_blob_comes_over_ndn_alone() {
    let blob = bytes(3_000_000);
    let scene = Scene::new(blob.clone(), blob.clone()).await;
    let (status, body) = scene.get("app", &Digest::sha256(&blob), false).await;
    assert!(status == StatusCode::OK && body.unwrap() == blob);
    assert_eq!(scene.downloads(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_end_is_replaced_over_http() {
    let blob = bytes(3_000_000);
    let scene = Scene::new(blob.clone(), with_error(&blob, 2_500_000)).await;
    let (status, body) = scene.get("app", &Digest::sha256(&blob), false).await;
    assert!(status == StatusCode::OK && body.unwrap() == blob);
    assert_eq!(scene.downloads(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blob_with_a_wrong_beginning_is_refused_then_read_over_http() {
    let blob = bytes(3_000_000);
    let scene = Scene::new(blob.clone(), with_error(&blob, 10)).await;
    let digest = Digest::sha256(&blob);
    assert!(scene.get("app", &digest, false).await.1.is_err());
    assert!(scene.get("app", &digest, false).await.1.unwrap() == blob);
}

#[tokio::test(flavor = "multi_thread")]
async fn blobs_of_another_size_and_missing_ones_come_from_the_registry() {
    let blob = bytes(100_000);
    let scene = Scene::new(blob.clone(), bytes(200_000)).await;
    assert!(scene.get("app", &Digest::sha256(&blob), false).await.1.unwrap() == blob);
    assert_eq!(scene.get("app", &Digest::sha256(b"missing"), false).await.0, StatusCode::NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_blob_comes_over_http_with_the_clients_login() {
    let blob = bytes(100_000);
    let scene = Scene::new(blob.clone(), blob.clone()).await;
    let digest = Digest::sha256(&blob);
    assert_eq!(scene.get("private", &digest, false).await.0, StatusCode::UNAUTHORIZED);
    assert!(scene.get("private", &digest, true).await.1.unwrap() == blob);
    assert_eq!(scene.downloads(), 2);
}
