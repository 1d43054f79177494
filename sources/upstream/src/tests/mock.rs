//! A mock registry whose responses and interruptions are controlled by each test.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use dockless_runtime::Runtime;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// The head and body of a request.
#[derive(Clone, Debug)]
pub(super) struct Head {
    pub(super) method: String,
    /// The path and query.
    pub(super) target: String,
    headers: HashMap<String, String>,
    pub(super) body: String,
}

impl Head {
    /// The same request with another path.
    pub(super) fn with_target(&self, target: String) -> Self {
        Self { target, ..self.clone() }
    }

    /// The value of a header; empty if it is missing.
    pub(super) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }
}

/// A response.
#[derive(Clone, Debug)]
pub(super) struct Reply {
    status: u16,
    headers: Vec<(String, String)>,
    body: Bytes,
    end: End,
    /// The silence before the head, and again before the body.
    delay: Duration,
}

/// How the body of a response ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Whole,
    /// The connection is closed after this many bytes.
    Cut(usize),
    /// The connection is reset after this many bytes.
    Reset(usize),
    /// Nothing is sent after this many bytes, but the connection stays open.
    Silent(usize),
}

impl Reply {
    pub(super) fn new(status: u16, body: impl Into<Bytes>) -> Self {
        Self { status, headers: Vec::new(), body: body.into(), end: End::Whole, delay: Duration::ZERO }
    }

    /// The 404 of a registry.
    pub(super) fn unknown() -> Self {
        Self::new(404, r#"{"errors":[{"code":"MANIFEST_UNKNOWN"}]}"#)
            .header("docker-distribution-api-version", "registry/2.0")
    }

    pub(super) fn delay(self, delay: Duration) -> Self {
        Self { delay, ..self }
    }

    pub(super) fn header(mut self, name: &str, value: impl Into<String>) -> Self {
        self.headers.push((name.to_owned(), value.into()));
        self
    }

    pub(super) fn end(mut self, end: End) -> Self {
        self.end = end;
        self
    }

    /// Selects the range in the `Range` header, if any.
    pub(super) fn from(mut self, head: &Head) -> Self {
        let first = head.header("range").strip_prefix("bytes=").and_then(|range| range.strip_suffix('-'));
        if let Some(first) = first.and_then(|first| first.parse::<usize>().ok()) {
            let range = format!("bytes {first}-{}/{}", self.body.len() - 1, self.body.len());
            self = self.header("content-range", range);
            self.status = 206;
            self.body = self.body.slice(first..);
        }
        self
    }
}

/// A server with its own port, and the requests that it received.
#[derive(Clone)]
pub(super) struct Mock {
    pub(super) address: SocketAddr,
    heard: Arc<Mutex<Vec<Head>>>,
}

impl Mock {
    pub(super) async fn start(answer: impl Fn(&Head) -> Reply + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mock = Self { address: listener.local_addr().unwrap(), heard: Arc::default() };
        let (heard, answer) = (mock.heard.clone(), Arc::new(answer));
        let runtime = Runtime::real();
        runtime.clone().spawn("mock registry", async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (heard, answer) = (heard.clone(), answer.clone());
                runtime.spawn("mock connection", async move {
                    let Some((mut stream, head)) = read(stream).await else { return };
                    let reply = answer(&head);
                    let is_head = head.method == "HEAD";
                    heard.lock().unwrap().push(head);
                    // The client may have closed the connection.
                    let _ = write(&mut stream, reply, is_head).await;
                });
            }
        });
        mock
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// All requests so far.
    pub(super) fn heard(&self) -> MutexGuard<'_, Vec<Head>> {
        self.heard.lock().unwrap()
    }

    /// The number of requests with this method and a target that contains `part`.
    pub(super) fn count(&self, method: &str, part: &str) -> usize {
        self.heard().iter().filter(|head| head.method == method && head.target.contains(part)).count()
    }
}

async fn read(mut stream: TcpStream) -> Option<(TcpStream, Head)> {
    let mut text = Vec::new();
    while !text.ends_with(b"\r\n\r\n") {
        text.push(stream.read_u8().await.ok()?);
    }
    let text = String::from_utf8(text).unwrap();
    let mut lines = text.lines();
    let mut first = lines.next()?.split(' ').map(str::to_owned);
    let mut headers = HashMap::<String, String>::new();
    for (name, value) in lines.filter_map(|line| line.split_once(": ")) {
        let all = headers.entry(name.to_ascii_lowercase()).or_default();
        *all = if all.is_empty() { value.to_owned() } else { format!("{all}, {value}") };
    }
    let length = headers.get("content-length").map_or(0, |length| length.parse().unwrap());
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await.ok()?;
    let body = String::from_utf8(body).unwrap();
    Some((stream, Head { method: first.next()?, target: first.next()?, headers, body }))
}

async fn write(stream: &mut TcpStream, reply: Reply, is_head: bool) -> std::io::Result<()> {
    let Reply { status, headers, body, end, delay } = reply;
    let clock = Runtime::real().clock;
    clock.sleep(delay).await;
    let mut head =
        format!("HTTP/1.1 {status} Mock\r\ncontent-length: {}\r\nconnection: close\r\n", body.len());
    for (name, value) in headers {
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    stream.write_all(format!("{head}\r\n").as_bytes()).await?;
    if is_head {
        return Ok(());
    }
    clock.sleep(delay).await;
    let sent = match end {
        End::Whole => body.len(),
        End::Cut(sent) | End::Reset(sent) | End::Silent(sent) => sent.min(body.len()),
    };
    stream.write_all(&body[..sent]).await?;
    stream.flush().await?;
    match end {
        End::Reset(_) => stream.set_zero_linger()?,
        // Waits until the client closes the connection.
        End::Silent(_) => drop(stream.read_u8().await),
        End::Whole | End::Cut(_) => {}
    }
    Ok(())
}
