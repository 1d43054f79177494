//! When unused content is due for removal.

use std::time::Duration;

use dockless_meta::{Unused, UnusedCause, View};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::media_type::BUILDKIT_CACHE_CONFIG;
use dockless_oci::{Digest, RepositoryName};
use serde_json::Value;

use super::millis;
use crate::error::Error;
use crate::fetch::Fetch;
use crate::settings::StorageSettings;

/// When unused content is removed, in milliseconds since 1970; `None` if never.
pub fn due_ms(
    view: &View,
    settings: &StorageSettings,
    fetcher: &dyn Fetch,
    unused: &Unused,
    pulled_ms: u64,
) -> Result<Option<u64>, Error> {
    let Unused { repository, digest, kind, cause, since_ms } = unused;
    let used_ms = pulled_ms.max(*since_ms);
    let grace_ms = millis(settings.gc_grace);
    if *kind == ReferenceKind::Blob || *cause == UnusedCause::Released {
        return Ok(Some(used_ms + grace_ms));
    }
    let is_pushed = *cause == UnusedCause::Pushed;
    // In a repository that is dedicated to signatures, the signed image is in another repository, and possibly on other
    // members, so nothing here marks the signature as used.
    if is_pushed && settings.signature_repositories.contains(repository) && !fetcher.is_mirrored(repository) {
        return Ok(None);
    }
    let Some(time) = untagged_for(view, settings, fetcher, repository, digest)? else { return Ok(None) };
    let due_ms = used_ms + millis(time);
    // A manifest that was pushed without a tag may be a platform whose index still follows.
    Ok(Some(if is_pushed { due_ms.max(since_ms + grace_ms) } else { due_ms }))
}

/// How long a manifest is kept without a tag; `None` means for ever.
pub fn untagged_for(
    view: &View,
    settings: &StorageSettings,
    fetcher: &dyn Fetch,
    repository: &RepositoryName,
    manifest: &Digest,
) -> Result<Option<Duration>, Error> {
    let is_build_cache = is_build_cache(view, repository, manifest)?;
    Ok(settings.untagged_after(repository, fetcher.is_mirrored(repository), is_build_cache))
}

/// BuildKit writes its cache as a manifest, or as an index that lists the layers and the config.
fn is_build_cache(view: &View, repository: &RepositoryName, manifest: &Digest) -> Result<bool, Error> {
    let Some(facts) = view.facts(repository, manifest)? else { return Ok(false) };
    if let Some(artifact_type) = &facts.artifact_type {
        return Ok(artifact_type == BUILDKIT_CACHE_CONFIG);
    }
    if facts.references.iter().any(|reference| reference.kind == ReferenceKind::Manifest) {
        return Ok(false);
    }
    let Some(record) = view.manifest_record(repository, manifest)? else { return Ok(false) };
    let index: Value = serde_json::from_slice(&record.bytes).unwrap_or_default();
    let mut entries = index["manifests"].as_array().into_iter().flatten();
    Ok(entries.any(|entry| entry["mediaType"] == BUILDKIT_CACHE_CONFIG))
}
