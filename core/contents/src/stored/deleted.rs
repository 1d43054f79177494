//! Decides who is shown deleted images: only those who may push to their repository.
//!
//! An image that has lost its tag can still be pulled by its digest, so a list that names it would hand out what its
//! owner has just withdrawn. Deleting a tag and moving it leave the same behind. The lists of all other callers
//! therefore have only what a tag leads to.

use dockless_access::{Action, Caller};
use dockless_local::{Error, signature_subject};
use dockless_meta::{ImageChange, Keeper, View};
use dockless_oci::{Digest, RepositoryName, Tag};

pub(crate) fn are_shown(caller: &Caller, repository: &RepositoryName) -> bool {
    caller.has_permission(repository, Action::Push)
}

/// Whether a manifest has a tag, or an index that lists it or its subject has one.
pub(crate) fn is_tagged(view: &View, repository: &RepositoryName, digest: &Digest) -> Result<bool, Error> {
    Ok(matches!(view.keeper(repository, digest)?, Some(Keeper::Tag { .. })))
}

/// Whether a tag such as `sha256-HEX.sig` spells out the digest of a stored image without a tag.
pub(crate) fn names_untagged(view: &View, repository: &RepositoryName, tag: &Tag) -> Result<bool, Error> {
    let Some(subject) = signature_subject(tag) else { return Ok(false) };
    Ok(view.manifest_head(repository, &subject)?.is_some() && !is_tagged(view, repository, &subject)?)
}

/// Whether a change is a push of which nothing was deleted since.
pub(crate) fn is_in_force(view: &View, change: &ImageChange) -> Result<bool, Error> {
    let ImageChange { deleted: false, repository, tag, digest: Some(digest) } = change else {
        return Ok(false);
    };
    if let Some(tag) = tag
        && (view.tag(repository, tag)?.is_none() || names_untagged(view, repository, tag)?)
    {
        return Ok(false);
    }
    is_tagged(view, repository, digest)
}
