//! Remembers what purges have removed, so that no restore of a repository brings it back from a backup, and agents and
//! guests delete their copies. The rows have only digests, all members share them, and they stay, because a backup or a
//! cache may be of any age.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use dockless_local::Error;
use dockless_meta::{AccountChange, RowKind, View};
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::entropy::hex_id;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::Bin;

/// The number of digests in one row: about 40 KB.
const DIGESTS_PER_ROW: usize = 500;

/// The number of rows in one page.
const ROWS_PER_PAGE: usize = 20;

/// The number of images in the row of a rename.
const MOVED_IMAGES_MAX: usize = 16;

#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct Row {
    digests: Vec<Digest>,
    /// In a swarm, the stamp of the purge's tombstones; otherwise 0.
    tombstone_ms: u64,
}

/// The content of all rows.
#[derive(Default)]
pub(super) struct PurgeList {
    /// A hash of the keys of the rows, which are random; empty if there are none.
    pub(super) version: String,
    /// These keys.
    pub(super) rows: BTreeSet<String>,
    /// The repositories from which each manifest and blob was purged, each with the stamp of the tombstones.
    pub(super) repositories: HashMap<Digest, Vec<(RepositoryName, u64)>>,
}

impl PurgeList {
    /// Returns `earlier` if no row was added since. This call blocks the thread.
    pub(super) fn read(view: &View, earlier: Option<Arc<Self>>) -> Result<Arc<Self>, Error> {
        let prefix = RowKind::PURGED_PREFIX;
        let rows = view.rows_below(prefix)?;
        if rows.is_empty() {
            return Ok(Arc::default());
        }
        let keys = String::from_iter(rows.keys().map(String::as_str));
        let version = Digest::sha256(keys.as_bytes()).hex().to_owned();
        if let Some(earlier) = earlier.filter(|earlier| earlier.version == version) {
            return Ok(earlier);
        }
        let mut repositories = HashMap::<_, Vec<_>>::new();
        for (key, text) in &rows {
            let name = key[prefix.len()..].split(' ').next().unwrap_or_default();
            let Ok(repository) = RepositoryName::parse(name) else { continue };
            let Row { digests, tombstone_ms } = decode(text)?;
            for digest in digests {
                repositories.entry(digest).or_default().push((repository.clone(), tombstone_ms));
            }
        }
        Ok(Arc::new(Self { version, rows: rows.into_keys().collect(), repositories }))
    }
}

fn prefix(repository: &RepositoryName) -> String {
    format!("{}{repository} ", RowKind::PURGED_PREFIX)
}

fn decode(text: &str) -> Result<Row, Error> {
    serde_json::from_str(text)
        .map_err(|error| Error::Internal(format!("a list of purged content is invalid: {error}")))
}

/// What the keys of the rows begin with that name the repositories to which one was renamed.
fn renames_prefix(repository: &RepositoryName) -> String {
    format!("{}renamed/{repository} ", RowKind::Job.prefix())
}

/// A repository, and all names that its images have got by renames.
fn with_later_names(view: &View, repository: &RepositoryName) -> Result<BTreeSet<RepositoryName>, Error> {
    let mut names = BTreeSet::from([repository.clone()]);
    let mut waiting = vec![repository.clone()];
    while let Some(name) = waiting.pop() {
        let prefix = renames_prefix(&name);
        for key in view.rows_below(&prefix)?.keys() {
            if let Ok(later) = RepositoryName::parse(&key[prefix.len()..])
                && names.insert(later.clone())
            {
                waiting.push(later);
            }
        }
    }
    Ok(names)
}

impl Bin {
    /// Records a rename, because earlier backups have the images under a name that later purges do not use. The row
    /// has some of the `images`, by which a repeated request recognises the repository.
    pub(crate) async fn remember_rename(
        &self,
        from: &RepositoryName,
        to: &RepositoryName,
        images: &[Digest],
    ) -> Result<(), Error> {
        let key = format!("{}{to}", renames_prefix(from));
        let before = self.local.view()?.row(&key)?;
        let digests = images.iter().take(MOVED_IMAGES_MAX).cloned().collect();
        let after = Some(json!(Row { digests, tombstone_ms: 0 }).to_string());
        if before != after {
            self.local.change_rows(vec![AccountChange { key, before, after }]).await?;
        }
        Ok(())
    }

    /// Some images of the latest rename between two names; empty if there was none.
    pub(crate) fn moved_images(
        &self,
        from: &RepositoryName,
        to: &RepositoryName,
    ) -> Result<Vec<Digest>, Error> {
        let row = self.local.view()?.row(&format!("{}{to}", renames_prefix(from)))?;
        Ok(row.as_deref().map(decode).transpose()?.map(|row| row.digests).unwrap_or_default())
    }

    /// Records the manifests and blobs that a purge has removed.
    pub(super) async fn remember_purged(
        &self,
        repository: &RepositoryName,
        mut digests: BTreeSet<Digest>,
        tombstone_ms: u64,
    ) -> Result<(), Error> {
        let view = self.local.view()?;
        for text in view.rows_below(&prefix(repository))?.values() {
            let row = decode(text)?;
            if row.tombstone_ms >= tombstone_ms {
                for known in &row.digests {
                    digests.remove(known);
                }
            }
        }
        drop(view);
        for digests in Vec::from_iter(digests).chunks(DIGESTS_PER_ROW) {
            let key = prefix(repository) + &hex_id(&*self.local.runtime.entropy, 8);
            let after = Some(json!(Row { digests: digests.to_vec(), tombstone_ms }).to_string());
            self.local.change_rows(vec![AccountChange { key, before: None, after }]).await?;
        }
        Ok(())
    }

    /// The keys of the rows that list what was purged from a repository.
    pub(super) fn rows_of_purges(&self, repository: &RepositoryName) -> Result<Vec<String>, Error> {
        Ok(self.local.view()?.rows_below(&prefix(repository))?.into_keys().collect())
    }

    /// A page of the purged manifests and blobs that a restore of the repository must leave out, and the `after` of the
    /// next page. What was purged after a rename counts too, and what was pushed again does not.
    pub fn purged_content(
        &self,
        repository: &RepositoryName,
        after: Option<&str>,
    ) -> Result<(Vec<Digest>, Option<String>), Error> {
        let view = self.local.view()?;
        let all = RowKind::PURGED_PREFIX;
        let after = after.map(|after| format!("{all}{after}"));
        let mut rows = Vec::new();
        for name in with_later_names(&view, repository)? {
            let prefix = prefix(&name);
            match &after {
                Some(after) if after.starts_with(&prefix) => {
                    rows.extend(view.accounts(&prefix, Some(after), ROWS_PER_PAGE)?);
                }
                Some(after) if *after > prefix => {}
                _ => rows.extend(view.accounts(&prefix, None, ROWS_PER_PAGE)?),
            }
        }
        rows.sort();
        rows.truncate(ROWS_PER_PAGE);
        let mut purged = Vec::new();
        for (_, text) in &rows {
            for digest in decode(text)?.digests {
                if view.manifest_head(repository, &digest)?.is_none()
                    && view.blob(repository, &digest)?.is_none()
                {
                    purged.push(digest);
                }
            }
        }
        let next = rows.get(ROWS_PER_PAGE - 1).map(|(key, _)| key[all.len()..].to_owned());
        Ok((purged, next))
    }
}
