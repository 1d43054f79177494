//! Confirms with one request that a member has all layers of an image.
//!
//! In a rollout, every node would otherwise ask the first holder about each layer, all within the same seconds.

use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::{Digest, RepositoryName};
use dockless_peers::calls;
use dockless_peers::{Request, Response, ledger};
use dockless_registry::Error;
use dockless_runtime::Lru;
use dockless_transport::Member;
use tokio::sync::Mutex;

use super::Downloader;

/// How long an answer counts. It is enough for the layers that a pull begins together, and short because the image may
/// be deleted.
const CONFIRMED_FOR: Duration = Duration::from_secs(5);

/// An image with more blobs than this is never confirmed, because each of them is checked.
const BLOBS_MAX: usize = 256;

/// The number of answers that are remembered.
const REMEMBERED_MAX: usize = 256;

/// A member, and the repository and manifest of an image.
type Question = (NodeId, RepositoryName, Digest);

#[derive(Clone, Copy)]
struct Answer {
    is_whole: bool,
    until: Duration,
}

/// The recent answers. Each is locked during its request, so that the layers of a pull share one.
pub(super) struct WholeImages(Lru<Question, Arc<Mutex<Option<Answer>>>>);

impl Default for WholeImages {
    fn default() -> Self {
        Self(Lru::new(REMEMBERED_MAX))
    }
}

impl Downloader {
    /// Whether a member confirms that it can send every blob of `manifest`.
    pub(super) async fn has_whole_image(
        &self,
        member: &Member,
        repository: &RepositoryName,
        manifest: &Digest,
    ) -> bool {
        let clock = &self.peers.runtime.clock;
        let question = (member.node, repository.clone(), manifest.clone());
        let known = self.whole_images.0.get_or_insert_with(&question, 0, Arc::default);
        let mut known = known.lock().await;
        if let Some(answer) = *known
            && clock.monotonic() < answer.until
        {
            return answer.is_whole;
        }
        let asking = self.peers.client.ask(&member.node, calls::HasWholeImage::request(repository, manifest));
        let is_whole = matches!(self.ask(member, repository, asking).await, Ok(Some(_)));
        *known = Some(Answer { is_whole, until: clock.monotonic() + CONFIRMED_FOR });
        is_whole
    }

    /// Answers a member that may read `repository`.
    pub(crate) async fn answer_whole_image(
        &self,
        repository: &RepositoryName,
        request: &Request,
    ) -> Result<Response, Error> {
        let manifest = request.get("digest").and_then(|digest| Digest::parse(digest).ok());
        let manifest = manifest.ok_or(Error::ManifestUnknown)?;
        let stored = self.peers.registry.stored();
        let blobs = ledger::blobs_of(&stored.view()?, repository, &manifest)?;
        if blobs.is_empty() || blobs.len() > BLOBS_MAX {
            return Err(Error::ManifestUnknown);
        }
        for blob in &blobs {
            if stored.view()?.blob(repository, blob)?.is_none() {
                return Err(Error::BlobUnknown);
            }
            self.peers.check_deliverable(repository, blob).await?;
        }
        Ok(Response::done())
    }
}
