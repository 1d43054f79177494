//! Graceful shutdown: running requests are completed within the drain time.

use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

use super::fixture::RunningServer;
use crate::{Served, Settings};

/// A client in the middle of a download that is larger than the socket buffers.
async fn downloading(server: &RunningServer) -> super::fixture::Client<TcpStream> {
    let digest = server.push(vec![7; 32 << 20]).await;
    let mut client = server.connect().await;
    client.send(&format!("GET /v2/a/blobs/{digest} HTTP/1.1\r\nHost: x\r\n\r\n")).await;
    client.head().await;
    client
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_finishes_downloads_and_closes_idle_connections() {
    let server = RunningServer::plain(Settings::default()).await;
    let mut client = downloading(&server).await;
    let mut idle = server.connect().await;
    idle.send("GET /v2/ HTTP/1.1\r\nHost: x\r\n\r\n").await;
    idle.answer().await;
    let mut silent = server.connect().await;
    server.stop();
    assert_eq!(idle.rest().await, "");
    // The connection was not accepted, or is idle. It is closed in both cases.
    silent.rest_bytes().await;
    let mut body = vec![0; 32 << 20];
    client.0.read_exact(&mut body).await.unwrap();
    assert!(body.iter().all(|byte| *byte == 7));
    assert_eq!(client.rest().await, "", "the connection is closed after the answer");
    let address = server.address;
    assert_eq!(server.ended().await, Served { cut: 0 });
    assert!(TcpStream::connect(address).await.is_err());
}

#[tokio::test]
async fn a_connection_from_just_before_the_shutdown_gets_its_response() {
    let server = RunningServer::plain(Settings::default()).await;
    let mut client = server.connect().await;
    server.stop();
    while TcpStream::connect(server.address).await.is_ok() {
        tokio::task::yield_now().await;
    }
    client.send("GET /v2/ HTTP/1.1\r\nHost: x\r\n\r\n").await;
    assert!(client.rest().await.starts_with("HTTP/1.1 200"));
    assert_eq!(server.ended().await, Served { cut: 0 });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_exceeds_the_drain_time_is_cut() {
    let settings = Settings { drain_timeout: Duration::from_secs(1), ..Settings::default() };
    let server = RunningServer::plain(settings).await;
    let mut client = downloading(&server).await;
    server.stop();
    assert_eq!(server.ended().await, Served { cut: 1 });
    assert!(client.rest_bytes().await.0.len() < 32 << 20);
}
