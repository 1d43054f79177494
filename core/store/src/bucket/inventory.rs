//! Finds out which blobs a bucket has by listing it, which takes one request for a thousand blobs.
//!
//! The blobs of a node are below a prefix in the bucket. If the members of a cluster share a prefix, each object name
//! ends in a random number, the generation. The ledger (the metadata database) records the current generation of a
//! blob.

use std::collections::HashMap;
use std::sync::Arc;

use dockless_meta::View;
use dockless_oci::digest::{Algorithm, Digest};
use futures_util::TryStreamExt as _;
use object_store::ObjectStore;
use object_store::path::Path;

use super::client::Connector;
use super::owner::marker_in;
use super::settings::is_refusal;
use super::shared::{is_foreign, parse_name};
use super::{BucketSettings, RETRIED_AT_START, RETRIED_MAX, failed, read_text};
use crate::error::StoreError;

/// An object in the bucket that holds a blob.
pub(super) struct Listed {
    /// Set in a shared prefix.
    pub(super) generation: Option<u64>,
    pub(super) size: u64,
}

/// The blobs whose digests begin with the same byte. One folder takes 15 MB of memory if the bucket has 30 million
/// blobs.
pub(super) type Folder = HashMap<Digest, Vec<Listed>>;

pub(super) async fn list_folder(
    bucket: &dyn ObjectStore,
    prefix: &Path,
    first: u8,
) -> Result<Folder, StoreError> {
    let folder = Path::from(format!("{prefix}/blobs/sha256/{first:02x}"));
    let mut listed = bucket.list(Some(&folder));
    let mut found = Folder::new();
    while let Some(object) = listed.try_next().await.map_err(failed)? {
        let plain = Digest::parse(&format!("sha256:{}", object.location.filename().unwrap_or_default()));
        let (digest, generation) = match (plain, parse_name(&object.location)) {
            (Ok(digest), _) => (digest, None),
            (_, Some((digest, generation))) => (digest, Some(generation)),
            _ => continue,
        };
        found.entry(digest).or_default().push(Listed { generation, size: object.size });
    }
    Ok(found)
}

/// A read-only listing of the blobs in the buckets of a node that is not running.
pub struct Inventory {
    prefixes: Vec<Prefix>,
    /// The first byte of the digests in `folder`.
    listed: Option<u8>,
    folder: Folder,
}

struct Prefix {
    bucket: Arc<dyn ObjectStore>,
    path: Path,
    /// The text of the object `PREFIX/owner`, which identifies the owner of the prefix. Empty if there is no such
    /// object.
    marker: String,
    is_shared: bool,
    /// Whether new blobs are kept here.
    is_current: bool,
}

impl Inventory {
    /// Connects to the buckets.
    ///
    /// # Errors
    /// [`StoreError::Io`]: a bucket cannot be read.
    pub async fn open(buckets: &[BucketSettings]) -> Result<Self, StoreError> {
        let mut prefixes = Vec::new();
        for settings in buckets {
            let connector = Connector::new(settings)?;
            let probe = connector.connect(RETRIED_AT_START)?;
            let bucket = connector.connect(RETRIED_MAX)?;
            let shared = settings.shared_prefix.iter().map(|path| (path, true));
            for (path, is_shared) in shared.chain([(&settings.prefix, false)]) {
                let path = Path::from(path.as_str());
                let marker = match read_text(&*probe, &marker_in(&path)).await {
                    // Skip the node's own prefix, because the credentials may be limited to the shared prefix. Blobs in
                    // the skipped prefix count as missing.
                    Err(error) if is_refusal(&error) && !is_shared && settings.shared_prefix.is_some() => {
                        continue;
                    }
                    marker => marker.map_err(|error| settings.explain(error))?,
                };
                let marker = marker.unwrap_or_default().trim().to_owned();
                let is_current = !settings.leaving && is_shared == settings.shared_prefix.is_some();
                prefixes.push(Prefix { bucket: bucket.clone(), path, marker, is_shared, is_current });
            }
        }
        Ok(Self { prefixes, listed: None, folder: Folder::new() })
    }

    /// Leaves out the prefixes of other nodes. `node` is the id of the data directory, and `view` shows the node's
    /// ledger. `is_member` says whether the node belongs to a cluster.
    ///
    /// # Errors
    /// [`StoreError::Unavailable`]: the prefix for new blobs belongs to another registry.
    pub fn restrict_to(&mut self, node: &str, is_member: bool, view: &View) -> Result<(), StoreError> {
        let is_of_other_node =
            |prefix: &Prefix| prefix.marker.split_whitespace().next().is_some_and(|id| id != node);
        for prefix in self.prefixes.iter().filter(|prefix| prefix.is_current) {
            let is_refused = if prefix.is_shared {
                is_foreign(view, &prefix.marker, (!is_member).then_some(node))?
            } else {
                is_of_other_node(prefix)
            };
            if is_refused {
                return Err(StoreError::Unavailable(format!(
                    "`{}/` in the bucket does not belong to this registry: correct the prefix; or, if its owner is gone \
                     for good, delete `{}`",
                    prefix.path,
                    marker_in(&prefix.path)
                )));
            }
        }
        self.prefixes.retain(|prefix| prefix.is_shared || !is_of_other_node(prefix));
        Ok(())
    }

    /// The size of a blob, if a bucket has it. In a shared prefix, only `generation` counts. Call this in the order of
    /// the digests, because only the most recently listed folder is cached.
    pub async fn size(
        &mut self,
        digest: &Digest,
        generation: Option<u64>,
    ) -> Result<Option<u64>, StoreError> {
        let first = if digest.algorithm() == Algorithm::Sha256 { digest.bytes().next() } else { None };
        let Some(first) = first else { return Ok(None) };
        if self.listed != Some(first) {
            self.listed = None;
            self.folder = Folder::new();
            for prefix in &self.prefixes {
                for (digest, mut objects) in list_folder(&*prefix.bucket, &prefix.path, first).await? {
                    objects.retain(|object| object.generation.is_some() == prefix.is_shared);
                    self.folder.entry(digest).or_default().extend(objects);
                }
            }
            self.listed = Some(first);
        }
        let mut objects = self.folder.get(digest).into_iter().flatten();
        let found = objects.find(|object| object.generation.is_none() || object.generation == generation);
        Ok(found.map(|object| object.size))
    }
}
