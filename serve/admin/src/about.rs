//! What an artifact is: its kind, and what its annotations and labels say about it.

use std::collections::BTreeMap;

use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, media_type};
use dockless_registry::{Gate, RequestContext};
use dockless_rest::images::{About, ImageConfiguration, ReferenceRow};
use serde_json::Value;

use crate::image;

/// The longest text that is taken from a label.
const TEXT_CHARS_MAX: usize = 1_000;

/// The largest `Chart.yaml`, as JSON, that is read.
const CHART_BYTES_MAX: usize = 256 << 10;

/// The name of what engines run.
pub const IMAGE: &str = "image";

/// The name of charts, which `helm` pulls.
pub const HELM_CHART: &str = "Helm chart";

/// The name of what `flux` pulls.
pub const FLUX_ARTIFACT: &str = "Flux artifact";

/// The names of artifacts, by a part of their type or of that of their first layer.
const KINDS: [(&str, &str); 21] = [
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
    ("buildkit.cacheconfig", "build cache"),
    ("amazon.soci", "SOCI index"),
    ("dockless.scan.request", "request for a scan"),
    ("dockless.scan", "scan result"),
    ("dockless.volume", "volume snapshot"),
    ("dockless.object", "S3 object"),
    ("dockless.files", "signed files"),
];

/// The readable name of a known artifact type.
#[must_use]
pub fn kind_of(artifact_type: &str) -> Option<&'static str> {
    KINDS.iter().find(|(part, _)| artifact_type.contains(part)).map(|(_, name)| *name)
}

/// The kind of a manifest, by its types.
#[must_use]
pub fn kind(manifest: &Value) -> String {
    let own = manifest["artifactType"].as_str().or(manifest["config"]["mediaType"].as_str());
    let is_image = own.is_some_and(|own| [media_type::OCI_CONFIG, media_type::DOCKER_CONFIG].contains(&own));
    let of_layer = manifest["layers"][0]["mediaType"].as_str().and_then(kind_of);
    let other =
        if is_image || (own.is_none() && manifest["manifests"].is_array()) { Some(IMAGE) } else { own };
    own.and_then(kind_of).or(of_layer).or(other).unwrap_or("artifact").to_owned()
}

/// Describes a manifest. An index is completed from its first platform that this node has.
pub(super) async fn about(
    gate: Gate<'_>,
    context: &RequestContext,
    manifest: &Value,
    image: Option<&ImageConfiguration>,
    references: &[ReferenceRow],
) -> About {
    let (mut kind, mut labels) = (kind(manifest), BTreeMap::new());
    add_labels(&mut labels, manifest, image);
    let is_platform = |row: &&ReferenceRow| {
        row.kind == ReferenceKind::Manifest && row.held && row.platform.as_deref() != Some("unknown/unknown")
    };
    if let Some(row) = references.iter().find(is_platform)
        && let Ok((first, _)) = gate.look_up(context, &Reference::Digest(row.digest.clone())).await
    {
        let parsed = serde_json::from_slice(&first.bytes).unwrap_or_default();
        if kind == IMAGE {
            kind = self::kind(&parsed);
        }
        add_labels(&mut labels, &parsed, image::configuration(gate, context, &first.bytes).await.as_ref());
    }
    let chart = if kind == HELM_CHART {
        chart(gate, context, manifest).await.unwrap_or_default()
    } else {
        Value::Null
    };
    // The first name is that of OCI, the second that of the older Label Schema.
    let text = |name: &str, older: &str, of_chart: &Value| {
        let names = [format!("org.opencontainers.image.{name}"), format!("org.label-schema.{older}")];
        let found = names.iter().find_map(|name| labels.get(name)).map(String::as_str).or(of_chart.as_str());
        found.map(|text| text.chars().take(TEXT_CHARS_MAX).collect())
    };
    About {
        kind,
        title: text("title", "name", &chart["name"]),
        description: text("description", "description", &chart["description"]),
        version: text("version", "version", &chart["version"]),
        source: text("source", "vcs-url", &chart["sources"][0]),
        revision: text("revision", "vcs-ref", &Value::Null),
        licenses: text("licenses", "license", &chart["annotations"]["licenses"]),
        url: text("documentation", "usage", &Value::Null).or_else(|| text("url", "url", &chart["home"])),
    }
}

/// Adds what is not there yet. Annotations come first, because labels may be inherited from a base image.
fn add_labels(labels: &mut BTreeMap<String, String>, manifest: &Value, image: Option<&ImageConfiguration>) {
    let annotations = manifest["annotations"].as_object().into_iter().flatten();
    let annotations = annotations.filter_map(|(name, value)| Some((name, value.as_str()?)));
    let own = image.into_iter().flat_map(|image| &image.labels).map(|(name, value)| (name, value.as_str()));
    for (name, value) in annotations.chain(own).filter(|(_, value)| !value.trim().is_empty()) {
        labels.entry(name.clone()).or_insert_with(|| value.to_owned());
    }
}

/// The `Chart.yaml` of a Helm chart, which is its config.
async fn chart(gate: Gate<'_>, context: &RequestContext, manifest: &Value) -> Option<Value> {
    let digest = Digest::parse(manifest["config"]["digest"].as_str()?).ok()?;
    serde_json::from_slice(&gate.blob_bytes(context, &digest, CHART_BYTES_MAX).await.ok()??).ok()
}
