//! The repositories, tags, manifests and blobs in the files of the old registry.

use std::collections::BTreeSet;
use std::sync::Arc;

use dockless_fetch::{Manifest, SourceError};
use dockless_oci::distribution::{
    Folder, LINK_BYTES_MAX, blob_path, layer_link, layers_folder, manifest_link, parse_link,
    revisions_folder, tag_link, tags_folder,
};
use dockless_oci::manifest::{MANIFEST_BYTES_MAX, ManifestFacts, ParsedManifest};
use dockless_oci::{Digest, RepositoryName, Tag};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

use crate::files::Files;

/// Folders that are listed at the same time. In a bucket, each takes a round trip.
const LISTED_AT_ONCE: usize = 16;

/// A repository of the old registry.
pub(crate) struct Repository {
    /// Its name there.
    pub(crate) old: RepositoryName,
    /// Its name at this node. That of a cache begins with the upstream.
    pub(crate) own: RepositoryName,
}

/// As in the old registry, content is readable only through a repository that links it.
pub(crate) struct Storage {
    pub(crate) files: Arc<Files>,
}

impl Storage {
    pub(crate) async fn repositories(&self) -> Result<BTreeSet<RepositoryName>, SourceError> {
        let (found, invalid) = self.all_repositories().await?;
        for folder in invalid {
            tracing::warn!(
                folder,
                "a repository of the old registry is not served, because its name is invalid"
            );
        }
        Ok(found)
    }

    /// The repositories, and the folders of those whose names are invalid.
    pub(crate) async fn all_repositories(
        &self,
    ) -> Result<(BTreeSet<RepositoryName>, Vec<String>), SourceError> {
        let (mut found, mut invalid) = (BTreeSet::new(), Vec::new());
        let mut level = vec![String::new()];
        while !level.is_empty() {
            let list = |folder: String| async move {
                let names = self.files.folders(&format!("repositories{folder}")).await?;
                Ok::<_, SourceError>((folder, names))
            };
            let mut lists =
                stream::iter(std::mem::take(&mut level)).map(list).buffer_unordered(LISTED_AT_ONCE);
            while let Some((folder, names)) = lists.try_next().await? {
                if names.iter().any(|name| Folder::named(name) == Folder::Manifests) {
                    match RepositoryName::parse(folder.trim_start_matches('/')) {
                        Ok(repository) => drop(found.insert(repository)),
                        Err(_) => invalid.push(folder.clone()),
                    }
                }
                let inner = names.iter().filter(|name| Folder::named(name) == Folder::Component);
                level.extend(inner.map(|name| format!("{folder}/{name}")));
            }
        }
        Ok((found, invalid))
    }

    pub(crate) async fn tags(&self, repository: &RepositoryName) -> Result<Vec<Tag>, SourceError> {
        let names = self.files.folders(&tags_folder(repository)).await?;
        Ok(names.iter().filter_map(|name| Tag::parse(name).ok()).collect())
    }

    /// The digests of the manifests, including deleted ones, whose folders stay.
    pub(crate) async fn revisions(&self, repository: &RepositoryName) -> Result<Vec<Digest>, SourceError> {
        self.digests_in(&revisions_folder(repository)).await
    }

    /// The digests of the blobs that a repository links.
    pub(crate) async fn layers(&self, repository: &RepositoryName) -> Result<Vec<Digest>, SourceError> {
        self.digests_in(&layers_folder(repository)).await
    }

    /// The digests of all blobs and manifests.
    pub(crate) async fn blobs(&self) -> Result<Vec<Digest>, SourceError> {
        let mut digests = Vec::new();
        for algorithm in self.files.folders("blobs").await? {
            for shard in self.files.folders(&format!("blobs/{algorithm}")).await? {
                let names = self.files.folders(&format!("blobs/{algorithm}/{shard}")).await?;
                digests
                    .extend(names.iter().filter_map(|hex| Digest::parse(&format!("{algorithm}:{hex}")).ok()));
            }
        }
        Ok(digests)
    }

    async fn digests_in(&self, folder: &str) -> Result<Vec<Digest>, SourceError> {
        let mut digests = Vec::new();
        for algorithm in self.files.folders(folder).await? {
            let names = self.files.folders(&format!("{folder}/{algorithm}")).await?;
            digests.extend(names.iter().filter_map(|hex| Digest::parse(&format!("{algorithm}:{hex}")).ok()));
        }
        Ok(digests)
    }

    pub(crate) async fn tag(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
    ) -> Result<Option<Digest>, SourceError> {
        let name = tag_link(repository, tag);
        let Some(text) = self.files.read(&name, LINK_BYTES_MAX).await? else { return Ok(None) };
        parse_link(&text)
            .map(Some)
            .ok_or_else(|| SourceError::Refused(format!("`{name}` does not contain a digest")))
    }

    /// A manifest, whose digest is verified.
    pub(crate) async fn manifest(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<(Manifest, ManifestFacts)>, SourceError> {
        if self.files.size(&manifest_link(repository, digest)).await?.is_none() {
            return Ok(None);
        }
        let Some(bytes) = self.files.read(&blob_path(digest), MANIFEST_BYTES_MAX).await? else {
            return Ok(None);
        };
        let refused = |why: String| SourceError::Refused(format!("cannot use the manifest {digest}: {why}"));
        if Digest::of(digest.algorithm(), &bytes) != *digest {
            return Err(refused("its file is damaged, or it has schema 1".to_owned()));
        }
        let ParsedManifest { media_type, facts } =
            ParsedManifest::parse(&bytes, None).map_err(|error| refused(error.to_string()))?;
        Ok(Some((Manifest { digest: digest.clone(), media_type, bytes }, facts)))
    }

    pub(crate) async fn blob_size(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<u64>, SourceError> {
        if self.files.size(&layer_link(repository, digest)).await?.is_none() {
            return Ok(None);
        }
        // A crash can leave an empty file. It counts as missing, so that a push uploads the layer.
        Ok(self.files.size(&blob_path(digest)).await?.filter(|size| digest.allows_size(*size)))
    }
}
