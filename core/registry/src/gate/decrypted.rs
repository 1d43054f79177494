//! Serves the encrypted images of a repository decrypted, under the name `decrypted/REPOSITORY`.
//!
//! Decrypted content is kept only in a separate in-memory cache. Code that reads the ledger (the metadata store), the
//! blob store or other registries therefore cannot pass it on. Each request reads the encrypted manifest again, so
//! deletions and policies apply at once.
//!
//! Decryption changes digests. An *origin* of a decrypted digest is an encrypted manifest whose decrypted form has or
//! references that digest. A `Gate` checks the caller's permissions and the trust policy before it reads content.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use dockless_contents::{ClientInfo, Delivery, Lookup, TagUse};
use dockless_fetch::RequestContext;
use dockless_local::{BlobContent, Error, Manifest};
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName, media_type};
use dockless_runtime::BoxFuture;
use dockless_trust::encryption::{
    self, CONFIG_BYTES_MAX, DecryptionKeys, EncryptedLayer, diff_ids, is_encrypted,
};
use futures_util::FutureExt as _;

use super::Gate;
use crate::decryption::DecryptionCache;
use crate::decryption::layer::Layer;
use crate::decryption::manifest::{INDEX_LEVELS_MAX, Image, rewrite};
use crate::policy::PolicyViolation;
use crate::registry::Registry;
use crate::settings::DecryptionRule;

/// What the names of decrypted repositories begin with.
pub const DECRYPTED_PREFIX: &str = crate::access::Namespace::Decrypted.prefix();

/// The time limit for searching a repository for an origin. It is below the 30 seconds that containerd waits for a
/// response.
const SEARCH_MAX: Duration = Duration::from_secs(20);

/// The number of manifests that are read from the ledger at once.
const SEARCH_PAGE: usize = 200;

/// What a client requests by a digest.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted {
    Manifest,
    Blob,
    /// The size of a blob, which needs no verification.
    Size,
}

/// The encrypted content behind a decrypted digest.
struct Found {
    /// The encrypted manifest.
    origin: Digest,
    /// The encrypted layer. `None` for a manifest, and for a blob that is not encrypted, such as the configuration.
    layer: Option<Arc<Layer>>,
}

/// The encrypted manifests that were tried for a digest so far, and why they did not serve it.
#[derive(Default)]
struct Rejected {
    tried: HashSet<Digest>,
    /// The first refusal by the trust policy.
    refusal: Option<PolicyViolation>,
    /// The first error, such as a layer that fails its verification.
    failure: Option<Error>,
}

/// The decrypted form of a repository. Reads go through the gate of the encrypted repository. The calling code must
/// check that the user may see the plaintext.
pub struct Decrypted<'a> {
    gate: Gate<'a>,
    registry: &'a Registry,
    /// The request's context, with the name of the encrypted repository.
    context: RequestContext,
    keys: Arc<DecryptionKeys>,
}

impl Registry {
    /// The repository that is served decrypted under `name`, if any.
    pub fn encrypted_repository(&self, name: &RepositoryName) -> Option<RepositoryName> {
        self.decryption_rule(name).map(|(repository, _)| repository)
    }

    fn decryption_rule(&self, name: &RepositoryName) -> Option<(RepositoryName, &DecryptionRule)> {
        let encrypted = name.as_str().strip_prefix(DECRYPTED_PREFIX)?;
        let rule = self.layer_sources.decryption.iter().find(|rule| rule.repositories.matches(encrypted))?;
        Some((RepositoryName::parse(encrypted).ok()?, rule))
    }
}

impl<'a> Gate<'a> {
    /// Like [`Registry::encrypted_repository`], but always `None` for requests from other nodes, which get nothing
    /// decrypted.
    #[must_use]
    pub fn encrypted_repository(self, name: &RepositoryName) -> Option<RepositoryName> {
        if self.is_for_member() { None } else { self.registry.encrypted_repository(name) }
    }

    /// The decrypted repository that a request names, if any.
    #[must_use]
    pub fn decrypted(self, context: &RequestContext) -> Option<Decrypted<'a>> {
        if self.is_for_member() {
            return None;
        }
        let (repository, rule) = self.registry.decryption_rule(&context.repository)?;
        let context = RequestContext { repository, namespace: None, ..context.clone() };
        Some(Decrypted { gate: self, registry: self.registry, context, keys: rule.keys.clone() })
    }
}

