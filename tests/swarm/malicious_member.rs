//! A malicious member of a swarm with configurable responses.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dockless_pieces::{BLOCK_BYTES_MAX, Control, HEADER_BYTES, Message, PieceSet, Status, message_length};
use dockless_runtime::Runtime;
use dockless_store::{piece_bytes, piece_length};
use dockless_testkit::process::free_port;
use dockless_testkit::wait::let_pass;
use dockless_transport::{Discovery, IncomingStream, NodeKey, PeerStream, Secret, Settings};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// The response for a method and a path; `None` to never respond.
pub(super) type Answers = dyn Fn(&str, &str) -> Option<Reply> + Send + Sync;

/// An HTTP response.
#[derive(Clone)]
pub(super) struct Reply {
    pub(super) status: &'static str,
    pub(super) headers: String,
    /// The value of `Content-Length`. May differ from the length of the body.
    pub(super) length: usize,
    pub(super) body: Vec<u8>,
    /// The time before it is sent.
    pub(super) delay: Duration,
}

impl Reply {
    pub(super) fn of(body: impl Into<Vec<u8>>) -> Self {
        let body = body.into();
        Self { status: "200 OK", headers: String::new(), length: body.len(), body, delay: Duration::ZERO }
    }

    pub(super) fn missing() -> Self {
        Self { status: "404 Not Found", ..Self::of("{}") }
    }
}

/// What the member does when others want pieces of a layer.
#[derive(Clone, Copy)]
pub(super) enum Pieces {
    /// It sends wrong ones.
    Wrong,
    /// It begins to send one, and stops.
    Stalled,
    /// It says that it has all, and sends none.
    Withheld,
}

/// How it exchanges pieces of a layer of that size, and the number of bytes that it sent.
type Exchange = (Pieces, u64, Arc<AtomicU64>);

/// The member. Leaves the swarm when dropped.
pub(super) struct MaliciousMember {
    pub(super) key: NodeKey,
    _discovery: Discovery,
    /// All requests that it received.
    pub(super) asked: Arc<Mutex<Vec<String>>>,
}

impl MaliciousMember {
    pub(super) async fn start(secret: u8, knows: u16, answers: Arc<Answers>) -> Self {
        Self::run((secret, knows), [200; 32], answers, None).await
    }

    /// One that only takes part in exchanges of pieces.
    pub(super) async fn with_pieces(secret: u8, knows: u16, exchange: Exchange) -> Self {
        let mut seed = [201; 32];
        Runtime::real().entropy.fill(&mut seed);
        Self::run((secret, knows), seed, Arc::new(|_, _| Some(Reply::missing())), Some(exchange)).await
    }

    /// One with the key of `seed`, which does both.
    pub(super) async fn run(
        (secret, knows): (u8, u16),
        seed: [u8; 32],
        answers: Arc<Answers>,
        exchange: Option<Exchange>,
    ) -> Self {
        let runtime = Runtime::real();
        let key = NodeKey::from_seed(seed);
        let settings = Settings {
            secret: Secret([secret; 32]),
            former: Vec::new(),
            note: dockless_transport::SecretNote::default(),
            key: key.clone(),
            listen: vec![SocketAddr::from(([127, 0, 0, 1], free_port()))],
            advertise: Vec::new(),
            bootstrap: vec![format!("127.0.0.1:{knows}")],
            remembered: Vec::new(),
            mdns: false,
            name: "malicious".to_owned(),
            accounts: true,
            shares_accounts: false,
            is_cache: false,
            is_agent: false,
            zone: String::new(),
            upstreams: Vec::new(),
        };
        let (discovery, mut incoming) = Discovery::start(&runtime, settings).await.unwrap();
        let asked = Arc::new(Mutex::new(Vec::new()));
        let noted = asked.clone();
        let tasks = runtime.clone();
        runtime.spawn("malicious", async move {
            while let Some(connection) = incoming.next().await {
                let (answers, noted, exchange) = (answers.clone(), noted.clone(), exchange.clone());
                tasks.spawn("malicious", async move {
                    // The connection ends when the other member has enough of it.
                    let _ = answer(connection, answers, noted, exchange).await;
                });
            }
        });
        Self { key, _discovery: discovery, asked }
    }
}

