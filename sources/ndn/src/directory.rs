//! Finds a public NDN router with the help of a directory (NDN-FCH).

use std::time::Duration;

use crate::protocol::{Data, InterestFields, LpPacket, Name};
use dockless_runtime::{Runtime, timeout};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use serde::Deserialize;

use crate::address::FaceAddress;
use crate::face::{MTU_DEFAULT, connect};

/// The directory of the original client: four routers near the one who asks.
pub const DIRECTORY_DEFAULT: &str = "https://fch.ndn.today/?cap=udp&k=4";

/// How long the directory may take.
const DIRECTORY_TIME: Duration = Duration::from_secs(5);
/// How long a router may take to answer.
const PROBE_TIME: Duration = Duration::from_secs(2);
/// Routers that are tried at most.
const ROUTERS_MAX: usize = 8;
/// The largest answer of a directory.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// Why the directory at this address leads to no router.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// A proxy variable is invalid.
    #[error(transparent)]
    Setup(#[from] dockless_http::SetupError),
    /// The request failed.
    #[error("cannot ask {0} for NDN routers: {1}")]
    Request(String, #[source] reqwest::Error),
    /// The request timed out.
    #[error("{0} does not answer within {DIRECTORY_TIME:?}")]
    TimedOut(String),
    /// The response is too long.
    #[error("{0} sent more than {ANSWER_BYTES_MAX} bytes")]
    TooLong(String),
    /// The response lists no router.
    #[error("{0} names no NDN router")]
    Empty(String),
    /// No listed router responds to an Interest with this name.
    #[error("no router that {0} names answers an Interest for {1}")]
    NoRouter(String, Name),
}

#[derive(Deserialize)]
struct Answer {
    routers: Vec<Router>,
}

#[derive(Deserialize)]
struct Router {
    #[serde(default = "udp")]
    transport: String,
    connect: String,
}

fn udp() -> String {
    "udp".to_owned()
}

/// Asks the directory for routers, and returns the first that answers an Interest for `probe`.
///
/// # Errors
/// If there is none.
pub async fn find_router(
    runtime: &Runtime,
    directory: &str,
    probe: &Name,
) -> Result<FaceAddress, DirectoryError> {
    let routers = timeout(&*runtime.clock, DIRECTORY_TIME, ask(directory)).await;
    let routers = routers.map_err(|_| DirectoryError::TimedOut(directory.to_owned()))??;
    let probes = routers.into_iter().take(ROUTERS_MAX).map(|router| async move {
        let answers = answers(runtime, &router, probe).await;
        answers.then_some(router)
    });
    let mut probes: FuturesUnordered<_> = probes.collect();
    while let Some(router) = probes.next().await {
        if let Some(router) = router {
            return Ok(router);
        }
    }
    Err(DirectoryError::NoRouter(directory.to_owned(), probe.clone()))
}

async fn ask(directory: &str) -> Result<Vec<FaceAddress>, DirectoryError> {
    let error = |error: reqwest::Error| DirectoryError::Request(directory.to_owned(), error);
    let client = dockless_http::client(Default::default())?;
    let client = client.redirect(reqwest::redirect::Policy::default()).build().map_err(error)?;
    let request = client.get(directory).header("accept", "application/json, text/plain, */*");
    let mut answer = request.send().await.and_then(reqwest::Response::error_for_status).map_err(error)?;
    let mut text = Vec::new();
    while let Some(bytes) = answer.chunk().await.map_err(error)? {
        text.extend_from_slice(&bytes);
        if text.len() > ANSWER_BYTES_MAX {
            return Err(DirectoryError::TooLong(directory.to_owned()));
        }
    }
    let routers = read(&text);
    if routers.is_empty() { Err(DirectoryError::Empty(directory.to_owned())) } else { Ok(routers) }
}

/// Reads JSON, or addresses with commas between them.
fn read(text: &[u8]) -> Vec<FaceAddress> {
    if let Ok(answer) = serde_json::from_slice::<Answer>(text) {
        let udp = answer.routers.into_iter().filter(|router| router.transport == "udp");
        return udp.filter_map(|router| router.connect.parse().ok()).collect();
    }
    let text = String::from_utf8_lossy(text);
    text.split([',', '\n']).filter_map(|router| router.trim().parse().ok()).collect()
}

async fn answers(runtime: &Runtime, router: &FaceAddress, probe: &Name) -> bool {
    let ask = async {
        let mut face = connect(runtime, router, MTU_DEFAULT).await.ok()?;
        let mut nonce = [0; 4];
        runtime.entropy.fill(&mut nonce);
        let fields =
            InterestFields { can_be_prefix: true, must_be_fresh: true, nonce, lifetime: Some(PROBE_TIME) };
        face.sender.send(vec![LpPacket::new(fields.encode(probe))]);
        loop {
            let batch = face.receiver.recv().await?;
            let mut answers = batch.iter().filter_map(|packet| Data::decode(&packet.payload).ok());
            if answers.any(|data| data.name.starts_with(probe)) {
                return Some(());
            }
        }
    };
    matches!(timeout(&*runtime.clock, PROBE_TIME, ask).await, Ok(Some(())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_formats_of_the_directory_are_read() {
        let json = br#"{"updated":1,"routers":[{"transport":"udp","connect":"a.lan:6363","prefix":"/a"},
            {"transport":"wss","connect":"wss://b.lan/ws/"},{"connect":"c.lan"}]}"#;
        let names = |text: &[u8]| read(text).iter().map(ToString::to_string).collect::<Vec<_>>();
        assert_eq!(names(json), ["udp://a.lan:6363", "udp://c.lan:6363"]);
        assert_eq!(names(b"a.lan,b.lan:7\n"), ["udp://a.lan:6363", "udp://b.lan:7"]);
        assert!(names(b"<html>an error</html>").is_empty());
    }
}
