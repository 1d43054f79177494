//! Slow and oversized heads, and too many connections.

use std::time::Duration;

use dockless_common::connection::Peer;
use dockless_runtime::{shutdown, timeout};
use tokio::net::{TcpListener, TcpStream};

use super::fixture::{Client, RunningServer};
use super::held::simulated;
use crate::server::http::{ListenerPolicy, Server, Socket};
use crate::{BoundListener, ListenerSocket, Settings, serve};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_may_be_pipelined() {
    let server = RunningServer::plain(Settings::default()).await;
    let mut client = server.connect().await;
    let get = |path: &str| format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n");
    client.send(&(get("/v2/") + &get("/healthz") + &get("/v2/a/manifests/x"))).await;
    assert_eq!(client.answer().await.1, b"{}");
    assert_eq!(client.answer().await.1, br#"{"status":"ok"}"#);
    assert!(client.answer().await.0.starts_with("HTTP/1.1 404"));
    client.send(&get("/v2/")).await;
    assert!(client.answer().await.0.starts_with("HTTP/1.1 200"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_and_oversized_heads_get_a_json_error() {
    let server = RunningServer::plain(Settings::default()).await;
    let check = async |head: String, status: &str| {
        let mut client = server.connect().await;
        client.send(&head).await;
        let answer = client.rest().await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{answer}");
        assert!(answer.contains(r#"{"errors":[{"code":"UNSUPPORTED","message":"#), "{answer}");
    };
    check("nonsense\r\n\r\n".to_owned(), "400").await;
    check("GET /v2/ HTTP/1.1\r\nHost: x\r\nbad header\r\n\r\n".to_owned(), "400").await;
    check(
        format!("GET /v2/ HTTP/1.1\r\nHost: x\r\nConnection: close\r\nX: {}\r\n\r\n", "a".repeat(40_000)),
        "431",
    )
    .await;
    check(format!("GET /v2/ HTTP/1.1\r\nHost: x\r\nX: {}\r\n\r\n", "a".repeat(150_000)), "431").await;
    check(format!("GET /v2/ HTTP/1.1\r\n{}\r\n", "X: y\r\n".repeat(150)), "431").await;
    let long = "a".repeat(17_000);
    check(format!("GET /v2/{long} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"), "414").await;
}

#[test]
fn heads_and_idle_connections_have_time_limits() {
    let Settings { keep_alive_timeout, header_timeout, .. } = Settings::default();
    for (first, sent, limit) in [
        (false, "GET /v2/ HT", header_timeout),
        (true, "GET /v2/ HT", header_timeout),
        (false, "", keep_alive_timeout),
        (true, "", keep_alive_timeout),
    ] {
        simulated(2, async |mut held| {
            if first {
                held.ask().await;
            }
            held.client.send(sent).await;
            assert_eq!(held.end().await, limit, "{first} {sent:?}");
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_connection_is_closed() {
    let settings = Settings { keep_alive_timeout: Duration::from_secs(1), ..Settings::default() };
    let server = RunningServer::plain(settings).await;
    assert_eq!(server.connect().await.rest().await, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partial_http2_preface_has_the_same_time_limit() {
    let settings = Settings { header_timeout: Duration::from_secs(1), ..Settings::default() };
    let server = RunningServer::plain(settings).await;
    for pieces in [&["PRI * HTTP/2.0\r\n"][..], &["P", "RI * HTTP"], &["PRINT /v2/ HT"]] {
        let mut slow = server.connect().await;
        for piece in pieces {
            slow.send(piece).await;
        }
        let ended = timeout(&*server.handler.runtime.clock, Duration::from_secs(20), slow.rest()).await;
        assert_eq!(ended.as_deref(), Ok(""), "{pieces:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_the_connection_limit_the_next_one_waits() {
    let settings = Settings { connections_max: Some(2), ..Settings::default() };
    let server = RunningServer::plain(settings).await;
    let mut held = Vec::new();
    for _ in 0..2 {
        let mut client = server.connect().await;
        client.send("GET /v2/ HTTP/1.1\r\nHost: x\r\n\r\n").await;
        client.answer().await;
        held.push(client);
    }
    let mut third = Client(TcpStream::connect(server.address).await.unwrap());
    third.send("GET /v2/ HTTP/1.1\r\nHost: x\r\n\r\n").await;
    while server.handler.metrics.pauses.get() == 0 {
        tokio::task::yield_now().await;
    }
    assert_eq!(server.handler.metrics.accepted.get(), 2);
    held.pop();
    assert!(third.answer().await.0.starts_with("HTTP/1.1 200"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listeners_without_clients_leave_the_limit_to_the_others() {
    let server = RunningServer::plain(Settings { connections_max: Some(1), ..Settings::default() }).await;
    let (mut listeners, mut addresses) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        addresses.push(listener.local_addr().unwrap());
        let socket = ListenerSocket::Tcp(listener);
        listeners.push(BoundListener {
            socket,
            plain: true,
            tls: false,
            admin: false,
            debug: false,
            objects: None,
        });
    }
    let (_stop, stopping) = shutdown();
    let serving = serve(server.handler.clone(), listeners, stopping);
    server.handler.runtime.spawn("serve", async move {
        serving.await;
    });
    // The two clients compete for the only permit.
    for pair in [[2, 1], [0, 2], [1, 1]] {
        let mut clients = Vec::new();
        for listener in pair {
            let mut client = Client(TcpStream::connect(addresses[listener]).await.unwrap());
            client.send("GET /v2/ HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await;
            clients.push(async move { client.rest().await });
        }
        let answers = futures_util::future::join_all(clients);
        let answers =
            timeout(&*server.handler.runtime.clock, Duration::from_secs(60), answers).await.unwrap();
        assert!(answers.iter().all(|answer| answer.starts_with("HTTP/1.1 200")), "{answers:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_connection_reserves_no_room_for_a_tls_handshake() {
    let running = RunningServer::plain(Settings::default()).await;
    let server = Server::new(running.handler.clone(), shutdown().1, shutdown().1);
    let policy = ListenerPolicy { plain: true, tls: true, admin: false, debug: false, objects: None };
    let socket = Socket::Tcp(running.connect().await.0);
    let bytes = size_of_val(&server.connection(socket, Peer::Unix, &policy));
    assert!(bytes <= 2048, "{bytes}");
}
