//! Deletes tags in another registry. Many can only delete manifests, with all their tags.

use bytes::Bytes;
use dockless_fetch::{CopyEndpoint as _, CopyTarget as _, Manifest, SourceError, deletion_placeholder};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use http::{HeaderMap, Method, StatusCode};
use reqwest::Response;

use super::{Ability, RemoteRegistry};
use crate::client::Write;

impl RemoteRegistry {
    pub(super) async fn remove_tag(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        image: &Digest,
    ) -> Result<(), SourceError> {
        let answer = self.delete_manifest(repository, tag.as_str()).await?;
        match answer.status().as_u16() {
            200..300 | 404 => Ok(()),
            400 | 405 => self.remove_by_placeholder(repository, tag, image).await,
            _ => Err(self.refusal(answer, &format!("delete {repository}:{tag}")).await),
        }
    }

    pub(super) async fn delete_manifest(
        &self,
        repository: &RepositoryName,
        reference: &str,
    ) -> Result<Response, SourceError> {
        let url = self.url(repository, &format!("manifests/{reference}"));
        let (repository, headers) = (repository.as_str(), HeaderMap::new());
        let write = Write {
            method: Method::DELETE,
            url,
            repository,
            purpose: "delete",
            headers,
            silence_max: super::patience::FIRST,
        };
        self.write(&write, Bytes::new()).await
    }

    /// Moves the tag to a manifest of its own, and deletes that. If the tag outlasts this, it gets its image back.
    async fn remove_by_placeholder(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        image: &Digest,
    ) -> Result<(), SourceError> {
        let (name, placeholder) = (Reference::Tag(tag.clone()), deletion_placeholder(tag, image));
        let undeletable = || {
            let why = "deletes neither tags nor tagged manifests: delete it there, or remove `delete` from the rule";
            SourceError::Refused(format!("cannot delete {repository}:{tag}: {} {why}", self.name))
        };
        let deleted = match self.lacks(Ability::TagDeletion) {
            true => Err(undeletable()),
            false => self.replace_and_delete(repository, &name, &placeholder).await,
        };
        match self.resolve(repository, &name, true).await {
            Ok(Some(current)) if current == placeholder.digest => {}
            Ok(_) | Err(SourceError::Denied(_)) => return deleted,
            Err(error) => return Err(error),
        }
        if let Some(original) = self.manifest(repository, &Reference::Digest(image.clone())).await? {
            self.put_manifest(repository, &name, &original, None, None).await?;
            // It has no tag now, so it does no harm if it stays.
            drop(self.delete_manifest(repository, placeholder.digest.as_str()).await);
        }
        if matches!(deleted, Err(SourceError::Unavailable(_))) {
            return deleted;
        }
        self.note_lack(Ability::TagDeletion);
        Err(undeletable())
    }

    async fn replace_and_delete(
        &self,
        repository: &RepositoryName,
        tag: &Reference,
        placeholder: &Manifest,
    ) -> Result<(), SourceError> {
        // The first attempt finds out whether deleting is allowed, before the tag is touched.
        for is_stored in [false, true] {
            if is_stored {
                self.put_manifest(repository, tag, placeholder, None, None).await?;
            }
            let answer = self.delete_manifest(repository, placeholder.digest.as_str()).await?;
            if !answer.status().is_success() && answer.status() != StatusCode::NOT_FOUND {
                return Err(self.refusal(answer, &format!("delete {repository}:{tag}")).await);
            }
        }
        Ok(())
    }
}