impl Decrypted<'_> {
    /// The request's context, with the name of the encrypted repository.
    pub fn context(&self) -> &RequestContext {
        &self.context
    }

    /// A decrypted manifest, by tag or by its own digest. Counts as a pull of the encrypted one.
    ///
    /// Fails with [`Error::Denied`], which names the cause, if the manifest cannot be decrypted.
    pub fn manifest<'a>(
        &'a self,
        reference: &'a Reference,
        client: ClientInfo,
    ) -> BoxFuture<'a, Result<Lookup<(Manifest, Delivery)>, Error>> {
        Box::pin(async move {
            let encrypted = self.encrypted_reference(reference).await?;
            // The decrypted view has no fallback to an earlier image.
            match self.gate.pull(&self.context, &encrypted, TagUse::Write, client).await? {
                Lookup::Found { content: (encrypted, delivery), doubt } => {
                    Ok(Lookup::Found { content: (self.decrypt(encrypted, 0).await?, delivery), doubt })
                }
                not_found => Ok(not_found),
            }
        })
    }

    /// Translates a tag or digest of the decrypted repository into the corresponding one of the encrypted repository.
    pub(crate) async fn encrypted_reference(&self, reference: &Reference) -> Result<Reference, Error> {
        let Reference::Digest(digest) = reference else { return Ok(reference.clone()) };
        let found = self.find(digest, Wanted::Manifest).await?.ok_or(Error::ManifestUnknown)?;
        Ok(Reference::Digest(found.origin))
    }

    /// The size of a blob of a decrypted image.
    pub fn blob_size<'a>(&'a self, digest: &'a Digest) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(async move {
            let layer = self.find(digest, Wanted::Size).await?.ok_or(Error::BlobUnknown)?.layer;
            let stored = layer.as_ref().map_or(digest, |layer| layer.encrypted_digest());
            self.registry.views.reader.blob_size(&self.context, stored).await
        })
    }

    /// A blob of a decrypted image. A layer is verified as a whole before its first byte is returned.
    pub fn blob<'a>(
        &'a self,
        digest: &'a Digest,
        client: ClientInfo,
    ) -> BoxFuture<'a, Result<(BlobContent, Delivery), Error>> {
        Box::pin(async move {
            let Some(layer) = self.find(digest, Wanted::Blob).await?.ok_or(Error::BlobUnknown)?.layer else {
                return self.gate.blob(&self.context, digest, client).await;
            };
            let (content, delivery) = self.gate.blob(&self.context, layer.encrypted_digest(), client).await?;
            Ok((layer.decrypt(content), delivery))
        })
    }

    /// Looks for a digest in the decrypted form of one manifest. The inner error is a refusal by the trust policy.
    async fn find_in(
        &self,
        origin: Digest,
        digest: &Digest,
        wanted: Wanted,
    ) -> Result<Option<Result<Found, PolicyViolation>>, Error> {
        let encrypted = self.encrypted(&origin).await?;
        if wanted == Wanted::Manifest {
            if self.decrypt(encrypted, 0).await?.digest != *digest {
                return Ok(None);
            }
            if let Some(refusal) = self.registry.policy.manifest_refusal(&self.context, &origin).await? {
                return Ok(Some(Err(refusal)));
            }
            return Ok(Some(Ok(Found { origin, layer: None })));
        }
        let Some(layer) = self.image(&encrypted).await?.blobs.get(digest).cloned() else { return Ok(None) };
        if wanted == Wanted::Blob {
            let stored = layer.as_ref().map_or(digest, |layer| layer.encrypted_digest());
            if let Some(refusal) = self.gate.blob_refusal(&self.context, stored).await? {
                return Ok(Some(Err(refusal)));
            }
            if let Some(layer) = &layer {
                self.verify(layer).await?;
            }
        }
        Ok(Some(Ok(Found { origin, layer })))
    }

    /// Tries the encrypted manifests that are cached as origins of a digest. There can be several, because images share
    /// layers, and the trust policy may allow only one of those images.
    async fn try_origins(&self, digest: &Digest, wanted: Wanted, rejected: &mut Rejected) -> Option<Found> {
        for origin in self.cache().origins(&self.context.repository, digest) {
            if !rejected.tried.insert(origin.clone()) {
                continue;
            }
            match self.find_in(origin, digest, wanted).await {
                Ok(Some(Ok(found))) => {
                    self.cache().note_origin(&self.context.repository, digest, &found.origin);
                    return Some(found);
                }
                Ok(Some(Err(refusal))) => {
                    rejected.refusal.get_or_insert(refusal);
                }
                Ok(None) | Err(Error::ManifestUnknown) => {}
                Err(error) => {
                    rejected.failure.get_or_insert(error);
                }
            }
        }
        None
    }

    /// Looks for a digest in its cached origins, and then in all other manifests of the repository.
    async fn find(&self, digest: &Digest, wanted: Wanted) -> Result<Option<Found>, Error> {
        let mut rejected = Rejected::default();
        if let Some(found) = self.try_origins(digest, wanted, &mut rejected).await {
            return Ok(Some(found));
        }
        // Return the failure without a search: the client must learn that the image it is pulling is damaged.
        if let Some(error) = rejected.failure.take() {
            return Err(error);
        }
        let searched = self.search(digest, wanted, &mut rejected).await;
        if let Ok(Some(found)) = searched {
            return Ok(Some(found));
        }
        // Report the failure of an origin first, then that of the search, then a refusal.
        if let Some(error) = rejected.failure {
            return Err(error);
        }
        searched?;
        match rejected.refusal {
            Some(refusal) => Err(self.registry.policy.refuse(&refusal)),
            None => Ok(None),
        }
    }

    /// Decrypts the manifests of the repository until one serves `digest`.
    ///
    /// A search is needed when no origin of the digest is cached. That happens after a restart, behind a load balancer,
    /// or when a client has pinned a digest.
    async fn search(
        &self,
        digest: &Digest,
        wanted: Wanted,
        rejected: &mut Rejected,
    ) -> Result<Option<Found>, Error> {
        let repository = &self.context.repository;
        let clock = &self.registry.local.runtime.clock;
        let began = clock.monotonic();
        let mut failure = None;
        let mut last_tag = None::<String>;
        let mut last_manifest = None;
        loop {
            // List the targets of tags as well as the stored manifests, because a tag that another node has set can
            // point to a manifest that is not here yet.
            let page: Vec<Digest> = {
                let view = self.registry.views.stored.view()?;
                let tags = view.tags(repository, last_tag.as_deref(), SEARCH_PAGE)?;
                let manifests = view.manifests(repository, last_manifest.as_ref(), SEARCH_PAGE)?;
                last_tag = tags.last().map(|(tag, _)| tag.to_string()).or(last_tag);
                last_manifest = manifests.last().cloned().or(last_manifest);
                tags.into_iter().map(|(_, digest)| digest).chain(manifests).collect()
            };
            if page.is_empty() {
                return failure.map_or(Ok(None), Err);
            }
            for candidate in page {
                if clock.monotonic().saturating_sub(began) > SEARCH_MAX {
                    let why =
                        format!("{repository} has too many images to find {digest} in time: pull by tag");
                    return Err(Error::Unavailable(why));
                }
                // Decrypting caches the candidate as an origin of its digests, where `try_origins` finds it below.
                let decrypted = match self.encrypted(&candidate).await {
                    Ok(encrypted) => self.decrypt(encrypted, 0).await,
                    Err(error) => Err(error),
                };
                if let Err(error @ Error::Unavailable(_)) = decrypted {
                    failure = Some(error);
                }
                if let Some(found) = self.try_origins(digest, wanted, rejected).await {
                    return Ok(Some(found));
                }
            }
        }
    }

    /// A manifest of the encrypted repository.
    async fn encrypted(&self, digest: &Digest) -> Result<Manifest, Error> {
        self.registry.views.reader.find_manifest(&self.context, &Reference::Digest(digest.clone())).await
    }

    fn cache(&self) -> &DecryptionCache {
        &self.registry.shared.decryption
    }
}

