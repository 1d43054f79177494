//! Serves the encrypted images of a repository decrypted, under the name `decrypted/REPOSITORY`.
//!
//! Nothing decrypted is stored, linked or cached where other operations look, so nothing that reads the ledger, the
//! blob store or the sources can pass it on. Each request reads the encrypted manifest again, so deletions and
//! policies apply at once.

mod layer;
mod manifest;

use std::sync::Arc;
use std::time::Duration;

use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::{Lru, SingleFlight};
use dockless_trust::encryption::{DecryptionKeys, EncryptionError};

use self::layer::{Layer, LayerId};
use self::manifest::Image;
use crate::content::{BlobContent, Manifest};
use crate::error::Error;
use crate::pulls::{ClientInfo, Delivery};
use crate::registry::Registry;
use crate::settings::DecryptionRule;
use crate::source::RequestContext;

/// What the names of decrypted repositories begin with.
pub const DECRYPTED_PREFIX: &str = crate::access::Namespace::Decrypted.prefix();

/// The size of the caches. An image takes some KiB; the others have an entry of some hundred bytes for each layer.
const IMAGES_MAX: usize = 4_096;
const IMAGE_BYTES_MAX: u64 = 32 << 20;
const LAYERS_MAX: usize = 32_768;

/// The most manifests that are remembered for one digest. Images share layers, and the last may have been deleted.
const ORIGINS_MAX: usize = 4;

/// The time limit of a search, below the 30 seconds that containerd waits for a response.
const SEARCH_MAX: Duration = Duration::from_secs(20);

/// Manifests that are read from the ledger at once.
const SEARCH_PAGE: usize = 200;

/// What is remembered about decrypted images. Only in memory, since it holds the keys of layers.
pub(crate) struct DecryptionCache {
    /// By the digest of the encrypted manifest.
    images: Lru<(RepositoryName, Digest), Arc<Image>>,
    /// The encrypted manifests behind the digest of a decrypted manifest or blob, the latest first.
    origins: Lru<(RepositoryName, Digest), Vec<Digest>>,
    /// The digests of decrypted layers that were read to their end, or why they are refused.
    verified: Lru<LayerId, Result<Digest, Error>>,
    verifying: SingleFlight<LayerId, Result<Digest, Error>>,
}

impl Default for DecryptionCache {
    fn default() -> Self {
        Self {
            images: Lru::with_cost(IMAGES_MAX, IMAGE_BYTES_MAX),
            origins: Lru::new(LAYERS_MAX),
            verified: Lru::new(LAYERS_MAX),
            verifying: SingleFlight::default(),
        }
    }
}

impl DecryptionCache {
    fn origins(&self, repository: &RepositoryName, digest: &Digest) -> Vec<Digest> {
        self.origins.get(&(repository.clone(), digest.clone())).unwrap_or_default()
    }

    fn note_origin(&self, repository: &RepositoryName, digest: &Digest, encrypted: &Digest) {
        let others = self.origins(repository, digest).into_iter().filter(|other| other != encrypted);
        let origins = [encrypted.clone()].into_iter().chain(others).take(ORIGINS_MAX).collect();
        self.origins.insert((repository.clone(), digest.clone()), origins);
    }
}

impl From<EncryptionError> for Error {
    fn from(error: EncryptionError) -> Self {
        match error {
            EncryptionError::Provider { ref name, .. } => {
                tracing::warn!(%error, "a layer cannot be decrypted");
                Self::Unavailable(format!(
                    "the key provider `{name}` failed; the log of the registry says why"
                ))
            }
            _ => Self::Denied(format!("the image cannot be decrypted: {error}")),
        }
    }
}

/// What a client wants to know about a digest.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted {
    Manifest,
    Blob,
    /// The size of a blob, which needs no verification.
    Size,
}

/// Where a digest comes from.
struct Found {
    /// The encrypted manifest.
    origin: Digest,
    /// `None` for a manifest, and for a blob that is not encrypted, such as the configuration.
    layer: Option<Arc<Layer>>,
}

/// The decrypted form of a repository. It does not check access.
pub struct Decrypted<'a> {
    registry: &'a Registry,
    /// With the name of the encrypted repository.
    context: RequestContext,
    keys: Arc<DecryptionKeys>,
}

impl Registry {
    /// The repository that is served decrypted under `name`, if any.
    pub fn encrypted_repository(&self, name: &RepositoryName) -> Option<RepositoryName> {
        self.decryption_rule(name).map(|(repository, _)| repository)
    }

    /// The decrypted repository that a request names, if any.
    pub fn decrypted(&self, context: &RequestContext) -> Option<Decrypted<'_>> {
        let (repository, rule) = self.decryption_rule(&context.repository)?;
        let context = RequestContext { repository, namespace: None, ..context.clone() };
        Some(Decrypted { registry: self, context, keys: rule.keys.clone() })
    }

    fn decryption_rule(&self, name: &RepositoryName) -> Option<(RepositoryName, &DecryptionRule)> {
        let encrypted = name.as_str().strip_prefix(DECRYPTED_PREFIX).filter(|_| self.serves_clients)?;
        let rule = self.settings().decryption.iter().find(|rule| rule.repositories.matches(encrypted))?;
        Some((RepositoryName::parse(encrypted).ok()?, rule))
    }
}

