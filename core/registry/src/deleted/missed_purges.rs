//! A member of a swarm that is restored from a backup has images that were purged since. Their tombstones only move
//! them to its bin, so it purges them from there by itself.

use std::collections::{BTreeMap, BTreeSet};

use dockless_local::Error;
use dockless_meta::{RowKind, View};
use dockless_oci::{Digest, Reference, RepositoryName};

use super::Bin;
use super::purged_content::PurgeList;

/// Manifests by their repository and the stamp of their purge.
type Missed = BTreeMap<(RepositoryName, u64), BTreeSet<Digest>>;

impl Bin {
    /// Looks only if the bin or the list of purges has changed.
    pub(crate) async fn repeat_missed_purges(&self) -> Result<(), Error> {
        if self.local.settings.read_only || self.local.view()?.member()?.is_none() {
            return Ok(());
        }
        let list = self.purge_list().await?;
        let view = self.local.view()?;
        let state = (list.version.clone(), view.revision(&[RowKind::BinEntry])?);
        if list.rows.is_empty() || *self.purges.checked_for_missed.lock() == state {
            return Ok(());
        }
        let find = move || missed(&view, &list);
        let found = self.local.runtime.blocking("look for missed purges", find).await??;
        for ((repository, tombstone_ms), images) in found {
            self.members.local_bin.purge(&repository, Some(&images), &BTreeSet::new(), tombstone_ms).await?;
        }
        *self.purges.checked_for_missed.lock() = state;
        Ok(())
    }
}

/// The manifests in the bin whose latest change is a purge. One that was pushed again has a later stamp. Blobs have no
/// stamp for a push, so they go only with their manifests. This call blocks the thread.
fn missed(view: &View, list: &PurgeList) -> Result<Missed, Error> {
    let mut missed = Missed::new();
    for (digest, purges) in &list.repositories {
        for (repository, tombstone_ms) in purges {
            if !view.bin().has_entry(repository, digest)? || view.bin().blob(repository, digest)?.is_some() {
                continue;
            }
            let change = view.change(repository, &Reference::Digest(digest.clone()))?;
            if change.is_some_and(|change| change.target.is_none() && change.stamp.time_ms <= *tombstone_ms) {
                missed.entry((repository.clone(), *tombstone_ms)).or_default().insert(digest.clone());
            }
        }
    }
    Ok(missed)
}
