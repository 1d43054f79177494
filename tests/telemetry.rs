//! Traces and the audit log of the real binary.

use std::path::Path;
use std::sync::{Arc, Mutex};

use dockless_runtime::disk::{RealDisk, read_file, write_file_durable};
use dockless_runtime::{Disk as _, Runtime};
use dockless_testkit::process::Options;
use dockless_testkit::wait::{eventually, until};
use dockless_testkit::{ImageBuilder, Process};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message as _;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

/// The trace of a client, its own span in it, and both as a header (W3C Trace Context).
const TRACE: [u8; 16] = [0x4b; 16];
const PARENT: [u8; 8] = [0x7f; 8];
const TRACEPARENT: &str = "00-4b4b4b4b4b4b4b4b4b4b4b4b4b4b4b4b-7f7f7f7f7f7f7f7f-01";

/// A collector for OTLP over HTTP.
struct Collector {
    endpoint: String,
    spans: Arc<Mutex<Vec<Span>>>,
}

impl Collector {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let spans: Arc<Mutex<Vec<Span>>> = Arc::default();
        let kept = spans.clone();
        Runtime::real().spawn("collector", async move {
            while let Ok((socket, _)) = listener.accept().await {
                let mut socket = BufReader::new(socket);
                let (mut head, mut length) = (String::new(), 0);
                while !head.ends_with("\r\n\r\n") && socket.read_line(&mut head).await.unwrap() > 0 {}
                assert!(head.starts_with("POST /v1/traces "), "{head}");
                for line in head.to_lowercase().lines() {
                    if let Some(value) = line.strip_prefix("content-length:") {
                        length = value.trim().parse().unwrap();
                    }
                }
                let mut body = vec![0; length];
                socket.read_exact(&mut body).await.unwrap();
                let request = ExportTraceServiceRequest::decode(body.as_slice()).unwrap();
                let scopes = request.resource_spans.into_iter().flat_map(|resource| resource.scope_spans);
                kept.lock().unwrap().extend(scopes.flat_map(|scope| scope.spans));
                let answer = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
                socket.get_mut().write_all(answer.as_bytes()).await.unwrap();
            }
        });
        Self { endpoint, spans }
    }

    /// Waits for a span that fits.
    async fn span(&self, fits: impl Fn(&Span) -> bool) -> Span {
        eventually(async || {
            let spans = self.spans.lock().unwrap();
            spans
                .iter()
                .find(|span| fits(span))
                .cloned()
                .ok_or_else(|| format!("no such span among {spans:#?}"))
        })
        .await
    }
}

