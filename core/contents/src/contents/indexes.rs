//! Finds the tagged index that needs a platform. A member of a swarm may know a tag without having its index, so it also
//! asks the holders of the repository.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dockless_local::{Error, LocalStorage, NamesError, with_its_indexes};
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_runtime::BoxFuture;

use crate::contents::Contents;
use crate::jobs::{Jobs, RepositoryQuestion};

/// Asks for the indexes that list a manifest. A user is waiting.
const INDEXES: RepositoryQuestion<Digest, BTreeSet<Digest>> =
    RepositoryQuestion::new("indexes", Duration::from_secs(3));

/// An index with one of its tags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaggedIndex {
    pub digest: Digest,
    pub tag: Tag,
}

/// Reads the indexes that this node stores, for itself and for other members.
pub(crate) struct StoredIndexes {
    local: Arc<LocalStorage>,
}

impl StoredIndexes {
    pub(crate) fn new(local: Arc<LocalStorage>, jobs: &Jobs) -> Arc<Self> {
        let indexes = Arc::new(Self { local });
        INDEXES.answer(jobs, &indexes, |indexes, asker, manifest| async move {
            Ok(indexes.listing(&asker.repository, &manifest)?)
        });
        indexes
    }

    /// The indexes that list a manifest, directly or through other indexes.
    fn listing(&self, repository: &RepositoryName, manifest: &Digest) -> Result<BTreeSet<Digest>, Error> {
        let mut indexes = with_its_indexes(&self.local.view()?, repository, manifest)?;
        indexes.remove(manifest);
        Ok(indexes)
    }
}

impl Contents {
    /// A tagged index that lists a manifest. The caller has refreshed the tags.
    ///
    /// Fails with [`Error::Unavailable`] if this node has no replica of the repository and none of the holders answers.
    pub fn tagged_index_of<'a>(
        &'a self,
        repository: &'a RepositoryName,
        manifest: &'a Digest,
    ) -> BoxFuture<'a, Result<Option<TaggedIndex>, Error>> {
        Box::pin(async move {
            let names = self.holders.fetcher.names.0.as_ref();
            let has_replica = names.is_none_or(|names| names.has_replica(repository));
            let mut holders = self.holders.others(repository).await;
            // The holders of a new repository may not be known yet.
            if holders.is_empty() && !has_replica {
                holders = self.holders.storage_members();
            }
            let answers = self.holders.ask_all(&INDEXES, &holders, repository, manifest).await;
            if !has_replica && !answers.is_empty() && answers.iter().all(Result::is_err) {
                return Err(NamesError::ListersUnreachable.into());
            }
            let mut indexes = self.indexes.listing(repository, manifest)?;
            for answer in answers {
                if let Ok(Some(listed)) = answer {
                    indexes.extend(listed);
                }
            }
            self.first_tagged(repository, indexes)
        })
    }

    /// Like [`Contents::tagged_index_of`], but only among the indexes that this node stores.
    pub fn stored_tagged_index_of(
        &self,
        repository: &RepositoryName,
        manifest: &Digest,
    ) -> Result<Option<TaggedIndex>, Error> {
        self.first_tagged(repository, self.indexes.listing(repository, manifest)?)
    }

    fn first_tagged(
        &self,
        repository: &RepositoryName,
        indexes: BTreeSet<Digest>,
    ) -> Result<Option<TaggedIndex>, Error> {
        let view = self.local.view()?;
        for digest in indexes {
            if let Some(tag) = view.tags_of(repository, &digest, 1)?.pop() {
                return Ok(Some(TaggedIndex { digest, tag }));
            }
        }
        Ok(None)
    }
}
