//! Fetches the next layers of an image while a client pulls the earlier ones. The layers come from other members of the
//! swarm, a group of nodes that pass blobs to each other in pieces.
//!
//! Clients download about three layers at a time. Three small layers have too few pieces to keep the links of a swarm
//! busy. A container engine that lacks one layer of an image also lacks all later layers. So the layers after the first
//! requested layer are fetched ahead, and the layers before it are not.

use std::net::IpAddr;
use std::sync::Arc;

use dockless_local::Error;
use dockless_oci::manifest::{ReferenceFact, ReferenceKind};
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::Lru;
use parking_lot::Mutex;

use crate::fetcher::Fetcher;
use crate::source::RequestContext;

/// The maximum number of bytes that are fetched before the client asks for them.
///
/// This gives many members pieces to pass on, and it limits the cost of a wrong guess.
const AHEAD_BYTES_MAX: u64 = 16 << 20;

/// The maximum number of layers that are fetched before the client asks for them.
const AHEAD_LAYERS_MAX: usize = 16;

/// Read-ahead begins once the client has requested this many layers. A client that requests fewer is only inspecting
/// the image, or already has the other layers.
const REQUESTED_MIN: usize = 2;

/// The number of pulls that are remembered.
const PULLS_MAX: usize = 1_000;

/// A manifest with more layers than this gets no read-ahead. Engines refuse images with more than about 128 layers, so
/// it is an artifact, of which clients pull only some parts.
const LAYERS_MAX: usize = 256;

/// Follows the pulls of clients, and fetches their next layers.
pub struct ReadAhead {
    fetcher: Arc<Fetcher>,
    /// The latest pull of each client from each repository.
    pulls: Lru<Client, Arc<Mutex<Pull>>>,
}

/// The repository that a client pulls from, and the client's address if it is known.
type Client = (RepositoryName, Option<IpAddr>);

struct Pull {
    manifest: Digest,
    /// `None` until a member has sent a blob.
    layers: Option<Vec<Layer>>,
}

struct Layer {
    digest: Digest,
    size: u64,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Unrequested,
    /// This node had the layer before, so the engine probably has it too.
    Known,
    Fetched,
    Requested,
}

impl ReadAhead {
    /// Reads ahead from the members among the sources of `fetcher`.
    pub fn new(fetcher: Arc<Fetcher>) -> Self {
        Self { fetcher, pulls: Lru::new(PULLS_MAX) }
    }

    /// Records that a client has received a manifest, which begins a pull.
    pub fn begin_pull(&self, repository: &RepositoryName, client: Option<IpAddr>, manifest: &Digest) {
        let pull = Pull { manifest: manifest.clone(), layers: None };
        self.pulls.insert((repository.clone(), client), Arc::new(Mutex::new(pull)));
    }

    /// Records that a client downloads a blob, and fetches the next layers once a blob has come from another member.
    pub fn continue_pull(
        self: &Arc<Self>,
        context: &RequestContext,
        client: Option<IpAddr>,
        digest: &Digest,
        is_from_member: bool,
    ) {
        let Some(pull) = self.pulls.get(&(context.repository.clone(), client)) else { return };
        let mut pull = pull.lock();
        if pull.layers.is_none() && is_from_member {
            // Ignore an error of the metadata store: the client's own requests report it.
            pull.layers = self.layers_of(&context.repository, &pull.manifest).ok();
        }
        let Some(layers) = &mut pull.layers else { return };
        for digest in next_layers(layers, digest) {
            let this = self.clone();
            let context = context.clone();
            self.fetcher.local.runtime.spawn("read ahead", async move {
                if let Err(error) = this.fetch_ahead(&context, &digest).await {
                    tracing::debug!(%digest, %error, "reading ahead a layer failed; it is fetched when a client requests it");
                }
            });
        }
    }

