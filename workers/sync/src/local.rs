//! This node as the source or target of a replication rule. What is read from it passes the trust policy.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName, Tag};
use dockless_registry::{
    BlobStream, BlobUpload, Caller, CopyEndpoint, CopyTarget, DeltaAnswer, DeltaRequest, Error, Freshness,
    InternalRegistry, Lookup, Manifest, PutRequest, ReplicationEndpoint, RequestContext, SourceError,
    TagCondition, TagPast, TagUse, Unknown, UploadId, UploadWriter, signature_subject,
};
use dockless_runtime::{Clock, async_trait, timeout};
use futures_util::stream::{self, StreamExt as _};

/// How often an upload records its progress. After a restart, it goes on from there.
const RECORD_EVERY: Duration = Duration::from_secs(2);

pub(crate) struct LocalRegistry {
    clock: Arc<dyn Clock>,
    registry: InternalRegistry,
    caller: Caller,
    /// As the target, it has only the blobs that are linked on this node.
    is_target: bool,
    incomplete_lists: AtomicU64,
}

impl LocalRegistry {
    pub(crate) fn new(clock: Arc<dyn Clock>, registry: InternalRegistry, is_target: bool) -> Self {
        Self {
            clock,
            registry,
            caller: Caller::administrator(),
            is_target,
            incomplete_lists: AtomicU64::new(0),
        }
    }