/// Responds to requests, whose bodies it ignores, until the connection is closed.
async fn answer(
    mut connection: IncomingStream,
    answers: Arc<Answers>,
    asked: Arc<Mutex<Vec<String>>>,
    exchange: Option<Exchange>,
) -> io::Result<()> {
    loop {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(connection.stream.read_u8().await?);
            if let Some(exchange) = &exchange
                && head == b"PIECES/1 link\n"
            {
                return serve_link(&mut connection.stream, exchange).await;
            }
        }
        let head = String::from_utf8_lossy(&head).into_owned();
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        connection.stream.read_exact(&mut vec![0; length.unwrap_or(0)]).await?;
        let mut words = head.split(' ');
        let (method, path) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        asked.lock().unwrap().push(format!("{method} {path}"));
        let Some(reply) = answers(method, path) else {
            // Keeps the connection open without responding.
            return std::future::pending().await;
        };
        let Reply { status, headers, length, body, delay } = reply;
        let_pass(delay).await;
        let head = format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\n{headers}\r\n");
        connection.stream.write_all(head.as_bytes()).await?;
        if method != "HEAD" {
            connection.stream.write_all(&body).await?;
        }
        connection.stream.flush().await?;
        if method != "HEAD" && length != body.len() {
            return Ok(());
        }
    }
}

/// Claims to have a layer on each channel that is opened, and sends what is no piece of it.
async fn serve_link(stream: &mut PeerStream, exchange: &Exchange) -> io::Result<()> {
    let (behaviour, size, _) = *exchange;
    let pieces = usize::try_from(size.div_ceil(piece_bytes(size))).unwrap();
    let mut unsent = HashMap::new();
    let mut channel = 0;
    stream.write_all(b"ok link\n").await?;
    loop {
        stream.flush().await?;
        let mut header = [0; HEADER_BYTES];
        stream.read_exact(&mut header).await?;
        let mut rest = vec![0; message_length(header).map_err(io::Error::other)?];
        stream.read_exact(&mut rest).await?;
        let is_piece_due = match Control::decode(header[0], &rest).map_err(io::Error::other)? {
            Some(Control::Channel(number)) => {
                channel = number;
                false
            }
            Some(Control::Open(_)) => {
                let status = Status { lacks: PieceSet::empty(pieces), inbound: 0, next: 0 };
                stream.write_all(&Control::Channel(channel).encode()).await?;
                stream.write_all(&Control::Accept { size, is_relay: false }.encode()).await?;
                stream.write_all(&Message::Status(status).encode()).await?;
                unsent.insert(channel, 0..pieces);
                !matches!(behaviour, Pieces::Withheld)
            }
            Some(_) => false,
            // One piece at a time, as others do. More would only fill the buffers of the connection.
            None => {
                let message = Message::decode(header[0], rest.into(), pieces);
                matches!((behaviour, message), (Pieces::Wrong, Ok(Message::Done(_) | Message::Cancel(_))))
            }
        };
        if is_piece_due {
            stream.write_all(&Control::Channel(channel).encode()).await?;
            match unsent.get_mut(&channel).and_then(DoubleEndedIterator::next_back) {
                Some(piece) => send_piece(stream, piece, exchange).await?,
                None => stream.write_all(&Control::Close.encode()).await?,
            }
        }
    }
}

async fn send_piece(
    stream: &mut PeerStream,
    piece: usize,
    (behaviour, size, sent): &Exchange,
) -> io::Result<()> {
    stream.write_all(&Message::Begin(piece).encode()).await?;
    let mut left = usize::try_from(piece_length(*size, piece)).unwrap();
    while left > 0 {
        let length = left.min(BLOCK_BYTES_MAX);
        stream.write_all(&Message::Block(vec![7; length].into()).encode()).await?;
        stream.flush().await?;
        sent.fetch_add(length as u64, Ordering::Relaxed);
        left -= length;
        if matches!(behaviour, Pieces::Stalled) {
            break;
        }
    }
    Ok(())
}
