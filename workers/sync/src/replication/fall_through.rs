//! Serves the images that have not been moved in yet from the old registry.

use std::ops::Range;
use std::sync::Arc;

use dockless_oci::{Descriptor, Digest, Reference, RepositoryName, Tag};
use dockless_registry::{
    BlobStream, Manifest, RequestContext, Source, SourceBlob, SourceError, SourceKind, SourceStatus,
    SourceTraits, StreamedBlob,
};
use dockless_runtime::async_trait;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};

use super::Rule;
use super::pass::is_attachment;
use super::rows::Rows;
use crate::local::failed;

pub(super) struct FallThrough {
    traits: SourceTraits,
    rule: Arc<Rule>,
    rows: Rows,
}

impl FallThrough {
    pub(super) fn new(rule: Arc<Rule>, rows: Rows) -> Self {
        let label = format!("{} ({})", rule.remote.name(), rule.name);
        // Clients may still push to the old registry.
        let traits = SourceTraits::new(label, SourceKind::MovedIn);
        Self { traits, rule, rows }
    }

    /// The name of a repository in the old registry, if it is moved.
    fn there(&self, repository: &RepositoryName) -> Option<RepositoryName> {
        self.rule.images.source_of(repository)
    }

    /// Whether the move has dealt with a tag, or it was pushed here. If this registry lacks it then, it was deleted here.
    fn has_arrived(
        &self,
        here: &RepositoryName,
        there: &RepositoryName,
        tag: &Tag,
    ) -> Result<bool, SourceError> {
        let inner = self.rule.images.inner(there).unwrap_or_default();
        Ok(self.rows.record(inner, tag).map_err(failed)?.is_some()
            || self.rows.has_existed(here, tag).map_err(failed)?)
    }

    /// Tells the refusals that mean "no such image" from failures.
    async fn answer<T>(&self, answer: Result<Option<T>, SourceError>) -> Result<Option<T>, SourceError> {
        let Err(error @ (SourceError::Denied(_) | SourceError::Blocked(_) | SourceError::Refused(_))) =
            answer
        else {
            return answer;
        };
        match (self.rule.remote.check().await, error) {
            // Many registries deny what does not exist. After the switch, the old address may lead to this registry.
            (Ok(()), SourceError::Denied(_) | SourceError::Blocked(_))
            | (Err(SourceError::Refused(_)), _) => Ok(None),
            (Ok(()), error) => Err(error),
            (Err(problem), _) => Err(SourceError::Unavailable(problem.to_string())),
        }
    }
}

#[async_trait]
impl Source for FallThrough {
    fn traits(&self) -> &SourceTraits {
        &self.traits
    }

    async fn manifest(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<Option<Manifest>, SourceError> {
        let Some(there) = self.there(&context.repository) else { return Ok(None) };
        let mut reference = reference.clone();
        if let Reference::Tag(tag) = &reference {
            if !self.rule.images.has_tag(tag) && !is_attachment(tag) {
                return Ok(None);
            }
            if self.has_arrived(&context.repository, &there, tag)? {
                // It may have arrived since the node looked for it.
                let stored = self.rows.ledger.view().and_then(|view| view.tag(&context.repository, tag));
                let Some(digest) = stored.map_err(failed)? else { return Ok(None) };
                reference = Reference::Digest(digest);
            }
        }
        self.answer(self.rule.remote.manifest(&there, &reference).await).await
    }

    async fn blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Option<SourceBlob>, SourceError> {
        let Some(there) = self.there(&context.repository) else { return Ok(None) };
        let Some(size) = self.answer(self.rule.remote.blob_size(&there, digest).await).await? else {
            return Ok(None);
        };
        // A client that is about to push wants only the size.
        let (remote, digest) = (self.rule.remote.clone(), digest.clone());
        let open = async move {
            let bytes = remote.read_blob(&there, &digest, 0..size).await?;
            bytes.ok_or_else(|| SourceError::Refused(format!("{} has deleted the blob", remote.name())))
        };
        Ok(Some(SourceBlob::Streamed(StreamedBlob::new(
            size,
            self.traits.label.as_str().into(),
            stream::once(open).try_flatten().boxed(),
        ))))
    }

    async fn resume_blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
        rest: Range<u64>,
    ) -> Result<Option<BlobStream>, SourceError> {
        let Some(there) = self.there(&context.repository) else { return Ok(None) };
        self.rule.remote.read_blob(&there, digest, rest).await
    }

    async fn referrers_in_place(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Result<Vec<Descriptor>, SourceError> {
        let Some(there) = self.there(repository) else { return Ok(Vec::new()) };
        let remote = &self.rule.remote;
        if let Some(listed) = self.answer(remote.referrers(&there, subject).await).await? {
            return Ok(listed);
        }
        let Some(tag) = dockless_registry::signature_tags(subject).into_iter().next() else {
            return Ok(Vec::new());
        };
        let index = self.answer(remote.manifest(&there, &Reference::Tag(tag)).await).await?;
        Ok(index.and_then(|index| crate::copy::fallback_entries(subject, &index)).unwrap_or_default())
    }

    async fn tags(&self, context: &RequestContext) -> Result<Option<Vec<Tag>>, SourceError> {
        let Some(there) = self.there(&context.repository) else { return Ok(None) };
        let mut tags = self.answer(self.rule.remote.tags(&there).await).await?.unwrap_or_default();
        let view = self.rows.ledger.view().map_err(failed)?;
        tags.retain(|tag| {
            let is_deleted = || {
                self.has_arrived(&context.repository, &there, tag) == Ok(true)
                    && view.tag(&context.repository, tag) == Ok(None)
            };
            self.rule.images.has_tag(tag) && !is_deleted()
        });
        Ok(Some(tags).filter(|tags| !tags.is_empty()))
    }

    async fn hands_over(&self, repository: &RepositoryName) -> Result<bool, SourceError> {
        let Some(there) = self.there(repository) else { return Ok(false) };
        let tags = self.answer(self.rule.remote.tags(&there).await).await?;
        Ok(tags.is_some_and(|tags| !tags.is_empty()))
    }

    async fn hands_over_below(&self, namespace: &str) -> Result<bool, SourceError> {
        let images = &self.rule.images;
        let below = format!("{namespace}/");
        let arrives_below = |there: &RepositoryName| {
            images.inner(there).is_some()
                && images.route(there).is_ok_and(|route| route.to.as_str().starts_with(&below))
        };
        if images.named().any(|there| arrives_below(&there)) {
            return Ok(true);
        }
        let (_, prefix) = images.prefixes();
        if !images.has_patterns() || !(prefix.is_empty() || prefix.starts_with(&below)) {
            return Ok(false);
        }
        let catalog = self.answer(self.rule.remote.repositories().await.map(Some)).await?.unwrap_or_default();
        Ok(catalog
            .iter()
            .filter_map(|name| RepositoryName::parse(name).ok())
            .any(|there| arrives_below(&there)))
    }

    /// The status of the rule has the problems.
    async fn status(&self) -> SourceStatus {
        SourceStatus { description: self.rule.description(), ..Default::default() }
    }
}
