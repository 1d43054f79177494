//! Clients behind a load balancer, which try another member while one is stopped or unavailable.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use dockless_runtime::Runtime;
use dockless_testkit::client::RequestBuilder;
use dockless_testkit::wait::{let_pass, until};
use dockless_testkit::{Client, Image, ImageBuilder, Response};

pub(super) const REPOSITORY: &str = "team/app";

/// The load ends by itself after so many images, or after so many failed attempts at one request.
const IMAGES_MAX: u64 = 2_000;
const ATTEMPTS_MAX: usize = 600;
const RETRY_AFTER: std::time::Duration = std::time::Duration::from_millis(100);

/// The images of each stage of an upgrade: each member gets some, and one image is deleted.
const IMAGES_PER_STAGE: u64 = 6;

/// Its layer is exchanged in pieces.
pub(super) fn image(number: u64) -> Image {
    ImageBuilder::new(number).layers(1, 100_000).build()
}

pub(super) fn manifest_path(number: u64) -> String {
    format!("/v2/{REPOSITORY}/manifests/{number}")
}

/// The tags whose push or deletion was acknowledged.
#[derive(Default)]
pub(super) struct History {
    pub(super) kept: Vec<u64>,
    pub(super) deleted: Vec<u64>,
}

#[derive(Default)]
pub(super) struct Load {
    pushed: AtomicU64,
    must_stop: AtomicBool,
    outcome: Mutex<Option<Result<History, String>>>,
}

impl Load {
    pub(super) fn start(clients: Vec<Client>) -> Arc<Self> {
        let load = Arc::new(Self::default());
        let running = load.clone();
        Runtime::real().spawn("load", async move {
            let outcome = running.run(Members { clients, turn: 0 }).await;
            *running.outcome.lock().unwrap() = Some(outcome);
        });
        load
    }

    /// Waits until the present members have served a stage of the load.
    pub(super) async fn advance(&self) {
        let wanted = self.pushed.load(Ordering::Relaxed) + IMAGES_PER_STAGE;
        until("the load stands still", async || {
            if let Some(outcome) = self.outcome.lock().unwrap().take() {
                panic!("the load has ended: {:?}", outcome.err());
            }
            self.pushed.load(Ordering::Relaxed) >= wanted
        })
        .await;
    }

    pub(super) async fn finish(&self) -> History {
        self.must_stop.store(true, Ordering::Relaxed);
        until("the load does not end", async || self.outcome.lock().unwrap().is_some()).await;
        self.outcome.lock().unwrap().take().unwrap().unwrap()
    }

    async fn run(&self, mut members: Members) -> Result<History, String> {
        let mut history = History::default();
        for number in (0..IMAGES_MAX).take_while(|_| !self.must_stop.load(Ordering::Relaxed)) {
            members.push(number).await?;
            history.kept.push(number);
            members.pull(number).await?;
            members.pull(history.kept[history.kept.len() / 2]).await?;
            if number % IMAGES_PER_STAGE == IMAGES_PER_STAGE - 1 {
                let deleted = history.kept.remove(history.kept.len() / 3);
                // 404 follows an attempt that took effect without being acknowledged.
                members.send(&[202, 404], |client| client.delete(&manifest_path(deleted))).await?;
                history.deleted.push(deleted);
            }
            self.pushed.fetch_add(1, Ordering::Relaxed);
        }
        Ok(history)
    }
}

struct Members {
    clients: Vec<Client>,
    turn: usize,
}

impl Members {
    /// Sends a request to the next member, and on to the following ones until one is available.
    async fn send(
        &mut self,
        expected: &[u16],
        request: impl Fn(&Client) -> RequestBuilder<'_>,
    ) -> Result<Response, String> {
        for _ in 0..ATTEMPTS_MAX {
            self.turn = (self.turn + 1) % self.clients.len();
            if let Some(response) = available(request(&self.clients[self.turn]), expected).await? {
                return Ok(response);
            }
        }
        Err("no member is available".to_owned())
    }

    /// A push stays with one member, because the oldest release cannot take its parts at different ones.
    async fn push(&mut self, number: u64) -> Result<(), String> {
        let image = image(number);
        'attempts: for attempt in 0..ATTEMPTS_MAX {
            let client = &self.clients[(number as usize + attempt) % self.clients.len()];
            for blob in image.blobs() {
                let upload = client.post(&format!("/v2/{REPOSITORY}/blobs/uploads/?digest={}", blob.digest));
                if available(upload.body(blob.bytes.clone()), &[201]).await?.is_none() {
                    continue 'attempts;
                }
            }
            let put = client.put(&manifest_path(number)).header("content-type", &image.manifest.media_type);
            match available(put.body(image.manifest.bytes.clone()), &[201, 400]).await? {
                Some(response) if response.status == 201 => return Ok(()),
                // A guest has left a layer at a member that has stopped since.
                Some(response) if response.error_codes()[0] == "MANIFEST_BLOB_UNKNOWN" => {}
                Some(response) => return Err(format!("image {number} is refused: {response:?}")),
                None => {}
            }
        }
        Err(format!("no member takes image {number}"))
    }

    async fn pull(&mut self, number: u64) -> Result<(), String> {
        let image = image(number);
        let blobs = image.blobs().map(|blob| (format!("/v2/{REPOSITORY}/blobs/{}", blob.digest), blob));
        let parts: Vec<_> = [(manifest_path(number), &image.manifest)].into_iter().chain(blobs).collect();
        for (path, content) in parts {
            if self.send(&[200], |client| client.get(&path)).await?.body != content.bytes {
                return Err(format!("{path} has other bytes"));
            }
        }
        Ok(())
    }
}

/// The response, or `None` if the member is stopped or unavailable. Any other status than those expected is a fault.
async fn available(request: RequestBuilder<'_>, expected: &[u16]) -> Result<Option<Response>, String> {
    match request.try_send().await {
        Ok(response) if expected.contains(&response.status) => Ok(Some(response)),
        Ok(response) if response.status != 503 => Err(format!("expected {expected:?}: {response:?}")),
        Ok(_) | Err(_) => {
            let_pass(RETRY_AFTER).await;
            Ok(None)
        }
    }
}
