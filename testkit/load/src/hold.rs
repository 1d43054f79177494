//! `hold`: keeps many connections open (silent, idle after a request, or never reading) until standard input ends.

use std::io::Read as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};

use crate::options::Options;

/// Connections per source address. Far below the 28,000 ports of an address, because ports of an earlier run are
/// blocked for a minute.
const CONNECTIONS_PER_ADDRESS: u64 = 1_000;
/// Connections that are opened at the same time. Below the length of a listener's queue; otherwise the kernel drops
/// packets and retries after a second.
const OPENING_MAX: usize = 64;
/// The time limit for opening all connections. Well below the five minutes after which a node closes a silent
/// connection.
const OPENING_TIME: Duration = Duration::from_secs(120);
/// The maximum number of attempts to open one connection.
const ATTEMPTS_MAX: usize = 5;
const ATTEMPT_AGAIN_AFTER: Duration = Duration::from_millis(200);
/// The time limit for holding the connections, so that every run ends.
const SECONDS_MAX: u64 = 600;

/// The most requests that one connection sends at once.
const REPEAT_MAX: u64 = 2_000;

/// What a connection does after it was opened.
#[derive(Clone, Copy)]
enum Kind {
    /// Sends nothing.
    Idle,
    /// Sends one request and reads the response.
    Kept,
    /// Sends one request and does not read the response.
    Slow,
}

/// Holds `connections` of one kind: `kind=idle` sends nothing, `kind=kept` requests `path` once, `kind=slow` requests
/// it and never reads. `method` and `repeat` change the request and its number.
/// Prints `held` and their number on standard error when all were opened or have failed, and holds
/// them until standard input ends, for at most `seconds`.
pub(crate) async fn run(options: &Options) -> Result<Value, String> {
    let to = options.to()?;
    let kind = match options.text("kind", "idle") {
        "idle" => Kind::Idle,
        "kept" => Kind::Kept,
        "slow" => Kind::Slow,
        other => return Err(format!("kind={other} is not idle, kept or slow")),
    };
    let (method, path) = (options.text("method", "GET"), options.text("path", "/v2/"));
    let repeat = options.number("repeat", 1)?.min(REPEAT_MAX) as usize;
    let request = format!("{method} {path} HTTP/1.1\r\nhost: {to}\r\n\r\n").repeat(repeat);
    let longest = Duration::from_secs(options.number("seconds", SECONDS_MAX)?.min(SECONDS_MAX));
    let begun = Instant::now();
    let opened = open_all(to, options.connections()?, kind, &request, begun + OPENING_TIME).await;
    let opening = begun.elapsed();
    let refused = opened.iter().filter(|one| one.is_err()).count();
    let first_error = opened.iter().find_map(|one| one.as_ref().err());
    eprintln!("held {}", opened.len() - refused);
    // It does not matter which one ended the wait.
    let _ended = tokio::time::timeout(longest, end_of_input()).await;
    Ok(json!({
        "held": opened.len() - refused,
        "refused": refused,
        "first_error": first_error,
        "opening_seconds": opening.as_secs_f64(),
    }))
}

async fn open_all(
    to: SocketAddr,
    connections: u64,
    kind: Kind,
    request: &str,
    until: Instant,
) -> Vec<Result<TcpStream, String>> {
    let opening = stream::iter(0..connections).map(|number| open(to, number, kind, request, until));
    opening.buffer_unordered(OPENING_MAX).collect().await
}

/// Opens one connection, if necessary with several attempts.
async fn open(
    to: SocketAddr,
    number: u64,
    kind: Kind,
    request: &str,
    until: Instant,
) -> Result<TcpStream, String> {
    let attempts = async {
        for _ in 1..ATTEMPTS_MAX {
            if let Ok(stream) = attempt(to, number, kind, request).await {
                return Ok(stream);
            }
            tokio::time::sleep(ATTEMPT_AGAIN_AFTER).await;
        }
        attempt(to, number, kind, request).await
    };
    match tokio::time::timeout_at(until.into(), attempts).await {
        Ok(outcome) => outcome.map_err(|error| error.to_string()),
        Err(_) => Err(format!("not open after {} s", OPENING_TIME.as_secs())),
    }
}

async fn attempt(to: SocketAddr, number: u64, kind: Kind, request: &str) -> std::io::Result<TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if let Some(source) = source_address(to, number) {
        socket.bind(SocketAddr::new(source, 0))?;
    }
    if let Kind::Slow = kind {
        socket.set_recv_buffer_size(4096)?;
    }
    let mut stream = socket.connect(to).await?;
    match kind {
        Kind::Idle => {}
        Kind::Slow => stream.write_all(request.as_bytes()).await?,
        Kind::Kept => {
            stream.write_all(request.as_bytes()).await?;
            // A short response arrives at once. A node that is still sending a long one is also fine.
            if stream.read(&mut [0; 4096]).await? == 0 {
                return Err(std::io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
    Ok(stream)
}

/// The source address of a connection on loopback. Each destination port has its own network in 127/8, so that load
/// generators running at the same time do not share the ports of an address.
fn source_address(to: SocketAddr, number: u64) -> Option<IpAddr> {
    let IpAddr::V4(address) = to.ip() else { return None };
    let [high, low] = to.port().to_be_bytes();
    // 0 and 1 may be addresses of the machine, 255 is the broadcast address of 127/8.
    let last = u8::try_from(2 + number / CONNECTIONS_PER_ADDRESS % 250).ok()?;
    address.is_loopback().then_some(IpAddr::V4(Ipv4Addr::new(127, high, low, last)))
}

/// Completes when standard input ends, at the latest when the parent process exits.
async fn end_of_input() {
    let (ended, end) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let mut scratch = [0; 64];
        while std::io::stdin().read(&mut scratch).is_ok_and(|read| read > 0) {}
        // The receiver is gone if the time limit has passed.
        let _waiting = ended.send(());
    });
    let _ended = end.await;
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn each_destination_port_has_its_own_source_addresses() {
        let mut owners = HashMap::new();
        for port in [255, 256, 5000, 32_768, 65_535] {
            let to = SocketAddr::from(([127, 0, 0, 1], port));
            for number in 0..19_900 {
                let source = source_address(to, number).unwrap();
                assert!(source.is_loopback() && source != to.ip());
                assert_eq!(*owners.entry(source).or_insert(port), port);
            }
        }
        assert_eq!(owners.len(), 5 * 20);
    }

    #[test]
    fn only_loopback_connections_are_bound_to_a_source() {
        assert_eq!(source_address(SocketAddr::from(([192, 0, 2, 1], 80)), 0), None);
    }

    #[tokio::test]
    async fn connections_open_even_if_the_listener_does_not_accept() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let until = Instant::now() + Duration::from_secs(60);
        let opened = open_all(listener.local_addr().unwrap(), 100, Kind::Idle, "", until).await;
        assert_eq!(opened.iter().filter(|one| one.is_ok()).count(), 100);
    }

    #[tokio::test]
    async fn opening_fails_in_time_without_a_listener() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let to = listener.local_addr().unwrap();
        drop(listener);
        let opened = open_all(to, 300, Kind::Idle, "", Instant::now() + ATTEMPT_AGAIN_AFTER).await;
        assert!(opened.len() == 300 && opened.iter().all(Result::is_err));
    }
}
