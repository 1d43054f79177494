//! Finds and verifies the signatures that cover a manifest: first those on this node, then those of sources.
//!
//! A *source* is another place that has content: an upstream registry, a container engine or another node. The *ledger*
//! is the node's metadata store. A *holder* is a manifest that contains signatures. The *parents* of a digest are the
//! manifests that reference it.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use dockless_contents::{Contents, Doubt, Holder, TagUse, Wanted};
use dockless_fetch::RequestContext;
use dockless_local::{Error, Manifest, Missing, Origin, signature_subject};
use dockless_meta::view::View;
use dockless_oci::manifest::{ParsedManifest, ReferenceFact, ReferenceKind};
use dockless_oci::{Digest, Reference, RepositoryName, media_type};
use dockless_trust::signatures::{self, Checked, SIGNATURE_BYTES_MAX, SIGNATURES_MAX, Trust};

use super::{Reach, VALID_FOR, Verification};
use crate::policy::TrustPolicy;
use crate::settings::{PolicyMode, PolicyRule};

/// The maximum number of index entries whose signatures are read for one decision.
const CANDIDATES_MAX: usize = 1_000;

/// The maximum number of parents that are examined for one digest. A list of that length takes about 10 MB.
const PARENTS_MAX: usize = 100_000;

/// The maximum number of manifests whose signatures are requested from sources. This is enough for an index that has
/// all platforms and their attestations.
pub(super) const ASKED_MAX: usize = 40;

/// The maximum number of manifests that are fetched in the search for a parent.
const DISCOVERED_MAX: usize = 200;

/// The maximum number of references that are cached for one manifest. An image has at most 128 layers.
const REFERENCES_MAX: usize = 256;

/// A trusted signature.
#[derive(Clone, Debug)]
pub(super) struct Proof {
    /// The manifest that it signs.
    pub image: Digest,
    /// The repository that has the signature.
    repository: RepositoryName,
    /// The manifest that contains the signature, and its tag if it has one.
    holder: Holder,
    /// When the signature must be verified again, by the monotonic clock.
    pub holds_until: Duration,
}

impl Proof {
    /// Whether the signature has not been deleted.
    pub(super) fn is_held(&self, view: &View) -> Result<bool, Error> {
        let repository = &self.repository;
        Ok(match &self.holder {
            (digest, Some(tag)) => view.tag(repository, tag)?.as_ref() == Some(digest),
            (digest, None) => view.manifest_head(repository, digest)?.is_some(),
        })
    }
}

/// The repositories that may have signatures of an image: that of `context`, then the rule's signature repository.
pub(super) fn signature_places(rule: Option<&PolicyRule>, context: &RequestContext) -> Vec<RequestContext> {
    let other = rule.and_then(|rule| rule.signature_repository.as_ref());
    let other = other.filter(|other| **other != context.repository).map(RequestContext::by_owner);
    [context.clone()].into_iter().chain(other).collect()
}

/// The refused signatures and the failure that a search has met so far.
#[derive(Default)]
struct Search {
    refused: Vec<Checked>,
    /// The first failure. It matters only if no other signature is trusted.
    failure: Option<Error>,
}

impl TrustPolicy {
    /// A trusted signature that covers `digest`, or else the signatures that were refused. If the manifest is an index,
    /// `entries` are the manifests that it lists.
    pub(super) async fn find_proof(
        &self,
        rule: &PolicyRule,
        context: &RequestContext,
        digest: &Digest,
        wanted: Wanted,
        reach: Reach,
        entries: &[Digest],
    ) -> Result<Result<Proof, Vec<Checked>>, Error> {
        let repository = &context.repository;
        let candidates = || -> Result<Vec<Digest>, Error> {
            let mut all = self.with_ancestors(repository, digest)?;
            all.extend(entries.iter().take(CANDIDATES_MAX).cloned());
            Ok(all)
        };
        let places = signature_places(Some(rule), context);
        let mut search = Search::default();

        // First, try the signatures that this node has.
        for image in candidates()? {
            if let Some(proof) = self.local_proof(rule, &places, &image, &mut search).await {
                self.watch_for_withdrawal(&proof);
                // If the image is not in the ledger (only a container engine has it), record a use of the signature.
                // Nothing else protects the signature from garbage collection.
                if self.local.view()?.manifest_head(repository, &image)?.is_none() {
                    let (holder, _) = &proof.holder;
                    self.reader.note_use(&proof.repository, &Reference::Digest(holder.clone()), holder).await;
                }
                return Ok(Ok(proof));
            }
        }
        if reach == Reach::Ledger {
            return search.failure.map_or(Ok(Err(search.refused)), Err);
        }

        // Then fetch signatures from the sources.
        if !self.fetcher.sources.is_empty() {
            let mut asked = HashSet::new();
            // Whether to search the sources for indexes that list the manifest. The search is too slow for a rule that
            // only warns. It is needless for a request by tag, because the client did not get that tag from an index.
            // For a blob, the search was already done.
            let should_discover =
                rule.mode == PolicyMode::Enforce && !matches!(wanted, Wanted::Image | Wanted::ForBlob);
            // The first round tries the known candidates. The second round adds the newly discovered parents.
            for is_last_round in [false, true] {
                if is_last_round
                    && should_discover
                    && let Err(error) = self.discover_parents(context, digest).await
                {
                    search.failure.get_or_insert(error);
                }
                for image in candidates()?.into_iter().take(ASKED_MAX) {
                    if !asked.insert(image.clone()) {
                        continue;
                    }
                    // Stop after a failure: each further request to a source that is down would wait for its timeout.
                    for place in &places {
                        if search.failure.is_none() {
                            search.failure = self.gather_signatures(&place.repository, &image).await.err();
                        }
                    }
                    if let Some(proof) = self.local_proof(rule, &places, &image, &mut search).await {
                        return Ok(Ok(proof));
                    }
                }
            }
        }

        // No signature is trusted. That is a refusal only if no source has failed to answer.
        let mut confirmation = search.failure.map_or(Ok(()), Err);
        for place in &places {
            confirmation =
                confirmation.and(self.fetcher.confirm_absent(&place.repository, Missing::Repository).await);
        }
        match confirmation {
            Ok(()) => Ok(Err(search.refused)),
            Err(error) => Err(Error::Unavailable(format!(
                "the signatures of {repository}@{digest} cannot be checked at present: {error}"
            ))),
        }
    }

