//! Limits how long manifests without a tag are replicated.
//!
//! Garbage collection counts a replica's lifetime from the time it was copied. If a replica were offered to other
//! members for that whole lifetime, members would return an expired image to each other for ever. So a replica is only
//! offered as long as its original, unless it is used.

use std::collections::BTreeMap;
use std::time::Duration;

use dockless_meta::View;
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_peers::wire::OfferedManifest;
use dockless_registry::Error;
use serde::{Deserialize, Serialize};

use super::Replication;

/// The maximum number of entries in `Expiries`, chosen so that they fit in a state file. Further replicas are offered
/// for their own lifetime.
const EXPIRIES_MAX: usize = 8_000;

/// A replica needs no entry if it outlives its original by less than this. That is true of replicas made right after a
/// push.
const NEGLIGIBLE: Duration = Duration::from_secs(2);

/// The expiry of the originals, by `REPOSITORY@DIGEST`.
pub(crate) type Expiries = BTreeMap<String, Expiry>;

/// When a replica was copied, and when its original expires, both in milliseconds since 1970.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Expiry {
    copied_ms: u64,
    until_ms: u64,
}

impl Replication {
    /// Describes a manifest and its remaining lifetime for an offer to another member; `None` if this node does not
    /// have it, or it has expired.
    pub(crate) fn offer_of(
        &self,
        view: &View,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<OfferedManifest>, Error> {
        let Some(head) = view.manifest_head(repository, digest)? else { return Ok(None) };
        let expires_in_ms = self.peers.registry.replicas().lifetime(view, repository, digest)?.map(|own| {
            let original = self.expiries.lock().get(&format!("{repository}@{}", own.root)).copied();
            // The expiry of the original applies unless the replica was used since it was copied.
            let until_ms = match original {
                Some(original) if own.used_ms <= original.copied_ms => original.until_ms,
                _ => own.until_ms,
            };
            until_ms.saturating_sub(self.peers.runtime.clock.unix_ms())
        });
        let offered = OfferedManifest { digest: digest.clone(), media_type: head.media_type, expires_in_ms };
        Ok((expires_in_ms != Some(0)).then_some(offered))
    }

    /// Whether an offered manifest was pushed again, so that the replica here would expire before it.
    pub(super) fn needs_renewal(
        &self,
        repository: &RepositoryName,
        offered: &OfferedManifest,
    ) -> Result<bool, Error> {
        let view = self.peers.registry.stored().view()?;
        let digest = &offered.digest;
        let Some(unused) = view.unused_since(ReferenceKind::Manifest, repository, digest)? else {
            return Ok(false);
        };
        let change = view.change(repository, &Reference::Digest(digest.clone()))?;
        if change.is_none_or(|change| change.stamp.time_ms <= unused.since_ms) {
            return Ok(false);
        }
        // Without this comparison, members with slow clocks would renew each other's replicas again and again.
        let time_left =
            |manifest: &OfferedManifest| manifest.expires_in_ms.map_or(Duration::MAX, Duration::from_millis);
        let own_time_left =
            self.offer_of(&view, repository, digest)?.as_ref().map_or(Duration::ZERO, time_left);
        Ok(own_time_left.saturating_add(NEGLIGIBLE) < time_left(offered))
    }

    /// Records the remaining lifetime of a manifest that was just copied.
    pub(super) fn inherit_expiry(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        expires_in_ms: Option<u64>,
    ) {
        let registry = &self.peers.registry;
        let Some(left_ms) = expires_in_ms else { return };
        let Ok(Some(lifetime)) = registry.retention().untagged_after(repository, digest) else { return };
        if Duration::from_millis(left_ms) + NEGLIGIBLE >= lifetime {
            return;
        }
        let now_ms = self.peers.runtime.clock.unix_ms();
        let mut expiries = self.expiries.lock();
        // Drop the entries whose replicas have expired too. Use the longer lifetime, because the rules of other
        // repositories may keep their replicas for longer.
        let configured = registry.settings().storage.gc_untagged_after.filter(|time| *time != Duration::MAX);
        let longest = lifetime.max(configured.unwrap_or_default());
        expiries.retain(|_, expiry| {
            now_ms < expiry.until_ms
                || Duration::from_millis(now_ms.saturating_sub(expiry.copied_ms)) < longest
        });
        if expiries.len() < EXPIRIES_MAX {
            let expiry = Expiry { copied_ms: now_ms, until_ms: now_ms.saturating_add(left_ms) };
            expiries.insert(format!("{repository}@{digest}"), expiry);
            self.state_changed.notify_one();
        }
    }
}
