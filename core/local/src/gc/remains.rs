//! Finds out what this node still has of purged images, and why.

use std::collections::BTreeSet;

use dockless_meta::{Keeper, View};
use dockless_oci::{Digest, RepositoryName, Tag};
use serde::{Deserialize, Serialize};

use super::PAGE;
use crate::error::Error;
use crate::storage::LocalStorage;

/// The number of tagged images, and of other repositories, that are named for one manifest or blob.
pub const HOLDERS_MAX: usize = 10;

/// What keeps a manifest or blob on a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Holder {
    /// The image with this tag in the repository.
    Tag(Tag),
    /// This image of the repository, which has no tag.
    Image(Digest),
    /// Another repository has the manifest.
    Copy(Option<Elsewhere>),
    /// Another repository, or its bin, has the blob.
    OtherRepository(Option<Elsewhere>),
    /// Something else, such as the bin of the repository, or a file that could not be deleted.
    Unknown,
}

/// Another repository. A holder has none if it must not be named.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Elsewhere {
    pub repository: RepositoryName,
    /// A tagged image that has the content there; `None` if only untagged or deleted ones do.
    pub tag: Option<Tag>,
}

/// Those of `digests` that a repository, a bin or the blob store still has, once for each holder.
pub async fn remains(
    local: &LocalStorage,
    repository: &RepositoryName,
    digests: &BTreeSet<Digest>,
) -> Result<Vec<(Digest, Holder)>, Error> {
    let mut found = Vec::new();
    for digest in digests {
        let mut holders = holders(&local.view()?, repository, digest)?;
        if holders.is_empty() && local.has_bytes_of(digest).await? {
            holders.push(Holder::Unknown);
        }
        found.extend(holders.into_iter().map(|holder| (digest.clone(), holder)));
    }
    Ok(found)
}

fn holders(view: &View, repository: &RepositoryName, digest: &Digest) -> Result<Vec<Holder>, Error> {
    let mut holders = holders_in(view, repository, digest, HOLDERS_MAX)?;
    let elsewhere = |repository: RepositoryName| {
        let tag = match holders_in(view, &repository, digest, 1)?.pop() {
            Some(Holder::Tag(tag)) => Some(tag),
            _ => None,
        };
        Ok::<_, Error>(Some(Elsewhere { repository, tag }))
    };
    // One more, because the lists may have `repository`.
    for other in view.manifest_holders(digest, HOLDERS_MAX + 1)? {
        if other != *repository {
            holders.push(Holder::Copy(elsewhere(other)?));
        }
    }
    let mut others = BTreeSet::from_iter(view.blob_holders(digest, None, HOLDERS_MAX + 1)?);
    others.extend(view.bin().blob_holders(digest, HOLDERS_MAX + 1)?);
    others.remove(repository);
    for other in others {
        holders.push(Holder::OtherRepository(elsewhere(other)?));
    }
    Ok(holders)
}

/// Up to `tags_max` tags that keep the content in a repository, or else one other holder there.
fn holders_in(
    view: &View,
    repository: &RepositoryName,
    digest: &Digest,
    tags_max: usize,
) -> Result<Vec<Holder>, Error> {
    let is_manifest = view.manifest_head(repository, digest)?.is_some();
    if !is_manifest && view.blob(repository, digest)?.is_none() {
        let bin = view.bin();
        let is_in_bin =
            bin.manifest(repository, digest)?.is_some() || bin.blob(repository, digest)?.is_some();
        return Ok(if is_in_bin { vec![Holder::Unknown] } else { Vec::new() });
    }
    let manifests =
        if is_manifest { vec![digest.clone()] } else { view.referencing(repository, digest, PAGE)? };
    let mut tags = Vec::new();
    let mut other = Holder::Unknown;
    for manifest in manifests {
        match view.keeper(repository, &manifest)? {
            Some(Keeper::Tag { tag, .. }) => tags.push(Holder::Tag(tag)),
            Some(Keeper::Untagged(image)) => other = Holder::Image(image),
            None => other = Holder::Image(manifest),
        }
        if tags.len() == tags_max {
            break;
        }
    }
    Ok(if tags.is_empty() { vec![other] } else { tags })
}
