//! The snapshotter's calls to the node. None of them waits long for a node that hangs.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dockless_runtime::{Runtime, timeout};
use serde::de::DeserializeOwned;

use crate::Error;
use crate::client::Client;
use crate::protocol::Request;

/// While a call lasts, the node is pinged at this interval, and has [`PING_MAX`] to answer.
const PING_EVERY: Duration = Duration::from_secs(1);
const PING_MAX: Duration = Duration::from_secs(4);
/// The longest call, which may download or build indexes. kubelet gives up a container after two minutes.
const CALL_MAX: Duration = Duration::from_secs(90);
/// How long calls fail at once after a ping has timed out, so that not each layer of an image waits.
const SILENT_FOR: Duration = Duration::from_secs(10);

pub(super) struct Node {
    runtime: Runtime,
    data: PathBuf,
    /// In milliseconds of the monotonic clock.
    silent_until_ms: AtomicU64,
}

impl Node {
    pub(super) fn new(runtime: Runtime, data: PathBuf) -> Self {
        Self { runtime, data, silent_until_ms: AtomicU64::new(0) }
    }

    /// Its data directory.
    pub(super) fn data(&self) -> &Path {
        &self.data
    }

    pub(super) async fn ask<T: DeserializeOwned>(&self, request: &Request) -> Result<T, Error> {
        self.watched(async { Client::connect(&self.data)?.ask(request).await }).await
    }

    /// Runs `call` while the node answers pings. [`Error::NoNode`] if it stops.
    pub(super) async fn watched<T>(&self, call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let clock = &*self.runtime.clock;
        let hangs = || Error::NoNode("the node does not answer".to_owned());
        if clock.monotonic() < Duration::from_millis(self.silent_until_ms.load(Ordering::Relaxed)) {
            return Err(hangs());
        }
        let watchdog = async {
            let deadline = clock.monotonic() + CALL_MAX;
            while clock.monotonic() < deadline {
                clock.sleep(PING_EVERY).await;
                let request = Request::Pins { owner: String::new() };
                let ping = async { Client::connect(&self.data)?.ask::<Vec<String>>(&request).await };
                if timeout(clock, PING_MAX, ping).await.is_err() {
                    let until = clock.monotonic() + SILENT_FOR;
                    self.silent_until_ms.store(until.as_millis() as u64, Ordering::Relaxed);
                    return hangs();
                }
            }
            Error::Failed(format!("the node took more than {CALL_MAX:?}"))
        };
        tokio::select! {
            result = call => result,
            error = watchdog => Err(error),
        }
    }
}
