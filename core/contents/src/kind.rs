//! Derives the kind of an artifact from its media types. A kind is a readable name, such as "Helm chart".

use dockless_local::{Error, signature_subject};
use dockless_meta::View;
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, RepositoryName, Tag, media_type};
use serde_json::Value;

/// The kind of container images.
pub const IMAGE: &str = "image";

/// The kind of the charts that `helm` pulls.
pub const HELM_CHART: &str = "Helm chart";

/// The kind of the artifacts that `flux` pulls.
pub const FLUX_ARTIFACT: &str = "Flux artifact";

/// The kind of the caches that BuildKit exports with `--cache-to type=registry`.
pub const BUILD_CACHE: &str = "build cache";

/// The kind of the models that `ollama` pulls.
pub const OLLAMA_MODEL: &str = "Ollama model";

/// The kind of the models that `docker model` pulls.
pub const DOCKER_MODEL: &str = "Docker model";

/// The kind of the models that `modctl` pulls, which are in a format of the CNCF.
pub const MODELPACK_MODEL: &str = "ModelPack model";

/// The kind of the models that `kit` pulls.
pub const KITOPS_MODEL: &str = "KitOps model";

/// How many of the newest tags `describing_tag` examines to find one that is not a build cache.
pub(crate) const CANDIDATES_MAX: usize = 8;

/// Pairs of a substring and a kind. The substring is looked for in the artifact's type, or in the media type of its
/// first layer. The first match wins.
const KINDS: [(&str, &str); 25] = [
    ("cosign.artifact.sig", "signature (cosign)"),
    ("cosign.simplesigning", "signature (cosign)"),
    ("sigstore.bundle", "signature (sigstore)"),
    ("notary.signature", "signature (notation)"),
    ("simple-signing", "signature (GPG)"),
    ("spdx", "SBOM (SPDX)"),
    ("cyclonedx", "SBOM (CycloneDX)"),
    ("syft", "SBOM (Syft)"),
    ("in-toto", "attestation (in-toto)"),
    ("dsse.envelope", "attestation (in-toto)"),
    ("cncf.helm", HELM_CHART),
    ("cncf.flux", FLUX_ARTIFACT),
    ("wasm", "WebAssembly module"),
    ("openpolicyagent", "OPA bundle"),
    ("buildkit.cacheconfig", BUILD_CACHE),
    ("ollama.image", OLLAMA_MODEL),
    ("docker.ai.", DOCKER_MODEL),
    ("cncf.model.", MODELPACK_MODEL),
    ("kitops.modelkit", KITOPS_MODEL),
    ("amazon.soci", "SOCI index"),
    ("dockless.scan.request", "request for a scan"),
    ("dockless.scan", "scan result"),
    ("dockless.volume", "volume snapshot"),
    ("dockless.object", "S3 object"),
    ("dockless.files", "signed files"),
];

/// A group of kinds. Lists can be filtered by category.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Category {
    Image,
    Chart,
    Model,
    BuildCache,
    Other,
}

impl Category {
    /// The category of a kind.
    #[must_use]
    pub fn of(kind: &str) -> Self {
        match kind {
            IMAGE => Self::Image,
            HELM_CHART => Self::Chart,
            OLLAMA_MODEL | DOCKER_MODEL | MODELPACK_MODEL | KITOPS_MODEL => Self::Model,
            BUILD_CACHE => Self::BuildCache,
            _ => Self::Other,
        }
    }

    /// The category of the manifest with this tag; `None` if this node lacks the tag or the manifest.
    pub(crate) fn of_tag(view: &View, repository: &RepositoryName, tag: &Tag) -> Result<Option<Self>, Error> {
        let read = |digest: &Digest| view.manifest_record(repository, digest);
        let category_of =
            |bytes: &[u8]| Self::of(&of_manifest(&serde_json::from_slice(bytes).unwrap_or_default()));
        let Some(digest) = view.tag(repository, tag)? else { return Ok(None) };
        let Some(manifest) = read(&digest)? else { return Ok(None) };
        let category = category_of(&manifest.bytes);
        // An index has the category of its first entry.
        let first_entry = manifest.facts.references.iter().find(|part| part.kind == ReferenceKind::Manifest);
        if category == Self::Image
            && let Some(entry) = first_entry
            && let Some(record) = read(&entry.digest)?
        {
            return Ok(Some(category_of(&record.bytes)));
        }
        Ok(Some(category))
    }
}

/// The readable name of a known artifact type.
#[must_use]
pub fn of_type(artifact_type: &str) -> Option<&'static str> {
    KINDS.iter().find(|(part, _)| artifact_type.contains(part)).map(|(_, name)| *name)
}

/// The kind of a manifest, derived from its artifact type and media types. An unknown type is returned as it is.
#[must_use]
pub fn of_manifest(manifest: &Value) -> String {
    let stated_type = manifest["artifactType"].as_str().or(manifest["config"]["mediaType"].as_str());
    let is_image = stated_type.is_some_and(|stated_type| {
        [media_type::OCI_CONFIG, media_type::DOCKER_CONFIG].contains(&stated_type)
    });
    // For an index, look at the last entry instead of the first layer. BuildKit can write a cache as an index that
    // lists the layers first and the config last.
    let entries = manifest["manifests"].as_array();
    let part = entries.and_then(|entries| entries.last()).unwrap_or(&manifest["layers"][0]);
    let kind_of_part = part["mediaType"].as_str().and_then(of_type);
    let is_plain_index = stated_type.is_none() && entries.is_some();
    let fallback = if is_image || is_plain_index { Some(IMAGE) } else { stated_type };
    stated_type.and_then(of_type).or(kind_of_part).or(fallback).unwrap_or("artifact").to_owned()
}

/// The tag that represents a repository: `latest` if it exists, or else the first suitable tag in `newest`.
///
/// A signature tag is never chosen. A build cache is chosen only if all examined tags are build caches.
pub fn describing_tag(
    view: &View,
    repository: &RepositoryName,
    newest: &[Tag],
) -> Result<Option<Tag>, Error> {
    if let Ok(latest) = Tag::parse("latest")
        && (newest.contains(&latest) || view.tag(repository, &latest)?.is_some())
    {
        return Ok(Some(latest));
    }
    let mut tags = newest.iter().filter(|tag| signature_subject(tag).is_none());
    for tag in tags.clone().take(CANDIDATES_MAX) {
        if Category::of_tag(view, repository, tag)? != Some(Category::BuildCache) {
            return Ok(Some(tag.clone()));
        }
    }
    Ok(tags.next().cloned())
}
