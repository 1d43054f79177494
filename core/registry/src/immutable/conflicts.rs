//! Records and lists conflicts: attempts by other members to move or delete an immutable tag.
//!
//! Members are the nodes of a swarm, which exchange their changes of tags. A member that lacks the immutability rule
//! can delete such a tag, or push another image to it. The tag is then *restored* to its first image. Each conflict is
//! a row in the ledger (the node's metadata store).

use dockless_local::Error;
use dockless_meta::View;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use serde::{Deserialize, Serialize};

use super::{decode, read_row, write_row};
use crate::registry::Registry;
use crate::replica::Replicas;

/// The key of a conflict's row is this prefix, followed by `REPOSITORY:TAG`.
const PREFIX: &str = dockless_meta::RowKind::TagConflict.prefix();

/// The number of rejected images that are remembered for a tag.
const REJECTED_MAX: usize = 10;

/// The number of rows that are read at once.
const PAGE: usize = 1_000;

/// How long a conflict is reported. This matches the default time for which a rejected image is kept.
const REPORTED_FOR_MS: u64 = 30 * 24 * 3_600_000;

/// How long a restored tag is included in every list of changes that this node sends. A day is enough, because members
/// also compare all their tags and manifests four times a day.
const RESENT_FOR_MS: u64 = 24 * 3_600_000;

/// An immutable tag that was pushed twice, or that a member without the rule has deleted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TagConflict {
    pub repository: RepositoryName,
    pub tag: Tag,
    /// The image that keeps the tag.
    pub kept: Digest,
    /// When that image was pushed to the tag, in milliseconds since 1970.
    pub pushed_ms: u64,
    /// The other images that were pushed to the tag, oldest first. Empty if the conflict was a deletion.
    pub rejected: Vec<Digest>,
    /// When this node last learnt of a conflicting change, in milliseconds since 1970.
    pub noted_ms: u64,
}

impl TagConflict {
    pub(super) fn find(view: &View, repository: &RepositoryName, tag: &Tag) -> Result<Option<Self>, Error> {
        Ok(read_row(view, &format!("{PREFIX}{repository}:{tag}"))?.and_then(|text| decode(&text)))
    }

    /// Records `image`, if any, as the latest rejected image. Drops duplicates, the kept image and the oldest entries
    /// beyond the limit.
    pub(super) fn reject(&mut self, image: Option<Digest>) {
        self.rejected.retain(|known| Some(known) != image.as_ref());
        self.rejected.extend(image);
        self.rejected.retain(|known| *known != self.kept);
        self.rejected.drain(..self.rejected.len().saturating_sub(REJECTED_MAX));
    }

    pub(super) async fn store(&self, registry: &Registry) -> Result<(), Error> {
        let Self { repository, tag, kept, .. } = self;
        let known = Self::find(&registry.local.view()?, repository, tag)?;
        write_row(registry, format!("{PREFIX}{repository}:{tag}"), self).await?;
        let is_unchanged = known.is_some_and(|known| known.kept == *kept && known.rejected == self.rejected);
        if is_unchanged {
            return Ok(());
        }
        match self.rejected.last() {
            Some(rejected) => {
                tracing::warn!(%repository, %tag, %kept, %rejected, "two images were pushed to an immutable tag; the earlier one keeps it, and the other can be pulled by its digest");
            }
            None => {
                tracing::warn!(%repository, %tag, %kept, "a member without the rule deleted an immutable tag or its image; it was restored");
            }
        }
        Ok(())
    }
}

/// The conflicts whose keys begin with `prefix`, and that were noted after the time `after_ms`.
fn conflicts(view: &View, prefix: &str, after_ms: u64) -> Result<Vec<TagConflict>, Error> {
    let mut found = Vec::new();
    let mut after = None;
    loop {
        let mut page = view.accounts(prefix, after.as_deref(), PAGE)?;
        let read = page.iter().filter_map(|(_, text)| decode::<TagConflict>(text));
        found.extend(read.filter(|conflict| conflict.noted_ms > after_ms));
        if page.len() < PAGE {
            return Ok(found);
        }
        after = page.pop().map(|(key, _)| key);
    }
}

impl Replicas {
    /// The recent conflicts of immutable tags, the latest first. Deleting the rejected images ends a conflict.
    pub fn tag_conflicts(&self) -> Result<Vec<TagConflict>, Error> {
        let view = self.local.view()?;
        let mut open = Vec::new();
        let after_ms = self.local.runtime.clock.unix_ms().saturating_sub(REPORTED_FOR_MS);
        for mut conflict in conflicts(&view, PREFIX, after_ms)? {
            let was_deletion = conflict.rejected.is_empty();
            let repository = &conflict.repository;
            conflict.rejected.retain(|image| {
                let change = view.change(repository, &Reference::Digest(image.clone()));
                let is_deleted = matches!(change, Ok(Some(change)) if change.target.is_none());
                !is_deleted
            });
            let is_current = view.tag(repository, &conflict.tag)?.as_ref() == Some(&conflict.kept);
            if is_current && (was_deletion || !conflict.rejected.is_empty()) {
                open.push(conflict);
            }
        }
        open.sort_by_key(|conflict| std::cmp::Reverse(conflict.noted_ms));
        Ok(open)
    }

    /// The tags of a repository that were restored recently. The ledger's event log may not list these tags, because a
    /// restored tag can keep its image.
    pub fn restored_tags(&self, view: &View, repository: &RepositoryName) -> Result<Vec<Reference>, Error> {
        let after_ms = self.local.runtime.clock.unix_ms().saturating_sub(RESENT_FOR_MS);
        let restored = conflicts(view, &format!("{PREFIX}{repository}:"), after_ms)?;
        Ok(restored.into_iter().map(|conflict| Reference::Tag(conflict.tag)).collect())
    }
}