    /// Counts a list that may lack what an absent member has.
    fn note_list(&self, is_complete: bool) {
        if !is_complete {
            self.incomplete_lists.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Writes bytes for [`RECORD_EVERY`]. Returns how their stream has ended, if it has.
    async fn write_for_a_while(
        &self,
        writer: &mut dyn UploadWriter,
        bytes: &mut BlobStream,
    ) -> Result<Option<Result<(), SourceError>>, SourceError> {
        let (mut next, until) = (bytes.next().await, self.clock.monotonic() + RECORD_EVERY);
        loop {
            match next {
                Some(Ok(piece)) => writer.write(piece).await.map_err(failed)?,
                end => return Ok(Some(end.transpose().map(drop))),
            }
            let Some(left) = until.checked_sub(self.clock.monotonic()) else { return Ok(None) };
            let Ok(more) = timeout(&*self.clock, left, bytes.next()).await else { return Ok(None) };
            next = more;
        }
    }

    async fn receive(
        &self,
        upload: &BlobUpload,
        mut offset: u64,
        mut bytes: BlobStream,
    ) -> Result<(), SourceError> {
        let (registry, repository, id) = (&self.registry, &upload.repository, id_of(upload)?);
        let received = loop {
            let appending = registry.uploads().append(&self.caller, repository, &id, Some(offset));
            let mut writer = appending.await.map_err(failed)?;
            let end = self.write_for_a_while(&mut *writer, &mut bytes).await?;
            // Also after a failure of the source, so that the next attempt continues here.
            offset = writer.close().await.map_err(failed)?;
            if let Some(received) = end {
                break received;
            }
        };
        received?;
        registry
            .uploads()
            .finish(&self.caller, repository, &id, &upload.digest)
            .await
            .map(drop)
            .map_err(failed)
    }
}

fn id_of(upload: &BlobUpload) -> Result<UploadId, SourceError> {
    upload.location.parse().map_err(|_| failed(Error::BlobUploadUnknown))
}

pub(crate) fn failed(error: impl Into<Error>) -> SourceError {
    let error = error.into();
    let message = format!("this registry: {error}");
    match error {
        Error::Denied(_) => SourceError::Denied(message),
        Error::Unavailable(_) | Error::TooManyUploads => SourceError::Unavailable(message),
        _ => SourceError::Refused(message),
    }
}

fn found<T>(result: Result<T, Error>) -> Result<Option<T>, SourceError> {
    match result {
        Ok(content) => Ok(Some(content)),
        Err(Error::ManifestUnknown | Error::BlobUnknown | Error::NameUnknown) => Ok(None),
        Err(error) => Err(failed(error)),
    }
}

#[async_trait]
impl CopyEndpoint for LocalRegistry {
    fn name(&self) -> &str {
        "this registry"
    }

    async fn check(&self) -> Result<(), SourceError> {
        self.registry.stored().view().map(drop).map_err(failed)
    }

    fn incomplete_lists(&self) -> u64 {
        self.incomplete_lists.load(Ordering::Relaxed)
    }

    async fn repositories(&self) -> Result<Vec<String>, SourceError> {
        let (mut all, completeness) =
            self.registry.contents().repositories().await.map_err(failed)?.with_gap();
        self.note_list(completeness == Ok(Freshness::Current));
        all.retain(|repository| self.registry.holds_own_images(repository));
        Ok(all.iter().map(ToString::to_string).collect())
    }

    async fn tags(&self, repository: &RepositoryName) -> Result<Option<Vec<Tag>>, SourceError> {
        let (context, mut all, mut last) = (RequestContext::by_owner(repository), Vec::new(), None::<String>);
        loop {
            let Some(page) = found(self.registry.contents().tags(&context, None, last.as_deref()).await)?
            else {
                return Ok(None);
            };
            let (page, completeness) = page.with_gap();
            self.note_list(completeness == Ok(Freshness::Current));
            all.extend(page.items);
            let Some(next) = page.next else { return Ok(Some(all)) };
            last = Some(next);
        }
    }

    /// Only what is stored counts, on either side.
    async fn resolve(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
        is_stored: bool,
    ) -> Result<Option<Digest>, SourceError> {
        match reference {
            Reference::Tag(tag) => {
                let tag_use = if self.is_target { TagUse::Report } else { TagUse::Write };
                let lookup = self.registry.contents().lookup_stored(repository, tag, tag_use).await;
                match lookup.map_err(failed)? {
                    // An absent member must not hold up every image. The next comparison finds its signatures.
                    Lookup::Unknown(Unknown::Unreachable(_))
                        if !is_stored && signature_subject(tag).is_some() =>
                    {
                        Ok(None)
                    }
                    Lookup::Found { content, doubt } => {
                        // The copy goes on, and is reported as incomplete.
                        self.note_list(self.is_target || doubt.is_none());
                        Ok(Some(content.digest))
                    }
                    Lookup::Absent => Ok(None),
                    Lookup::Unknown(why) => Err(failed(why)),
                }
            }
            Reference::Digest(digest) => {
                let is_pushed = self.registry.contents().has_manifest(repository, digest).await;
                Ok(is_pushed.map_err(failed)?.then(|| digest.clone()))
            }
        }
    }

    async fn pushed(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
    ) -> Result<Option<(Digest, u64)>, SourceError> {
        let stored = self.registry.contents().stored_tag(repository, tag).await.map_err(failed)?;
        Ok(stored.and_then(|image| Some((image.digest, image.since_ms.filter(|since_ms| *since_ms > 0)?))))
    }

    async fn manifest(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
    ) -> Result<Option<Manifest>, SourceError> {
        let context = RequestContext::by_owner(repository);
        Ok(found(self.registry.gate(&self.caller).read_manifest(&context, reference).await)?
            .map(|(manifest, _)| manifest))
    }

    async fn referrers(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Result<Option<Vec<Descriptor>>, SourceError> {
        self.registry.contents().available_referrers(repository, subject).await.map(Some).map_err(failed)
    }

    async fn blob_size(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> Result<Option<u64>, SourceError> {
        if self.is_target
            && self
                .registry
                .stored()
                .view()
                .map_err(failed)?
                .blob(repository, digest)
                .map_err(failed)?
                .is_none()
        {
            return Ok(None);
        }
        found(self.registry.resolver().blob_size(&RequestContext::by_owner(repository), digest).await)
    }

    async fn read_blob(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        rest: Range<u64>,
    ) -> Result<Option<BlobStream>, SourceError> {
        let context = RequestContext::by_owner(repository);
        found(self.registry.gate(&self.caller).admit_blob(&context, digest).await)?;
        let Some(content) = found(self.registry.blob(&context, digest).await)? else { return Ok(None) };
        if content.size != rest.end {
            return Err(SourceError::Damaged(format!(
                "{digest} has {} bytes, not {}",
                content.size, rest.end
            )));
        }
        let bytes = stream::try_unfold((content, rest.start), |(content, offset)| async move {
            if offset >= content.size {
                return Ok(None);
            }
            let bytes = content.read(offset).await.map_err(failed)?;
            let next = offset + bytes.len() as u64;
            Ok(Some((bytes, (content, next))))
        });
        Ok(Some(bytes.boxed()))
    }

    async fn similar_layers(&self, repository: &RepositoryName, digest: &Digest) -> Option<Vec<Digest>> {
        self.registry
            .gate(&self.caller)
            .similar_layers(&RequestContext::by_owner(repository), digest)
            .await
            .ok()
    }

    async fn delta(&self, request: &DeltaRequest) -> Result<DeltaAnswer<BlobStream>, SourceError> {
        let (gate, context) =
            (self.registry.gate(&self.caller), RequestContext::by_owner(&request.repository));
        Ok(
            match gate
                .delta(&context, &request.digest, &request.bases, request.offset)
                .await
                .map_err(failed)?
            {
                DeltaAnswer::Windows(windows) => DeltaAnswer::Windows(stream::iter([Ok(windows)]).boxed()),
                DeltaAnswer::Pending => DeltaAnswer::Pending,
                DeltaAnswer::Declined | DeltaAnswer::Unsupported => DeltaAnswer::Declined,
            },
        )
    }
}

#[async_trait]
impl CopyTarget for LocalRegistry {
    async fn mount_or_begin(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        from: Option<&RepositoryName>,
    ) -> Result<Option<BlobUpload>, SourceError> {
        self.registry.check_not_mirrored(repository).map_err(failed)?;
        // Not from any repository, whose private blobs the other registry could then ask for.
        let from = from.or(Some(repository));
        if self.registry.gate(&self.caller).mount(repository, digest, from).await.map_err(failed)? {
            return Ok(None);
        }
        let upload =
            self.registry.uploads().begin_upload(&self.caller, repository, Some(digest.algorithm())).await;
        let location = upload.map_err(failed)?.id.as_str().to_owned();
        Ok(Some(BlobUpload { repository: repository.clone(), digest: digest.clone(), location, from: None }))
    }

    async fn upload(
        &self,
        upload: &mut BlobUpload,
        rest: Range<u64>,
        bytes: BlobStream,
    ) -> Result<(), SourceError> {
        self.receive(upload, rest.start, bytes).await
    }

    async fn upload_offset(&self, upload: &mut BlobUpload) -> Result<Option<u64>, SourceError> {
        let status = self.registry.uploads().upload(&self.caller, &upload.repository, &id_of(upload)?).await;
        Ok(status.ok().map(|status| status.offset))
    }

    async fn cancel(&self, upload: &BlobUpload) {
        if let Ok(id) = id_of(upload) {
            drop(self.registry.uploads().cancel_upload(&self.caller, &upload.repository, &id).await);
        }
    }

    async fn append_delta(&self, upload: &mut BlobUpload, windows: Bytes) -> Result<(), SourceError> {
        let (gate, context) =
            (self.registry.gate(&self.caller), RequestContext::by_owner(&upload.repository));
        gate.append_delta(&context, &id_of(upload)?, &windows).await.map(drop).map_err(failed)
    }

    async fn put_manifest(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
        manifest: &Manifest,
        only_if: Option<TagCondition>,
        pushed_ms: Option<u64>,
    ) -> Result<bool, SourceError> {
        self.registry.check_not_mirrored(repository).map_err(failed)?;
        // By its digest, which a push by tag would change to SHA-256.
        let request = PutRequest {
            reference: Reference::Digest(manifest.digest.clone()),
            tags: if let Reference::Tag(tag) = reference { vec![tag.clone()] } else { Vec::new() },
            content_type: Some(manifest.media_type.clone()),
            bytes: manifest.bytes.clone(),
            if_match: only_if,
        };
        match self
            .registry
            .pusher()
            .put_manifest_at(&RequestContext::by_owner(repository), request, pushed_ms)
            .await
        {
            Err(Error::TagChanged) => Ok(false),
            done => done.map(|_| true).map_err(failed),
        }
    }
}

#[async_trait]
impl ReplicationEndpoint for LocalRegistry {
    async fn lists_only_public(&self) -> Result<bool, SourceError> {
        Ok(false)
    }

    async fn past(&self, repository: &RepositoryName, tag: &Tag) -> Result<TagPast, SourceError> {
        let history = self.registry.contents().tag_history(repository, tag).await.map_err(failed)?;
        let deletion = self.registry.retention().deletion(repository, tag, &history).map_err(failed)?;
        let earlier = history.into_iter().filter(|image| image.until_ms.is_some()).map(|image| image.digest);
        Ok(TagPast { earlier: earlier.collect(), deletion })
    }

    async fn would_expire(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        pushed_ms: u64,
    ) -> Result<bool, SourceError> {
        self.registry.retention().would_expire(repository, tag, pushed_ms).await.map_err(failed)
    }

    async fn delete_tag(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        digest: &Digest,
    ) -> Result<(), SourceError> {
        let (context, name) = (RequestContext::by_owner(repository), Reference::Tag(tag.clone()));
        let only_if = Some(TagCondition::MatchOneOf(vec![digest.clone()]));
        match self.registry.deleter().delete(&context, &name, only_if).await {
            Err(Error::TagChanged) => Ok(()),
            deleted => found(deleted).map(drop),
        }
    }
}
