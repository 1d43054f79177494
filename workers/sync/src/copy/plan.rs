//! Finds all manifests of an image at the source: those of its platforms, its referrers and its signatures.

use std::collections::{BTreeSet, HashSet};

use bytes::Bytes;
use dockless_oci::manifest::{ManifestFacts, ParsedManifest, ReferenceKind};
use dockless_oci::{Digest, IMAGE_MANIFESTS_MAX, ImageWalk, Index, IndexEntry, Reference, Tag};
use dockless_registry::{Manifest, SourceError, may_be_platform};
use serde_json::Value;

use super::{Copier, Route, all};

/// The maximum size of the manifests of one image.
const BYTES_MAX: usize = 32 << 20;

/// The manifests that are read before the limits are checked again.
const READ_AT_ONCE: usize = 16;

/// A verified manifest.
pub(super) struct Part {
    pub(super) manifest: Manifest,
    pub(super) facts: ManifestFacts,
}

impl Part {
    fn new(manifest: Manifest) -> Result<Self, SourceError> {
        let digest = &manifest.digest;
        let parsed = ParsedManifest::parse(&manifest.bytes, Some(&manifest.media_type));
        let parsed =
            parsed.map_err(|error| SourceError::Damaged(format!("the manifest {digest}: {error}")))?;
        if Digest::of(digest.algorithm(), &manifest.bytes) != *digest {
            return Err(SourceError::Damaged(format!("the manifest {digest} does not match its digest")));
        }
        Ok(Self { manifest: Manifest { media_type: parsed.media_type, ..manifest }, facts: parsed.facts })
    }

    fn children(&self) -> impl Iterator<Item = &Digest> {
        self.facts.references.iter().filter(|one| one.kind == ReferenceKind::Manifest).map(|one| &one.digest)
    }

    /// Whether it references one of these manifests, or has one as its subject.
    pub(super) fn needs_any(&self, manifests: &HashSet<&Digest>) -> bool {
        self.children().chain(&self.facts.subject).any(|digest| manifests.contains(digest))
    }
}

/// The manifests of an image.
pub struct Plan {
    /// Never empty. The first is the image itself.
    pub(super) parts: Vec<Part>,
    /// The tags of cosign, with their manifests.
    pub(super) signatures: Vec<(Tag, Digest)>,
    /// The manifests that an index lists, and that the source lacks.
    pub missing: Vec<String>,
    /// Those that it lists, and that are left out because of [`Options::keeps_index`](super::Options::keeps_index).
    pub omitted: Vec<Digest>,
    /// Whether the source is a mirror whose upstream registry is down, and may have more attachments.
    pub is_of_cache: bool,
}

impl Plan {
    /// The digest that the image has at the target.
    #[must_use]
    pub fn digest(&self) -> &Digest {
        &self.parts[0].manifest.digest
    }

    /// Its manifests, that of the image itself first.
    pub fn manifests(&self) -> impl Iterator<Item = (&Manifest, &ManifestFacts)> {
        self.parts.iter().map(|part| (&part.manifest, &part.facts))
    }

    /// Changes with the image, and with each of its attachments.
    pub(crate) fn fingerprint(&self) -> String {
        let parts: BTreeSet<&str> = self.parts.iter().map(|part| part.manifest.digest.as_str()).collect();
        let text = format!("{} {parts:?}", self.digest());
        format!("{:.16}", Digest::sha256(text.as_bytes()).hex())
    }
}

impl Copier {
    /// Reads the manifests of an image; `None` if the source does not have it.
    ///
    /// # Errors
    /// If the source does not answer, or the image is damaged or too large.
    pub async fn plan(&self, route: &Route, image: &Reference) -> Result<Option<Plan>, SourceError> {
        let Some(whole) = self.read(route, image).await? else { return Ok(None) };
        let (root, omitted) = self.select_platforms(route, whole).await?;
        let mut walk = ImageWalk::new(root.manifest.digest.clone());
        walk.next();
        let mut plan = Plan {
            parts: vec![root],
            signatures: Vec::new(),
            missing: Vec::new(),
            omitted,
            is_of_cache: false,
        };
        let (mut attached, mut searched) = (HashSet::new(), 0);
        loop {
            let new = &plan.parts[searched..];
            walk.add_entries(
                new.iter()
                    .flat_map(|part| &part.facts.references)
                    .filter(|one| !plan.omitted.contains(&one.digest)),
            );
            let searching: Vec<_> =
                new.iter().map(|part| self.attachments(route, &part.manifest.digest)).collect();
            for (tag, digest) in all(searching).await?.into_iter().flatten() {
                plan.signatures.extend(tag.map(|tag| (tag, digest.clone())));
                if walk.add(&digest) {
                    attached.insert(digest);
                }
            }
            searched = plan.parts.len();
            let next: Vec<_> = walk.by_ref().take(READ_AT_ONCE).collect();
            if next.is_empty() && walk.check().is_ok() {
                return Ok(Some(Plan { is_of_cache: self.cached.get(&route.upstream()).is_some(), ..plan }));
            }
            let bytes: usize = plan.parts.iter().map(|part| part.manifest.bytes.len()).sum();
            if walk.check().is_err() || bytes > BYTES_MAX {
                let message = format!(
                    "the image has more than {IMAGE_MANIFESTS_MAX} manifests, or {BYTES_MAX} bytes of them"
                );
                return Err(SourceError::Refused(message));
            }
            let reading: Vec<_> = next
                .into_iter()
                .map(|digest| self.read_part(route, digest.clone(), attached.contains(&digest)))
                .collect();
            for read in all(reading).await?.into_iter().flatten() {
                match read {
                    Ok(part) => plan.parts.push(part),
                    Err(digest) => plan.missing.push(digest.to_string()),
                }
            }
        }
    }

