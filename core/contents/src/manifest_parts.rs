//! Parses the JSON fields that show what kind of content a manifest describes. The fields are read as a container
//! engine would read them.

use std::collections::BTreeMap;

use dockless_local::Manifest;
use dockless_oci::manifest::{ParsedManifest, ReferenceKind};
use dockless_oci::{Descriptor, Digest, media_type};
use serde::Deserialize;
use serde::de::IgnoredAny;

/// The layer types that mark a manifest as an attachment of an image, even without a `subject`. BuildKit's attestations
/// and cosign's older manifests use them.
pub(crate) const STATEMENTS: [&str; 3] = [
    "application/vnd.in-toto+json",
    "application/vnd.dsse.envelope.v1+json",
    "application/vnd.dev.cosign.simplesigning.v1+json",
];

/// The JSON fields that say what kind of content a manifest is.
#[derive(Default, Deserialize)]
pub struct ManifestParts {
    pub(crate) config: Option<Config>,
    layers: Option<Vec<Descriptor>>,
    manifests: Option<Vec<Descriptor>>,
    pub(crate) subject: Option<IgnoredAny>,
    #[serde(flatten)]
    others: BTreeMap<String, IgnoredAny>,
    /// Whether the manifest is invalid or ambiguous. All other fields are then empty.
    #[serde(skip)]
    pub(crate) is_unreadable: bool,
}

#[derive(Deserialize)]
pub(crate) struct Config {
    pub(crate) digest: Digest,
    #[serde(rename = "mediaType")]
    pub(crate) media_type: Option<String>,
    #[serde(flatten)]
    others: BTreeMap<String, IgnoredAny>,
}

impl ManifestParts {
    /// Reads a manifest. An ambiguous one counts as unreadable.
    pub fn of(manifest: &Manifest) -> Self {
        let parts =
            serde_json::from_slice::<Self>(&manifest.bytes).ok().filter(|parts| !parts.is_ambiguous());
        parts.unwrap_or(Self { is_unreadable: true, ..Self::default() })
    }

    /// Whether a known field is spelled with different capitalisation. Engines are written in Go, which also reads
    /// `Layers` as `layers`, so they would see content that this parser misses.
    fn is_ambiguous(&self) -> bool {
        let has_any = |fields: &BTreeMap<String, IgnoredAny>, known: &[&str]| {
            fields.keys().any(|name| known.contains(&name.to_uppercase().as_str()))
        };
        has_any(&self.others, &["CONFIG", "LAYERS", "FSLAYERS", "MANIFESTS"])
            || self.config.as_ref().is_some_and(|config| has_any(&config.others, &["DIGEST", "MEDIATYPE"]))
    }

    /// Its layers; none for an index.
    pub fn layers(&self) -> &[Descriptor] {
        self.layers.as_deref().unwrap_or_default()
    }

    /// Whether `blob` is the manifest's config.
    pub fn has_config(&self, blob: &Digest) -> bool {
        self.config.as_ref().is_some_and(|config| config.digest == *blob)
    }

    /// The manifests that an index lists.
    pub fn entries(&self) -> Vec<Digest> {
        let manifests = self.manifests.iter().flatten().filter(|entry| is_manifest(entry));
        manifests.map(|entry| entry.digest.clone()).collect()
    }

    /// Whether the manifest claims to be a build cache. Either its config has the type of a cache, or it is an index
    /// that lists only such a config and layers.
    pub fn claims_to_be_build_cache(&self) -> bool {
        let listed = self.manifests.as_deref().unwrap_or_default();
        match &self.config {
            Some(config) => {
                config.media_type.as_deref() == Some(media_type::BUILDKIT_CACHE_CONFIG) && listed.is_empty()
            }
            None => {
                listed.iter().any(|entry| entry.media_type == media_type::BUILDKIT_CACHE_CONFIG)
                    && !listed.iter().any(is_manifest)
                    && self.layers().is_empty()
            }
        }
    }

    /// The reason why the manifest does not count as encrypted; `None` if all its layers are encrypted. This includes
    /// the layers that a build cache lists in an index.
    pub fn plain_layer(&self) -> Option<String> {
        if self.is_unreadable {
            return Some("its layers cannot be read, and must be encrypted".to_owned());
        }
        let listed = self.manifests.iter().flatten().filter(|entry| !is_manifest(entry));
        let plain = self.layers().iter().chain(listed).find(|layer| key_schemes(layer).is_empty())?;
        Some(format!(
            "its layer {} is not encrypted; `dockless encrypt` makes an encrypted copy",
            plain.digest
        ))
    }
}

/// The manifests that an index lists. Unlike `ManifestParts::entries`, this uses the same parser as the node's metadata
/// database.
pub(crate) fn entries_of(index: &Manifest) -> Vec<Digest> {
    let parsed = ParsedManifest::parse(&index.bytes, Some(&index.media_type));
    let references = parsed.into_iter().flat_map(|parsed| parsed.facts.references);
    references.filter(|part| part.kind == ReferenceKind::Manifest).map(|part| part.digest).collect()
}

/// Whether a manifest claims to belong to another manifest. Use this only for statistics, because a runnable image can
/// make the same claim.
pub(crate) fn is_attached(manifest: &Manifest) -> bool {
    let parts = ManifestParts::of(manifest);
    parts.subject.is_some()
        || parts.layers().iter().any(|layer| STATEMENTS.contains(&layer.media_type.as_str()))
}

/// Whether a blob is `{}`, or has no bytes.
pub fn is_empty_config(blob: &Digest) -> bool {
    [&b"{}"[..], b""].map(Digest::sha256).contains(blob)
}

fn is_manifest(entry: &Descriptor) -> bool {
    media_type::is_manifest(&entry.media_type) || media_type::is_index(&entry.media_type)
}

/// The schemes, such as `jwe`, with which the key of an encrypted layer is wrapped. Empty for an unencrypted layer.
pub fn key_schemes(layer: &Descriptor) -> Vec<&str> {
    if !layer.media_type.ends_with("+encrypted") {
        return Vec::new();
    }
    let names = layer.annotations.iter().flatten();
    names.filter_map(|(name, _)| name.strip_prefix("org.opencontainers.image.enc.keys.")).collect()
}
