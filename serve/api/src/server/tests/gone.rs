//! HTTP/1.1 clients that half-close the connection: some still wait for the response, others are gone.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use dockless_oci::Digest;
use dockless_registry::Source;
use dockless_registry::conformance::{Bring, MemorySource};
use dockless_runtime::Runtime;
use tokio::io::AsyncWriteExt as _;

use super::held::{TICK, simulated, simulated_with};
use crate::server::stream::GONE_AFTER;

const MANIFEST: &str = "GET /v2/a/manifests/x HTTP/1.1\r\nHost: x\r\n\r\n";

/// The source of the current simulation.
type CurrentSource = Mutex<Option<Arc<MemorySource>>>;

/// An empty source that answers after `latency`.
fn slow(latency: Duration, current: &CurrentSource) -> impl Fn(&Runtime) -> Vec<Arc<dyn Source>> {
    move |runtime| {
        let source = MemorySource::new(runtime.clone(), "memory", Bring::InPlace, Vec::new());
        source.slow_down(latency);
        *current.lock().unwrap() = Some(source.clone());
        vec![source]
    }
}

/// Whether a request to the source is running.
fn is_asked(current: &CurrentSource) -> bool {
    current.lock().unwrap().as_ref().is_some_and(|source| source.under_way() > 0)
}

/// The head of a request that pushes these bytes, without their length.
fn push_of(bytes: &[u8]) -> String {
    format!("POST /v2/a/blobs/uploads/?digest={} HTTP/1.1\r\nHost: x\r\n", Digest::sha256(bytes))
}

#[test]
fn a_half_closed_client_may_wait_for_a_slow_response() {
    let source = CurrentSource::default();
    simulated_with(4, slow(GONE_AFTER - TICK, &source), async |mut held| {
        held.client.send(MANIFEST).await;
        held.client.0.shutdown().await.unwrap();
        assert!(held.client.answer().await.0.starts_with("HTTP/1.1 404"));
        assert_eq!(held.end().await, Duration::ZERO);
    });
}

#[test]
fn a_half_closed_client_that_reads_late_gets_the_whole_response() {
    simulated(4, async |mut held| {
        // More than the socket takes, in one frame.
        let blob = vec![b'x'; 10_000];
        let digest = held.push(blob.clone()).await;
        held.client.send(&format!("GET /v2/a/blobs/{digest} HTTP/1.1\r\nHost: x\r\n\r\n")).await;
        held.client.0.shutdown().await.unwrap();
        held.wait(GONE_AFTER * 2).await;
        assert!(held.client.answer().await.1 == blob);
        assert_eq!(held.end().await, Duration::ZERO);
    });
}

#[test]
fn work_for_a_client_that_is_gone_is_cancelled() {
    let source = CurrentSource::default();
    simulated_with(4, slow(Duration::from_secs(3600), &source), async |mut held| {
        held.client.send(MANIFEST).await;
        held.wait(GONE_AFTER * 2).await;
        assert!(is_asked(&source), "the client is connected");
        held.client.0.shutdown().await.unwrap();
        held.wait(GONE_AFTER - TICK).await;
        assert!(is_asked(&source), "the client may be waiting for the response");
        held.wait(TICK * 2).await;
        assert!(!is_asked(&source));
        assert_eq!(held.end().await, Duration::ZERO);
    });
}

#[test]
fn a_truncated_request_body_is_detected_at_once() {
    simulated(4, async |mut held| {
        held.client.send(&format!("{}Content-Length: 30\r\n\r\nabc", push_of(b"abc"))).await;
        held.wait(TICK).await;
        held.client.0.shutdown().await.unwrap();
        let began = held.now();
        assert!(held.client.rest().await.contains("the request body ended early"));
        assert_eq!(held.now(), began);
    });
}

#[test]
fn a_client_that_half_closes_after_its_body_is_answered() {
    let head = push_of(b"abc");
    let whole = ["Content-Length: 3\r\n\r\nabc", "Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n"];
    for body in whole {
        simulated(20, async |mut held| {
            held.client.send(&format!("{head}{body}").repeat(3)).await;
            held.client.0.shutdown().await.unwrap();
            for _ in 0..3 {
                let (head, _) = held.client.answer().await;
                assert!(head.starts_with("HTTP/1.1 201"), "{head}");
            }
            assert_eq!(held.end().await, Duration::ZERO);
        });
    }
}
