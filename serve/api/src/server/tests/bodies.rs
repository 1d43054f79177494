//! Bodies of requests and responses: `100-continue`, early errors, slow readers, and damaged blobs.

use bytes::Bytes;
use dockless_common::body::response::{BlobPart, ResponseBody};
use dockless_oci::Digest;
use dockless_runtime::async_trait;
use dockless_store::{Blob, BlobRead, StoreError};
use http_body_util::BodyExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::fixture::RunningServer;
use super::held::{TICK, simulated};
use crate::Settings;

const UNKNOWN_UPLOAD: &str = "/v2/a/blobs/uploads/00000000000000000000000000000000";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_100_is_sent_only_when_the_body_is_read() {
    let server = RunningServer::plain(Settings::default()).await;
    let body = b"{}";
    let digest = Digest::sha256(body);
    let mut client = server.connect().await;
    let head =
        format!("POST /v2/a/blobs/uploads/?digest={digest} HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n");
    client.send(&format!("{head}Expect: 100-continue\r\n\r\n")).await;
    assert_eq!(client.head().await, "HTTP/1.1 100 Continue\r\n\r\n");
    client.0.write_all(body).await.unwrap();
    assert!(client.answer().await.0.starts_with("HTTP/1.1 201"));
    let head = format!("PATCH {UNKNOWN_UPLOAD} HTTP/1.1\r\nHost: x\r\nContent-Length: 1000\r\n");
    client.send(&format!("{head}Expect: 100-continue\r\n\r\n")).await;
    let (head, body) = client.answer().await;
    assert!(head.starts_with("HTTP/1.1 404"), "{head}");
    assert!(String::from_utf8(body).unwrap().contains("BLOB_UPLOAD_UNKNOWN"));
}