    /// Copies the manifests with the signatures of an image from sources.
    pub(crate) async fn gather_signatures(
        &self,
        repository: &RepositoryName,
        image: &Digest,
    ) -> Result<(), Error> {
        let tagged = async {
            let Some(tag) = signatures::cosign_tag(image) else { return Ok(()) };
            match update_tag(&self.contents, repository, &Reference::Tag(tag)).await {
                Ok(Some(Doubt::Upstream)) => {
                    Err(Error::Unavailable("the upstream registry does not answer".to_owned()))
                }
                // Treat a denial as "no signature", because some registries deny access to tags that do not exist.
                Ok(_) | Err(Error::ManifestUnknown | Error::Denied(_)) => Ok(()),
                Err(error) => Err(error),
            }
        };
        let (tagged, referring) =
            futures_util::future::join(tagged, self.reader.gather_referrers(repository, image)).await;
        tagged.and(referring)
    }

    /// Checks in the background whether a signature on this node was withdrawn, so that the pull does not wait for
    /// other nodes or an upstream registry.
    fn watch_for_withdrawal(&self, proof: &Proof) {
        if self.fetcher.sources.is_empty() {
            return;
        }
        let name = match &proof.holder {
            (_, Some(tag)) => Reference::Tag(tag.clone()),
            (digest, None) => Reference::Digest(digest.clone()),
        };
        let contents = self.contents.clone();
        let fetcher = self.fetcher.clone();
        let repository = proof.repository.clone();
        self.local.runtime.spawn("signature refresh", async move {
            // The result is ignored here, because the refresh updates the ledger, which the next decision reads.
            if matches!(name, Reference::Tag(_)) {
                let _ = update_tag(&contents, &repository, &name).await;
            } else {
                fetcher.names.catch_up(&repository, &[name]).await;
            }
        });
    }

    /// A trusted signature of `image` among those that the ledger lists.
    async fn local_proof(
        &self,
        rule: &PolicyRule,
        places: &[RequestContext],
        image: &Digest,
        search: &mut Search,
    ) -> Option<Proof> {
        for place in places {
            let holders = match self.reader.signature_holders(&place.repository, image) {
                Ok(holders) => holders,
                Err(error) => {
                    search.failure.get_or_insert(error);
                    return None;
                }
            };
            for holder in holders {
                match self.verify_holder(Some(rule), place, image, &holder.0).await {
                    Ok((checked, holds_until)) if checked.iter().any(Checked::is_valid) => {
                        let image = image.clone();
                        let repository = place.repository.clone();
                        return Some(Proof { image, repository, holder, holds_until });
                    }
                    Ok((checked, _)) if search.refused.len() < SIGNATURES_MAX => {
                        search.refused.extend_from_slice(&checked)
                    }
                    Ok(_) => {}
                    Err(error) => {
                        search.failure.get_or_insert(error);
                    }
                }
            }
        }
        None
    }