    fn layers_of(&self, repository: &RepositoryName, manifest: &Digest) -> Result<Vec<Layer>, Error> {
        let view = self.fetcher.local.view()?;
        let references = view.facts(repository, manifest)?.unwrap_or_default().references;
        if references.len() > LAYERS_MAX {
            return Ok(Vec::new());
        }
        let layer = |reference: ReferenceFact| {
            let is_known = !view.blob_holders(&reference.digest, None, 1)?.is_empty();
            let state = if is_known { State::Known } else { State::Unrequested };
            Ok(Layer { digest: reference.digest, size: reference.size, state })
        };
        // The first reference is the configuration.
        let layers = references.into_iter().skip(1);
        layers.filter(|layer| layer.kind == ReferenceKind::Blob && !layer.foreign).map(layer).collect()
    }

    /// Looks a layer up as the client would, so that nothing is copied if an engine of this machine offers it.
    async fn fetch_ahead(&self, context: &RequestContext, digest: &Digest) -> Result<(), Error> {
        let _found = self.fetcher.open_blob(context, digest).await?;
        if let Some(download) = self.fetcher.downloads.find(&context.repository, digest) {
            // Ignore an error, because the download logs it already.
            let _ = download.whole().await;
        }
        Ok(())
    }
}

/// Records the request for a layer, and returns the layers to fetch ahead now.
fn next_layers(layers: &mut [Layer], requested: &Digest) -> Vec<Digest> {
    let Some(layer) = layers.iter_mut().find(|layer| layer.digest == *requested) else { return Vec::new() };
    layer.state = State::Requested;
    let having = |state| layers.iter().filter(move |layer| layer.state == state);
    if having(State::Requested).count() < REQUESTED_MIN {
        return Vec::new();
    }
    let mut room = AHEAD_BYTES_MAX - having(State::Fetched).map(|layer| layer.size).sum::<u64>();
    let count = AHEAD_LAYERS_MAX - having(State::Fetched).count();
    let later = layers.iter_mut().skip_while(|layer| layer.state != State::Requested);
    let mut next = Vec::new();
    for layer in later.filter(|layer| layer.state == State::Unrequested).take(count) {
        // Skip a layer that exceeds the remaining room: such a layer keeps the links busy by itself.
        if layer.size <= room {
            room -= layer.size;
            layer.state = State::Fetched;
            next.push(layer.digest.clone());
        }
    }
    next
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(position: usize) -> Digest {
        Digest::sha256(&position.to_be_bytes())
    }

    fn image(mib: &[u64]) -> Vec<Layer> {
        let layer = |(position, mib): (usize, &u64)| Layer {
            digest: digest(position),
            size: mib << 20,
            state: State::Unrequested,
        };
        mib.iter().enumerate().map(layer).collect()
    }

    #[test]
    fn only_layers_after_the_first_requested_one_are_fetched() {
        let mut layers = image(&[1; 7]);
        layers[5].state = State::Known;
        assert_eq!(next_layers(&mut layers, &digest(3)), []);
        assert_eq!(next_layers(&mut layers, &digest(3)), [], "a retry is no second layer");
        assert_eq!(next_layers(&mut layers, &digest(99)), [], "it is of another image");
        assert_eq!(next_layers(&mut layers, &digest(2)), [digest(4), digest(6)]);
    }

    #[test]
    fn fetched_layers_make_room_for_more_when_they_are_requested() {
        let mut layers = image(&[1, 1, 10, 500, 6, 7]);
        next_layers(&mut layers, &digest(0));
        assert_eq!(next_layers(&mut layers, &digest(1)), [digest(2), digest(4)]);
        assert_eq!(next_layers(&mut layers, &digest(3)), []);
        assert_eq!(next_layers(&mut layers, &digest(2)), [digest(5)]);

        let mut layers = image(&[0; 100]);
        next_layers(&mut layers, &digest(0));
        assert_eq!(next_layers(&mut layers, &digest(1)).len(), AHEAD_LAYERS_MAX);
        assert_eq!(next_layers(&mut layers, &digest(2)).len(), 1);
    }
}
