//! What an artifact is: its kind, and what its annotations and labels say about it.

use std::collections::BTreeMap;

use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference};
use dockless_registry::kind::{self, HELM_CHART, IMAGE};
use dockless_registry::{Gate, RequestContext};
use dockless_rest::images::{About, ImageConfiguration, ReferenceRow};
use serde_json::Value;

use crate::image;

/// The longest text that is taken from a label.
const TEXT_CHARS_MAX: usize = 1_000;

/// The largest `Chart.yaml`, as JSON, that is read.
const CHART_BYTES_MAX: usize = 256 << 10;

/// Describes a manifest. An index is completed from its first platform that this node has.
pub(super) async fn about(
    gate: Gate<'_>,
    context: &RequestContext,
    manifest: &Value,
    image: Option<&ImageConfiguration>,
    references: &[ReferenceRow],
) -> About {
    let (mut kind, mut labels) = (kind::of_manifest(manifest), BTreeMap::new());
    add_labels(&mut labels, manifest, image);
    let is_platform = |row: &&ReferenceRow| {
        row.kind == ReferenceKind::Manifest && row.held && row.platform.as_deref() != Some("unknown/unknown")
    };
    if let Some(row) = references.iter().find(is_platform)
        && let Ok((first, _)) = gate.read_manifest(context, &Reference::Digest(row.digest.clone())).await
    {
        let parsed = serde_json::from_slice(&first.bytes).unwrap_or_default();
        if kind == IMAGE {
            kind = kind::of_manifest(&parsed);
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
