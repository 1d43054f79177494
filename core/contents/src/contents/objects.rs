//! Copies the manifests of the S3 objects of other nodes, so that this node can list the objects. Their data is not
//! copied.
//!
//! A bucket is a repository, and each of its objects is stored as a tag with a manifest. The other nodes are the
//! members of this node's swarm: a group of nodes, each of which stores only a part of the registry.

use std::collections::BTreeSet;

use dockless_fetch::RequestContext;
use dockless_local::{Checked, Error, Missing, scan};
use dockless_meta::is_object_tag;
use dockless_meta::view::View;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::BoxFuture;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};

use crate::contents::Contents;
use crate::contents::lookup::TagUse;

/// If the metadata database has had more than this many events since the last run, all tags are checked again.
const EVENTS_MAX: usize = 20_000;

/// The maximum number of manifests that are copied at the same time.
const AT_ONCE: usize = 32;

impl Contents {
    /// The repositories that other members offer and whose names begin with `prefix`. The list is unsorted, and may
    /// contain duplicates.
    pub fn repositories_of_members<'a>(
        &'a self,
        prefix: &'a str,
    ) -> BoxFuture<'a, Result<Checked<Vec<RepositoryName>>, Error>> {
        self.list_of_repositories(Box::pin(async move {
            // `names` exchanges tags with other nodes. Without it, there is nobody to ask.
            if self.fetcher.names.0.is_none() {
                return Ok(Checked::current(Vec::new()));
            }
            Ok(self.fetcher.lists.repositories_of_members(prefix).await)
        }))
    }

    /// Updates this node's list of the objects in a repository with the objects of other nodes.
    ///
    /// Fails with [`Error::Unavailable`] if unreachable nodes may have objects that the list would lack.
    pub fn gather_objects<'a>(&'a self, repository: &'a RepositoryName) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            if self.fetcher.names.0.is_none() {
                return Ok(());
            }
            self.confirmed(self.repository(repository).await?, TagUse::Record)?;
            let view = self.local.view()?;
            // `gathered` has the position in the database's log at which this node last had all manifests. If possible,
            // check only the changes since then.
            let missing_among_changes = match self.gathered.get(repository) {
                Some(index) if index == view.index() => return Ok(()),
                Some(index) => missing_since(&view, repository, index)?,
                None => None,
            };
            let missing = match missing_among_changes {
                Some(missing) => missing,
                None => missing_objects(&view, repository)?,
            };
            let context = RequestContext::by_owner(repository);
            let copying = missing.into_iter().map(|digest| async {
                let reference = Reference::Digest(digest);
                let found = self.fetcher.manifest_elsewhere(&context, &reference).await;
                match self.fetcher.unless_unreachable(repository, Missing::Manifest(&reference), found).await
                {
                    Ok(_) => Ok(true),
                    // The object was deleted meanwhile.
                    Err(Error::ManifestUnknown) => Ok(false),
                    Err(error) => Err(error),
                }
            });
            let copied: Vec<bool> = stream::iter(copying).buffer_unordered(AT_ONCE).try_collect().await?;
            if copied.into_iter().all(|copied| copied) {
                self.gathered.insert(repository.clone(), view.index());
            }
            Ok(())
        })
    }
}

/// Checks all tags, and returns the manifests of the objects that this node lacks or does not list.
fn missing_objects(view: &View, repository: &RepositoryName) -> Result<BTreeSet<Digest>, Error> {
    let mut missing = BTreeSet::new();
    for row in scan(|after: Option<&(Tag, _)>, limit| {
        view.tags(repository, after.map(|(tag, _)| tag.as_str()), limit)
    }) {
        let (tag, digest) = row?;
        if is_object_tag(&tag) && !view.lists_object(repository, &tag, &digest)? {
            missing.insert(digest);
        }
    }
    Ok(missing)
}

/// Like [`missing_objects`], but checks only the tags and digests that changed after the log position `index`. `None`
/// if those changes are unknown or too many.
fn missing_since(
    view: &View,
    repository: &RepositoryName,
    index: u64,
) -> Result<Option<BTreeSet<Digest>>, Error> {
    let Some(names) = view.names_since(repository, index, EVENTS_MAX)? else { return Ok(None) };
    let mut missing = BTreeSet::new();
    for name in names {
        let tags = match name {
            Reference::Tag(tag) => vec![tag],
            Reference::Digest(digest) => view.tags_of(repository, &digest, 1)?,
        };
        for tag in tags.into_iter().filter(is_object_tag) {
            if let Some(digest) = view.tag(repository, &tag)?
                && !view.lists_object(repository, &tag, &digest)?
            {
                missing.insert(digest);
            }
        }
    }
    Ok(Some(missing))
}