impl Decrypted<'_> {
    /// The request, as one for the encrypted repository.
    pub fn context(&self) -> &RequestContext {
        &self.context
    }

    /// A decrypted manifest, by tag or by its own digest. Counts as a pull of the encrypted one.
    ///
    /// [`Error::Denied`] with the cause if it cannot be decrypted.
    pub async fn manifest(
        &self,
        reference: &Reference,
        client: ClientInfo,
    ) -> Result<(Manifest, Delivery), Error> {
        let encrypted = self.encrypted_reference(reference).await?;
        let (encrypted, delivery) = self.registry.pull_manifest(&self.context, &encrypted, client).await?;
        Ok((self.decrypt(encrypted, 0).await?, delivery))
    }

    /// The tag or digest in the encrypted repository.
    pub(crate) async fn encrypted_reference(&self, reference: &Reference) -> Result<Reference, Error> {
        let Reference::Digest(digest) = reference else { return Ok(reference.clone()) };
        Ok(Reference::Digest(
            self.find(digest, Wanted::Manifest).await?.ok_or(Error::ManifestUnknown)?.origin,
        ))
    }

    /// The size of a blob of a decrypted image.
    pub async fn blob_size(&self, digest: &Digest) -> Result<u64, Error> {
        let layer = self.find(digest, Wanted::Size).await?.ok_or(Error::BlobUnknown)?.layer;
        self.registry
            .blob_size(&self.context, layer.as_ref().map_or(digest, |layer| layer.encrypted_digest()))
            .await
    }

    /// A blob of a decrypted image. A layer is verified as a whole before its first byte is returned.
    pub async fn blob(&self, digest: &Digest, client: ClientInfo) -> Result<(BlobContent, Delivery), Error> {
        let Some(layer) = self.find(digest, Wanted::Blob).await?.ok_or(Error::BlobUnknown)?.layer else {
            return self.registry.pull_blob(&self.context, digest, client).await;
        };
        let (content, delivery) =
            self.registry.pull_blob(&self.context, layer.encrypted_digest(), client).await?;
        Ok((layer.decrypt(content), delivery))
    }

    /// Looks for a digest in the decrypted form of one manifest.
    async fn find_in(&self, origin: Digest, digest: &Digest, wanted: Wanted) -> Result<Option<Found>, Error> {
        let encrypted = self.encrypted(&origin).await?;
        if wanted == Wanted::Manifest {
            let decrypted = self.decrypt(encrypted, 0).await?;
            return Ok((decrypted.digest == *digest).then_some(Found { origin, layer: None }));
        }
        let Some(layer) = self.image(&encrypted).await?.blobs.get(digest).cloned() else { return Ok(None) };
        if let (Wanted::Blob, Some(layer)) = (wanted, &layer) {
            self.verify(layer).await?;
        }
        Ok(Some(Found { origin, layer }))
    }

    /// Looks for a digest in the manifests that are known to lead to it, and then in all others.
    async fn find(&self, digest: &Digest, wanted: Wanted) -> Result<Option<Found>, Error> {
        let mut refusal = None;
        for is_searched in [false, true] {
            if is_searched {
                self.search(digest).await?;
            }
            for origin in self.cache().origins(&self.context.repository, digest) {
                match self.find_in(origin, digest, wanted).await {
                    Ok(Some(found)) => return Ok(Some(found)),
                    Ok(None) | Err(Error::ManifestUnknown) => {}
                    Err(error) => refusal = refusal.or(Some(error)),
                }
            }
            if let Some(refusal) = refusal.take() {
                return Err(refusal);
            }
        }
        Ok(None)
    }

    /// Decrypts the manifests of the repository until one leads to `digest`. Clients ask for digests that this node has
    /// not seen after a restart, behind a load balancer, or if they have pinned one.
    async fn search(&self, digest: &Digest) -> Result<(), Error> {
        let (repository, clock) = (&self.context.repository, &self.registry.local.runtime.clock);
        let (began, known, mut failure) = (clock.monotonic(), self.cache().origins(repository, digest), None);
        let (mut last_tag, mut last_manifest) = (None::<String>, None);
        loop {
            // A tag that another member set can point to a manifest that is not here yet.
            let page: Vec<Digest> = {
                let view = self.registry.snapshot()?;
                let tags = view.tags(repository, last_tag.as_deref(), SEARCH_PAGE)?;
                let manifests = view.manifests(repository, last_manifest.as_ref(), SEARCH_PAGE)?;
                last_tag = tags.last().map(|(tag, _)| tag.to_string()).or(last_tag);
                last_manifest = manifests.last().cloned().or(last_manifest);
                tags.into_iter().map(|(_, digest)| digest).chain(manifests).collect()
            };
            if page.is_empty() {
                return failure.map_or(Ok(()), Err);
            }
            for candidate in page {
                if clock.monotonic().saturating_sub(began) > SEARCH_MAX {
                    let why =
                        format!("{repository} has too many images to find {digest} in time: pull by tag");
                    return Err(Error::Unavailable(why));
                }
                let decrypted = match self.encrypted(&candidate).await {
                    Ok(encrypted) => self.decrypt(encrypted, 0).await,
                    Err(error) => Err(error),
                };
                match decrypted {
                    Ok(_) if self.cache().origins(repository, digest) != known => return Ok(()),
                    Err(error @ Error::Unavailable(_)) => failure = Some(error),
                    _ => {}
                }
            }
        }
    }

    /// A manifest of the encrypted repository.
    async fn encrypted(&self, digest: &Digest) -> Result<Manifest, Error> {
        Ok(self.registry.look_up(&self.context, &Reference::Digest(digest.clone())).await?.0)
    }

    fn cache(&self) -> &DecryptionCache {
        &self.registry.decryption
    }
}