impl Decrypted<'_> {
    /// Decrypts a manifest that is nested in `depth` indexes, and caches it as the origin of the decrypted digests.
    pub(super) async fn decrypt(&self, encrypted: Manifest, depth: usize) -> Result<Manifest, Error> {
        let note =
            |digest: &Digest| self.cache().note_origin(&self.context.repository, digest, &encrypted.digest);
        let manifest = if media_type::is_index(&encrypted.media_type) {
            Box::pin(self.index(&encrypted, depth)).await?
        } else {
            let image = self.image(&encrypted).await?;
            image.blobs.keys().for_each(note);
            image.manifest.clone()
        };
        note(&manifest.digest);
        Ok(manifest)
    }

    /// Decrypts an index. An entry that is missing or cannot be decrypted stays as it is, so that other platforms work.
    async fn index(&self, encrypted: &Manifest, depth: usize) -> Result<Manifest, Error> {
        if depth == INDEX_LEVELS_MAX {
            return Err(Error::Denied(format!(
                "more than {INDEX_LEVELS_MAX} levels of indexes are not decrypted"
            )));
        }
        let index = encryption::ManifestEditor::parse(&encrypted.bytes, &encrypted.media_type)?;
        let mut entries = Vec::new();
        for entry in &index.children {
            let decrypted = match self.encrypted(&entry.digest).await {
                Ok(manifest) => self.decrypt(manifest, depth + 1).await,
                Err(error) => Err(error),
            };
            entries.push(Some(match decrypted {
                Ok(Manifest { digest, bytes, .. }) => {
                    Descriptor { digest, size: bytes.len() as u64, ..entry.clone() }
                }
                Err(Error::Denied(_) | Error::ManifestUnknown) => {
                    // Record the entry as its own origin, so that a client that requests it gets the cause as an error.
                    self.cache().note_origin(&self.context.repository, &entry.digest, &entry.digest);
                    entry.clone()
                }
                Err(error) => return Err(error),
            }));
        }
        rewrite(encrypted, &index, &entries)
    }

    pub(super) async fn image(&self, encrypted: &Manifest) -> Result<Arc<Image>, Error> {
        let id = (self.context.repository.clone(), encrypted.digest.clone());
        if let Some(known) = self.cache().images.get(&id) {
            return Ok(known);
        }
        let image = Arc::new(self.decrypt_image(encrypted).await?);
        // Estimate the memory use as three times the manifest's size, because the wrapped layer keys are kept both as
        // text and as bytes.
        self.cache().images.insert_with_cost(id, image.clone(), 3 * encrypted.bytes.len() as u64);
        Ok(image)
    }

    async fn decrypt_image(&self, encrypted: &Manifest) -> Result<Image, Error> {
        let image = encryption::ManifestEditor::parse(&encrypted.bytes, &encrypted.media_type)?;
        let Some(config) = &image.config else {
            return Ok(Image { manifest: encrypted.clone(), blobs: BTreeMap::new() });
        };
        let mut layer_diff_ids = Vec::new();
        if image.children.iter().any(|layer| is_encrypted(&layer.media_type)) {
            let bytes =
                self.registry.fetcher.read_blob(&self.context, &config.digest, CONFIG_BYTES_MAX).await?;
            layer_diff_ids = diff_ids(&bytes.unwrap_or_default());
        }
        let mut blobs = BTreeMap::from([(config.digest.clone(), None)]);
        let mut layers = Vec::new();
        for descriptor in &image.children {
            let Some(encrypted) = EncryptedLayer::parse(descriptor)? else {
                blobs.insert(descriptor.digest.clone(), None);
                layers.push(Some(descriptor.clone()));
                continue;
            };
            let keys = self.keys.clone();
            let unwrap = move || keys.unwrap(&encrypted).map(|key| (encrypted, key));
            let (encrypted, key) = self.registry.local.runtime.blocking("unwrap a key", unwrap).await??;
            let layer =
                Arc::new(Layer { expected: encrypted.plain_digest(&key, &layer_diff_ids), encrypted, key });
            let digest = match &layer.expected {
                Some(digest) => digest.clone(),
                None => self.verify(&layer).await?,
            };
            layers.push(Some(layer.encrypted.decrypted(digest.clone())));
            blobs.insert(digest, Some(layer));
        }
        Ok(Image { manifest: rewrite(encrypted, &image, &layers)?, blobs })
    }
}

impl Decrypted<'_> {
    /// Checks the HMAC and the digest of a layer, and returns that digest.
    ///
    /// Clients get no byte before this check: the cipher alone would decrypt tampered bytes too, and a response that
    /// has begun cannot name the cause of a refusal.
    pub(super) async fn verify(&self, layer: &Arc<Layer>) -> Result<Digest, Error> {
        let id = (
            layer.encrypted_digest().clone(),
            layer.encrypted.hmac(),
            layer.key.clone(),
            layer.expected.clone(),
        );
        if let Some(known) = self.cache().verified.get(&id) {
            return known;
        }
        let content = self.registry.fetcher.open_blob(&self.context, layer.encrypted_digest()).await?;
        let runtime = self.registry.local.runtime.clone();
        let cache = self.registry.shared.decryption.clone();
        let layer = layer.clone();
        let verifying = self.cache().verifying.join(id.clone(), || {
            Box::pin(async move {
                let verdict = layer.read_all(&runtime, &content).await?;
                cache.verified.insert(id, verdict.clone());
                verdict
            })
        });
        // The verification continues if the client gives up, so that a retry finds the result.
        self.registry.local.runtime.spawn("verify an encrypted layer", verifying.clone().map(drop));
        verifying.await
    }
}