/// An attribute of a span as text.
fn attribute(span: &Span, key: &str) -> String {
    use opentelemetry_proto::tonic::common::v1::any_value::Value::{IntValue, StringValue};
    let found = span.attributes.iter().find(|attribute| attribute.key == key);
    match found.and_then(|attribute| attribute.value.clone()?.value) {
        Some(StringValue(text)) => text,
        Some(IntValue(number)) => number.to_string(),
        other => panic!("{key} is {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_and_what_sources_answer_are_one_trace() {
    let (collector, upstream) = (Collector::start().await, Process::start(&Options::default()));
    let image = ImageBuilder::new(1).build();
    upstream.client().push_image("team/app", Some("v1"), &image).await;
    let name = "docker.io/team/app";
    let endpoint = ("DOCKLESS_TELEMETRY_OTLP_ENDPOINT".to_owned(), collector.endpoint.clone());
    let arguments = vec!["--upstream".to_owned(), format!("docker.io=http://{}", upstream.address())];
    let node = Process::start(&Options { arguments, environment: vec![endpoint], ..Options::default() });
    let target = format!("/v2/{name}/manifests/v1");
    let _ = node.client().get(&target).header("traceparent", TRACEPARENT).send().await.expect(200);
    let _ = node.client().get("/v2/team/other/manifests/v1").send().await.expect(404);
    // The last spans are sent when the node stops.
    let _ = node.stop();

    let request = collector.span(|span| span.trace_id == TRACE && span.parent_span_id == PARENT).await;
    assert_eq!(request.name, "GET manifest");
    let attributes = ["http.request.method", "http.target", "http.response.status_code", "repository"];
    assert_eq!(attributes.map(|key| attribute(&request, key)), ["GET", &target, "200", name]);
    let asked = collector.span(|span| span.parent_span_id == request.span_id).await;
    assert_eq!((asked.name.as_str(), asked.trace_id.as_slice()), ("ask source", &TRACE[..]));
    assert_eq!(attribute(&asked, "answer"), "yes");
    assert!(attribute(&asked, "source").contains("docker.io"));
    let other = collector.span(|span| span.trace_id != TRACE && span.parent_span_id.is_empty()).await;
    assert_eq!(attribute(&other, "http.response.status_code"), "404");
}

/// The lines of an audit log: result, user, claimed user, method, target and status of each.
fn lines(path: &Path) -> Vec<String> {
    let bytes = read_file(&RealDisk, path, 1 << 20).unwrap();
    let text = String::from_utf8(bytes).unwrap();
    let line = |line: &str| {
        let entry: Value = serde_json::from_str(line).unwrap();
        assert_eq!(entry["address"], "127.0.0.1", "{line}");
        let text = |key: &str| entry[key].as_str().unwrap_or("none").to_owned();
        let keys = ["result", "user", "claimed", "method", "target"].map(text);
        format!("{} {}", keys.join(" "), entry["status"])
    };
    assert!(!text.contains("wonderland") && !text.contains("guess"), "a password: {text}");
    text.lines().map(line).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_audit_log_has_changes_and_refused_attempts() {
    let directory = tempfile::tempdir().unwrap();
    let (users, log) = (directory.path().join("users"), directory.path().join("audit.log"));
    // alice:wonderland
    write_file_durable(&RealDisk, &users, USERS.as_bytes(), false).unwrap();
    let path = |path: &Path| path.display().to_string();
    let options = Options {
        arguments: vec!["--htpasswd".to_owned(), path(&users)],
        environment: vec![("DOCKLESS_AUDIT_FILE".to_owned(), path(&log))],
        ..Options::default()
    };
    let node = Process::start(&options);
    let alice = node.client().with_login("alice", "wonderland");
    let image = ImageBuilder::new(1).build();
    alice.push_image("team/app", Some("v1"), &image).await;
    let _ = alice.get("/v2/team/app/manifests/v1").send().await.expect(200);
    let _ = node.client().get("/v2/").send().await.expect(401);
    let _ = node.client().with_basic("alice", "guess").get("/v2/token").send().await.expect(401);
    let _ = node.client().post("/login").body("user=alice&password=guess").send().await.expect(422);
    // As anybody, with a token that grants nothing.
    let token =
        node.client().get("/v2/token?scope=repository:team/app:delete").send().await.expect(200).json();
    let bearer = format!("Bearer {}", token["token"].as_str().unwrap());
    let anybody = node.client();
    let delete = anybody.delete("/v2/team/app/manifests/v1").header("authorization", bearer);
    let _ = delete.send().await.expect(401);
    // Responses wait until their lines are queued, not until they are written.
    until("the log lacks the deletion", async || {
        lines(&log).last().is_some_and(|line| line.contains("DELETE"))
    })
    .await;
    let pushed = lines(&log);
    let manifest = "done alice none PUT /v2/team/app/manifests/v1 201";
    assert_eq!(
        pushed.iter().filter(|line| line.contains("/manifests/") && line.starts_with("done")).count(),
        1
    );
    assert!(pushed.contains(&manifest.to_owned()), "{pushed:#?}");
    let refused: Vec<_> = pushed.iter().filter(|line| line.starts_with("refused")).collect();
    let expected = [
        "refused - alice GET /v2/token 401",
        "refused anonymous alice POST /login 422",
        "refused anonymous none DELETE /v2/team/app/manifests/v1 401",
    ];
    assert_eq!(refused, expected);

    // Rotated: the next entry begins a new file.
    RealDisk.rename(&log, &directory.path().join("audit.log.1")).unwrap();
    alice.delete("/v2/team/app/manifests/v1").send().await.expect(202);
    let _ = node.stop();
    assert_eq!(lines(&log), ["done alice none DELETE /v2/team/app/manifests/v1 202"]);
}

#[test]
fn an_audit_log_that_cannot_be_written_stops_the_start() {
    let directory = tempfile::tempdir().unwrap();
    let mut command = std::process::Command::new(dockless_testkit::process::binary());
    command.args(["serve", "--listen", "127.0.0.1:0", "--data"]).arg(directory.path().join("data"));
    command.env_clear().env("DOCKLESS_AUDIT_FILE", directory.path().join("missing/audit.log"));
    let output = command.output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("missing/audit.log") && text.contains("audit.file"), "{text}");
}

/// A file of users for `htpasswd`.
const USERS: &str = "alice:$2y$05$gz.0xYumKv36OJu.PMR4l.wn4xePV45xS68rUXLo.Att03.AEShuS\n";