/// Sends 32 MiB, much more than the socket buffers hold, before reading the response.
async fn send_all_then_read(server: &RunningServer, framing: &str, chunked: bool) -> String {
    let mut client = server.connect().await;
    client.send(&format!("PATCH {UNKNOWN_UPLOAD} HTTP/1.1\r\nHost: x\r\n{framing}\r\n\r\n")).await;
    let piece = vec![b'x'; 1 << 20];
    for _ in 0..32 {
        if chunked {
            client.send("100000\r\n").await;
        }
        client.0.write_all(&piece).await.unwrap();
        if chunked {
            client.send("\r\n").await;
        }
    }
    client.rest().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_early_error_reaches_a_client_that_still_sends() {
    let server = RunningServer::plain(Settings::default()).await;
    for (framing, chunked) in [("Content-Length: 1000000000", false), ("Transfer-Encoding: chunked", true)] {
        let answer = send_all_then_read(&server, framing, chunked).await;
        assert!(answer.starts_with("HTTP/1.1 404 Not Found\r\n"), "{answer}");
        assert!(answer.contains("connection: close\r\n"), "{answer}");
        assert!(
            answer.ends_with(r#"expire, begin a new one"}]}"#)
                || answer.contains(r#""code":"BLOB_UPLOAD_UNKNOWN""#)
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_short_refused_body_keeps_the_connection_open() {
    let server = RunningServer::plain(Settings::default()).await;
    let mut client = server.connect().await;
    for _ in 0..3 {
        client
            .send(&format!("PATCH {UNKNOWN_UPLOAD} HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\n\r\n"))
            .await;
        client.send("12345").await;
        let (head, _) = client.answer().await;
        assert!(head.starts_with("HTTP/1.1 404"), "{head}");
    }
    client
        .send("POST /v2/a/blobs/uploads/ HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n")
        .await;
    let (head, _) = client.answer().await;
    assert!(head.starts_with("HTTP/1.1 202") && !head.contains("connection: close"), "{head}");
}

#[test]
fn a_stalled_upload_ends_with_408() {
    simulated(4, async |mut held| {
        let head =
            format!("POST /v2/a/blobs/uploads/?digest={} HTTP/1.1\r\nHost: x\r\n", Digest::sha256(b""));
        held.client.send(&format!("{head}Content-Length: 100000\r\n\r\nabc")).await;
        let began = held.now();
        let answer = held.client.head().await;
        assert!(answer.starts_with("HTTP/1.1 408"), "{answer}");
        assert_eq!(held.now() - began, Settings::default().idle_timeout);
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_reader_gets_everything_without_delaying_others() {
    let server = RunningServer::plain(Settings::default()).await;
    let content: Vec<u8> = (0..24_u32 << 20).map(|n| u8::try_from((n ^ (n >> 8)) & 0xff).unwrap()).collect();
    let digest = server.push(content.clone()).await;
    let mut slow = server.connect().await;
    slow.send(&format!("GET /v2/a/blobs/{digest} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")).await;
    slow.head().await;
    let mut first = vec![0; 1000];
    slow.0.read_exact(&mut first).await.unwrap();
    for _ in 0..20 {
        assert!(server.ask("GET /v2/ HTTP/1.1").await.starts_with("HTTP/1.1 200"));
    }
    let (rest, whole) = slow.rest_bytes().await;
    assert!(whole && content[..1000] == first && content[1000..] == rest);
}

#[test]
fn a_stalled_reader_is_disconnected() {
    let idle_timeout = Settings::default().idle_timeout;
    simulated(4, async |mut held| {
        let blob = vec![7; 1 << 20];
        let digest = held.push(blob.clone()).await;
        let get = format!("GET /v2/a/blobs/{digest} HTTP/1.1\r\nHost: x\r\n\r\n");
        held.client.send(&get).await;
        held.wait(idle_timeout - TICK).await;
        assert!(held.client.answer().await.1 == blob, "the client may pause for this long");
        held.client.send(&get).await;
        held.wait(idle_timeout + TICK).await;
        assert!(
            held.client.rest_bytes().await.0.len() < blob.len(),
            "only bytes that were already sent may arrive"
        );
    });
}

/// A blob of zeros that turns out to be damaged at its end.
struct Damaged;

#[async_trait]
impl BlobRead for Damaged {
    fn try_read(&self, offset: u64, max: usize) -> Option<Result<Bytes, StoreError>> {
        (offset < 100_000).then(|| Ok(Bytes::from(vec![0; max])))
    }

    async fn read(&self, _offset: u64, _max: usize) -> Result<Bytes, StoreError> {
        Err(StoreError::Damaged(Digest::sha256(b"")))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_blob_never_looks_complete() {
    let server = RunningServer::plain(Settings::default()).await;
    let blob = Blob::new(200_000, std::sync::Arc::new(Damaged));
    let part = BlobPart::new(server.handler.registry.clone(), blob, 0, 200_000);
    let collected = ResponseBody::blob(part).collect().await;
    assert!(collected.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn content_that_looks_like_an_http_error_is_unchanged() {
    let server = RunningServer::plain(Settings::default()).await;
    // The last frame is written separately, and looks like an error response of hyper.
    let mut blob = vec![b'x'; dockless_store::READ_BYTES_FIRST];
    blob.extend_from_slice(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n");
    let digest = server.push(blob.clone()).await;
    let mut client = server.connect().await;
    let head = format!("GET /v2/a/blobs/{digest} HTTP/1.1\r\nHost: x\r\n");
    for end in ["\r\n", "Connection: close\r\n\r\n"] {
        client.send(&format!("{head}{end}")).await;
        assert!(client.answer().await.1 == blob);
    }
    assert_eq!(client.rest().await, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_half_closed_client_gets_its_response() {
    let server = RunningServer::plain(Settings::default()).await;
    let blob = vec![b'x'; 8 << 20];
    let digest = server.push(blob.clone()).await;
    let mut client = server.connect().await;
    client.send(&format!("GET /v2/a/blobs/{digest} HTTP/1.1\r\nHost: x\r\n\r\n")).await;
    client.0.shutdown().await.unwrap();
    assert!(client.answer().await.1 == blob);
    assert_eq!(client.rest().await, "");
}