    /// A manifest, or the digest of a platform that the source lacks. A missing attachment was deleted, and is `None`.
    async fn read_part(
        &self,
        route: &Route,
        digest: Digest,
        is_attached: bool,
    ) -> Result<Option<Result<Part, Digest>>, SourceError> {
        Ok(match self.read(route, &Reference::Digest(digest.clone())).await? {
            Some(part) => Some(Ok(part)),
            None if is_attached => None,
            None => Some(Err(digest)),
        })
    }

    pub(super) async fn read(&self, route: &Route, name: &Reference) -> Result<Option<Part>, SourceError> {
        let from_source = || self.source.ask(|source| source.manifest(&route.from, name));
        let (true, Reference::Digest(digest)) = (self.options.is_target_near, name) else {
            return from_source().await?.map(Part::new).transpose();
        };
        let target = &self.target.endpoint;
        if let Ok(Some(_)) = target.resolve(&route.to, name, true).await
            && let Ok(Some(manifest)) = target.manifest(&route.to, name).await
        {
            return Part::new(manifest).map(Some);
        }
        // The target never gets some, such as the lists of the referrers tag schema.
        let (known, key) = (&self.options.transfers.manifests, (route.from.clone(), digest.clone()));
        if let Some(manifest) = known.get(&key) {
            return Part::new(manifest).map(Some);
        }
        let Some(part) = from_source().await?.map(Part::new).transpose()? else { return Ok(None) };
        known.insert_with_cost(key, part.manifest.clone(), part.manifest.bytes.len() as u64);
        Ok(Some(part))
    }

    /// Of an index, the selected platform, or a new index if several but not all are selected. An index that is kept
    /// comes with the entries that are not.
    async fn select_platforms(&self, route: &Route, whole: Part) -> Result<(Part, Vec<Digest>), SourceError> {
        let wanted = &self.options.platforms;
        let index: Index = serde_json::from_slice(&whole.manifest.bytes).unwrap_or_default();
        if wanted.is_empty() || index.manifests.iter().all(|entry| entry.platform.is_none()) {
            return Ok((whole, Vec::new()));
        }
        let is = |entry: &IndexEntry, wanted: &str| {
            entry.platform.is_some() && may_be_platform(entry.platform.as_ref(), wanted)
        };
        let is_wanted = |entry: &&IndexEntry| wanted.iter().any(|wanted| is(entry, wanted));
        let absent = wanted.iter().find(|wanted| !index.manifests.iter().any(|entry| is(entry, wanted)));
        let platforms: Vec<&Digest> =
            index.manifests.iter().filter(is_wanted).map(|entry| &entry.digest).collect();
        if let Some(absent) = absent.filter(|_| self.options.needs_all_platforms || platforms.is_empty()) {
            return Err(SourceError::Refused(format!("the image has no platform {absent}")));
        }
        let is_kept = |entry: &IndexEntry| {
            let attested = entry.attested();
            platforms.iter().any(|digest| **digest == entry.digest || attested.as_ref() == Some(*digest))
        };
        let kept: Vec<bool> = index.manifests.iter().map(is_kept).collect();
        if !kept.contains(&false) || self.options.keeps_index {
            let omitted =
                index.manifests.iter().filter(|entry| !is_kept(entry) && !platforms.contains(&&entry.digest));
            return Ok((whole, omitted.map(|entry| entry.digest.clone()).collect()));
        }
        // Without an index, a machine of the absent platform would pull the other one.
        if let ([only], None) = (&platforms[..], absent) {
            let part = self.read(route, &Reference::Digest((*only).clone())).await?;
            let lacks = || SourceError::Damaged(format!("the source lacks the manifest {only}"));
            return Ok((part.ok_or_else(lacks)?, Vec::new()));
        }
        let (mut json, mut kept) =
            (serde_json::from_slice::<Value>(&whole.manifest.bytes).unwrap_or_default(), kept.into_iter());
        if let Some(entries) = json.get_mut("manifests").and_then(Value::as_array_mut) {
            entries.retain(|_| kept.next() == Some(true));
        }
        let bytes = Bytes::from(json.to_string());
        Ok((Part::new(Manifest { digest: Digest::sha256(&bytes), bytes, ..whole.manifest })?, Vec::new()))
    }
}
