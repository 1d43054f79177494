//! Details of one manifest: type, size, references and referrers.

use std::collections::BTreeMap;

use bytes::Bytes;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::manifest::{ManifestFacts, ParsedManifest, ReferenceFact, ReferenceKind};
use dockless_oci::{Descriptor, Digest, Index, Reference, RepositoryName};
use dockless_registry::scans::ImageScans;
use dockless_registry::{Caller, Completeness, Error, Manifest, Registry, RepositoryView, RequestContext};
use dockless_rest::images::{About, Details, ReferenceRow, ReferrerRow};
use dockless_runtime::BoxFuture;
use serde_json::Value;

use crate::about::about;
use crate::image;

/// The most entries of each list. `..._total` has the full number, where it is known.
const ROWS_MAX: usize = 200;

/// A manifest to report on.
struct Shown {
    digest: Digest,
    media_type: String,
    bytes: Bytes,
    facts: ManifestFacts,
    /// The source that has it, if the node does not.
    source: Option<String>,
}

/// `GET repositories/<name>/inspect/<reference>`
pub fn details<'a>(
    call: &'a Call<'_>,
    repository: &'a RepositoryName,
    reference: &'a Reference,
) -> BoxFuture<'a, Result<(Details, Completeness), ApiError>> {
    Box::pin(async move {
        let context = call.context(repository);
        let (gate, shown) = (call.gate().for_report(), read(call, &context, reference).await?);
        let (view, completeness) =
            call.registry.contents().repository_with_image(&context, &shown.digest).await?.with_gap();
        let (tags, referrers) =
            (view.tags_of(&shown.digest, ROWS_MAX)?, view.referrers(&shown.digest, ROWS_MAX)?);
        let platforms = platforms(&shown.bytes);
        let rows = shown.facts.references.iter().take(ROWS_MAX);
        let references = rows.map(|fact| reference_row(&view, fact, &platforms));
        let references = references.collect::<Result<Vec<_>, _>>()?;
        let image_size = view.image_size(&shown.digest)?;
        // Open views keep disk space from being used again, and a configuration may come from afar.
        drop(view);
        let image = image::configuration(gate, &context, &shown.bytes).await;
        let trust = call.registry.policy().trust_report(&context, &shown.digest).await?;
        let manifest: Value = serde_json::from_slice(&shown.bytes).unwrap_or_default();
        let own = call.registry.scans().image_scans(repository, &shown.digest).unwrap_or_default();
        let details = Details {
            about: Box::pin(about(gate, &context, &manifest, image.as_ref(), &references)).await,
            scans: Box::pin(call.registry.scans().current_scan_summary(&context, &shown.digest)).await?,
            pulls: call.registry.pull_count(repository, Some(&shown.digest)),
            audience: call.access.audience(&call.caller, repository).await,
            repository: repository.clone(),
            digest: shown.digest,
            source: shown.source,
            media_type: shown.media_type,
            artifact_type: shown.facts.artifact_type,
            size: shown.bytes.len(),
            image_size,
            subject: shown.facts.subject,
            tags,
            references,
            references_total: shown.facts.references.len(),
            referrers: referrers.into_iter().map(|referrer| referrer_row(referrer, &own)).collect(),
            trust,
            image,
            annotations: manifest.get("annotations").cloned().unwrap_or(Value::Null),
            manifest,
        };
        Ok((details, completeness))
    })
}

/// What a row of a list says about a manifest.
pub struct Summary {
    /// Its kind and labels.
    pub about: About,
    /// The platforms on which it runs.
    pub platforms: Vec<String>,
}

/// Describes a manifest for a list; `None` if neither the registry nor its sources have it.
pub fn summary<'a>(
    registry: &'a Registry,
    caller: &'a Caller,
    context: &'a RequestContext,
    digest: &'a Digest,
) -> BoxFuture<'a, Result<Option<Summary>, ApiError>> {
    Box::pin(async move {
        let gate = registry.gate(caller).for_report();
        let manifest = match gate.read_manifest(context, &Reference::Digest(digest.clone())).await {
            Err(Error::ManifestUnknown) => return Ok(None),
            found => found?.0,
        };
        let parsed = ParsedManifest::parse(&manifest.bytes, Some(&manifest.media_type));
        let (facts, mut platforms) =
            (parsed.map(|parsed| parsed.facts).unwrap_or_default(), platforms(&manifest.bytes));
        let mut references = Vec::new();
        let entries = facts.references.into_iter().filter(|fact| fact.kind == ReferenceKind::Manifest);
        for ReferenceFact { digest, kind, size, foreign } in entries.take(ROWS_MAX) {
            let held = registry.contents().has_manifest(&context.repository, &digest).await?;
            let platform = platforms.remove(&digest);
            references.push(ReferenceRow { digest, size, foreign, kind, held, platform, image_size: None });
        }
        let image = image::configuration(gate, context, &manifest.bytes).await;
        let parsed: Value = serde_json::from_slice(&manifest.bytes).unwrap_or_default();
        let about = Box::pin(about(gate, context, &parsed, image.as_ref(), &references)).await;
        let platforms = references
            .into_iter()
            .filter_map(|row| row.platform)
            .chain(image.and_then(|image| image.platform));
        Ok(Some(Summary { about, platforms: platforms.collect() }))
    })
}

/// Reads a manifest from the node or from a source.
async fn read(call: &Call<'_>, context: &RequestContext, reference: &Reference) -> Result<Shown, Error> {
    let (manifest, source) = call.gate().for_report().read_manifest(context, reference).await?;
    let parsed = ParsedManifest::parse(&manifest.bytes, Some(&manifest.media_type))
        .map_err(|error| Error::ManifestInvalid(error.to_string()))?;
    let Manifest { digest, media_type, bytes } = manifest;
    Ok(Shown {
        digest,
        media_type,
        bytes,
        facts: parsed.facts,
        source: source.map(|source| source.to_string()),
    })
}

fn referrer_row(descriptor: Descriptor, own: &ImageScans) -> ReferrerRow {
    let Descriptor { digest, size, media_type, artifact_type, .. } = descriptor;
    let result = own.results.iter().find(|(manifest, _)| *manifest == digest);
    let scan = result.map(|(_, result)| format!("{}: {}", result.name, result.outcome.as_str()));
    ReferrerRow { digest, size, media_type, artifact_type, scan }
}

/// The platform of each manifest in an index, such as `linux/arm/v7`.
fn platforms(index: &[u8]) -> BTreeMap<Digest, String> {
    let Ok(index) = serde_json::from_slice::<Index>(index) else { return BTreeMap::new() };
    let named =
        index.manifests.into_iter().filter_map(|entry| Some((entry.digest, entry.platform?.to_string())));
    named.collect()
}

fn reference_row(
    view: &RepositoryView,
    fact: &ReferenceFact,
    platforms: &BTreeMap<Digest, String>,
) -> Result<ReferenceRow, ApiError> {
    let digest = fact.digest.clone();
    let (platform, image_size) = match fact.kind {
        ReferenceKind::Blob => (None, None),
        ReferenceKind::Manifest => (platforms.get(&digest).cloned(), view.image_size(&digest)?),
    };
    let held = view.is_here(fact.kind, &digest)?;
    Ok(ReferenceRow {
        digest,
        size: fact.size,
        foreign: fact.foreign,
        kind: fact.kind,
        held,
        platform,
        image_size,
    })
}
