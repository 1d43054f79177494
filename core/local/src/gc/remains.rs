//! Finds out what this node still has of purged images, and why.

use std::collections::BTreeSet;

use dockless_meta::{Keeper, View};
use dockless_oci::{Digest, RepositoryName};
use serde::{Deserialize, Serialize};

use super::PAGE;
use crate::error::Error;
use crate::storage::LocalStorage;

/// What keeps a manifest or blob on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Holder {
    /// A tagged image of the repository.
    Tag,
    /// This image of the repository, which has no tag.
    Image(Digest),
    /// Another repository, or its bin.
    OtherRepository,
    /// Something else, such as the bin of the repository, or a file that could not be deleted.
    Unknown,
}

/// Those of `digests` that the repository, its bin or the blob store still has.
pub async fn remains(
    local: &LocalStorage,
    repository: &RepositoryName,
    digests: &BTreeSet<Digest>,
) -> Result<Vec<(Digest, Holder)>, Error> {
    let mut found = Vec::new();
    for digest in digests {
        let holder = holder(&local.view()?, repository, digest)?;
        match holder {
            Some(holder) => found.push((digest.clone(), holder)),
            None if local.has_file(digest).await? => found.push((digest.clone(), Holder::Unknown)),
            None => {}
        }
    }
    Ok(found)
}

fn holder(view: &View, repository: &RepositoryName, digest: &Digest) -> Result<Option<Holder>, Error> {
    let is_manifest = view.manifest_head(repository, digest)?.is_some();
    if is_manifest || view.blob(repository, digest)?.is_some() {
        let manifests =
            if is_manifest { vec![digest.clone()] } else { view.referencing(repository, digest, PAGE)? };
        let mut holder = Holder::Unknown;
        for manifest in manifests {
            holder = match view.keeper(repository, &manifest)? {
                Some(Keeper::Tag { .. }) => return Ok(Some(Holder::Tag)),
                Some(Keeper::Untagged(image)) => Holder::Image(image),
                None => Holder::Image(manifest),
            };
        }
        return Ok(Some(holder));
    }
    let bin = view.bin();
    if bin.manifest(repository, digest)?.is_some() || bin.blob(repository, digest)?.is_some() {
        return Ok(Some(Holder::Unknown));
    }
    let is_elsewhere = !view.blob_holders(digest, None, 1)?.is_empty() || bin.keeps_file(digest)?;
    Ok(is_elsewhere.then_some(Holder::OtherRepository))
}