    /// Verifies the signatures in the manifest `holder`. Reading them from a source stores them on this node.
    pub(super) async fn verify_holder(
        &self,
        rule: Option<&PolicyRule>,
        context: &RequestContext,
        image: &Digest,
        holder: &Digest,
    ) -> Result<Verification, Error> {
        let runtime = &self.local.runtime;
        let key =
            (context.repository.clone(), (image.clone(), holder.clone()), rule.map_or(0, |rule| rule.id));
        if let Some((checked, holds_until)) = self.caches.verifications.get(&key)
            && runtime.clock.monotonic() < holds_until
        {
            return Ok((checked, holds_until));
        }
        let layers = match self.read_manifest(context, holder).await {
            Err(Error::ManifestUnknown) => return Ok((Arc::new([]), Duration::ZERO)),
            found => signatures::layers(&found?.bytes),
        };
        let mut checked = Vec::new();
        let mut holds_until = runtime.clock.monotonic() + VALID_FOR;
        let now = (runtime.clock.unix_ms() / 1000).cast_signed();
        for layer in layers {
            checked.push(
                match self.fetcher.read_blob(context, &layer.descriptor.digest, SIGNATURE_BYTES_MAX).await {
                    Ok(Some(content)) => {
                        let trust = rule.map_or_else(Trust::default, |rule| rule.trust.clone());
                        let image = image.clone();
                        runtime
                            .blocking("signature check", move || trust.check(&layer, &content, &image, now))
                            .await?
                    }
                    Ok(None) => layer.unusable("it is larger than 256 KiB"),
                    Err(Error::BlobUnknown) => {
                        holds_until = Duration::ZERO;
                        layer.unusable("its blob is missing")
                    }
                    Err(error) => return Err(error),
                },
            );
        }
        let cost = checked.len().max(1) as u64;
        let verification = (checked.into(), holds_until);
        self.caches.verifications.insert_with_cost(key, verification.clone(), cost);
        Ok(verification)
    }

    /// The manifests that reference `digest`, starting with the most recently served one.
    pub(super) fn parents_of(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Vec<Digest>, Error> {
        let mut parents = Vec::from_iter(self.caches.parents.get(&(repository.clone(), digest.clone())));
        parents.extend(self.local.view()?.referencing(repository, digest, PARENTS_MAX)?);
        Ok(parents)
    }

    /// `digest`, then the manifests that reference it directly or indirectly, in depth-first order.
    fn with_ancestors(&self, repository: &RepositoryName, digest: &Digest) -> Result<Vec<Digest>, Error> {
        let mut all = Vec::new();
        let mut seen = HashSet::new();
        let mut pending = vec![digest.clone()];
        while let Some(next) = pending.pop()
            && all.len() < PARENTS_MAX
        {
            if seen.insert(next.clone()) {
                pending.extend(self.parents_of(repository, &next)?.into_iter().rev());
                all.push(next);
            }
        }
        Ok(all)
    }

    /// Caches a manifest as the parent of what it references, and returns the references. Only a manifest that is
    /// served replaces a cached parent.
    pub(super) fn note_references(
        &self,
        repository: &RepositoryName,
        manifest: &Manifest,
        is_served: bool,
    ) -> Vec<ReferenceFact> {
        let parsed = ParsedManifest::parse(&manifest.bytes, Some(&manifest.media_type));
        let references = parsed.map(|parsed| parsed.facts.references).unwrap_or_default();
        for used in references.iter().take(REFERENCES_MAX) {
            let key = (repository.clone(), used.digest.clone());
            if is_served || self.caches.parents.get(&key).is_none() {
                self.caches.parents.insert(key, manifest.digest.clone());
            }
        }
        references
    }

    /// Finds parents of `digest` among the tagged images that only container engines or other nodes have.
    ///
    /// This node may not know the parent, because the client may have got the index from another node, or from this
    /// node before a restart.
    pub(super) async fn discover_parents(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Vec<Digest>, Error> {
        let repository = &context.repository;
        // Mirrors are not searched: an upstream registry may have thousands of tags, and counts each request.
        if self.fetcher.sources.is_mirrored(repository) {
            return Ok(Vec::new());
        }
        let mut pending: Vec<_> = match self.contents.tag_page(context, None, None).await {
            Err(Error::NameUnknown) => return Ok(Vec::new()),
            tags => tags?
                .items
                .into_iter()
                .filter(|tag| signature_subject(tag).is_none())
                .map(Reference::Tag)
                .collect(),
        };
        let mut parents = Vec::new();
        let mut fetched = 0;
        let mut read = 0;
        while let Some(reference) = pending.pop()
            && fetched < DISCOVERED_MAX
            && read < 2 * CANDIDATES_MAX
        {
            read += 1;
            // Skip a plain manifest that this node stores, because the ledger already lists its references.
            let local_head = self.local.manifest_head(repository, &reference);
            if local_head.is_ok_and(|head| !media_type::is_index(&head.media_type)) {
                continue;
            }
            let manifest = match self.fetcher.find_manifest(context, &reference).await {
                Err(Error::ManifestUnknown | Error::Denied(_)) => continue,
                found => {
                    let (manifest, origin) = found?;
                    fetched += usize::from(matches!(origin, Origin::Source(_)));
                    manifest
                }
            };
            for used in self.note_references(repository, &manifest, false) {
                if used.digest == *digest {
                    parents.push(manifest.digest.clone());
                } else if used.kind == ReferenceKind::Manifest {
                    pending.push(Reference::Digest(used.digest));
                }
            }
        }
        Ok(parents)
    }
}

/// Brings a tag in the ledger up to date, where signatures are then looked for. Returns the doubt that remains.
async fn update_tag(
    contents: &Contents,
    repository: &RepositoryName,
    tag: &Reference,
) -> Result<Option<Doubt>, Error> {
    let lookup = contents.lookup(repository, tag, TagUse::Write, |_| std::future::ready(Ok(()))).await?;
    Ok(lookup.found()?.1)
}
