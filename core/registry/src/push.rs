//! Pushes of manifests. A manifest and its tags are stored together or not at all.
//!
//! The *ledger* is the node's metadata store. A *source* is another place that has content: an upstream registry, a
//! container engine or another node. A *swarm* is a group of nodes (*members*) that each keep their own metadata and
//! exchange changes. A *stamp* (a time and a node id) orders the changes of a tag or digest.

use std::sync::{Arc, OnceLock, Weak};

use arc_swap::ArcSwap;
use bytes::Bytes;
use dockless_contents::Reader;
use dockless_fetch::{Fetcher, RequestContext};
use dockless_local::gc::GarbageCollector;
use dockless_local::{Content, Copies, Error, LocalStorage, Manifest, Quotas, Uploads, is_cosign_tag};
use dockless_meta::command::{Command, PutManifest, Rejection, TagCondition};
use dockless_meta::{Member, NameChange, Stamp, is_object_tag};
use dockless_oci::digest::Algorithm;
use dockless_oci::manifest::{
    MANIFEST_BYTES_MAX, ManifestError, ManifestFacts, ParsedManifest, ReferenceKind,
};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::{BoxFuture, Lru};

use crate::policy::TrustPolicy;
use crate::push_observer::PushObserver;
use crate::replica::Replicas;
use crate::reservation::Reservation;
use crate::settings::{PolicyRule, Settings};

/// The maximum number of tags in one request. The specification requires at least ten; a hundred of the maximum length
/// fit in a request line of 16 KiB.
pub const TAGS_PER_PUT_MAX: usize = 100;

/// Larger manifests are hashed and parsed on another thread. For smaller ones, the hand-off takes longer than the work.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// The number of names whose unacknowledged pushes are remembered. Each takes about 300 bytes.
pub(crate) const UNACKNOWLEDGED_MAX: usize = 10_000;

/// The names whose pushes are stored here, but still wait for their copies or have failed to get them. Each has the
/// digest of its manifest.
pub(crate) type Unacknowledged = Lru<(RepositoryName, Reference), Digest>;

/// A request to push a manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutRequest {
    /// The tag or digest in the path.
    pub reference: Reference,
    /// Further tags (`?tag=`), at most [`TAGS_PER_PUT_MAX`].
    pub tags: Vec<Tag>,
    /// `Content-Type`, as sent.
    pub content_type: Option<String>,
    /// The body.
    pub bytes: Bytes,
    /// `If-Match` or `If-None-Match`. The condition applies to the tags or, if there are none, to the manifest itself.
    pub if_match: Option<TagCondition>,
}

impl PutRequest {
    /// A request to store a manifest under one tag or digest, without a condition.
    #[must_use]
    pub fn new(reference: Reference, media_type: &str, bytes: Bytes) -> Self {
        Self { reference, tags: Vec::new(), content_type: Some(media_type.to_owned()), bytes, if_match: None }
    }
}

/// The result of a push. Everything is durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutDone {
    /// The digest of the manifest; SHA-256 if it was pushed by tag.
    pub digest: Digest,
    /// The tags of the request. The tag from the URL path comes first.
    pub tags: Vec<Tag>,
    /// Its subject, for the header `OCI-Subject`.
    pub subject: Option<Digest>,
    /// The number of platforms that an index lists and the repository lacks.
    pub missing: usize,
    /// Whether other members of a swarm have it too.
    pub copies: Copies,
}

/// A parsed manifest with its digest.
struct Prepared {
    digest: Digest,
    parsed: ParsedManifest,
}

/// Stores manifests and sets tags, for the whole registry.
#[derive(Clone)]
pub struct Pusher {
    pub(crate) settings: Arc<ArcSwap<Settings>>,
    pub(crate) local: Arc<LocalStorage>,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) gc: Arc<GarbageCollector>,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) uploads: Arc<Uploads>,
    pub(crate) policy: Arc<TrustPolicy>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) observer: Arc<OnceLock<Weak<dyn PushObserver>>>,
    pub(crate) unacknowledged: Arc<Unacknowledged>,
}

impl Pusher {
    /// Registers an observer. Every push notifies the observer, and waits for it. A second call has no effect.
    pub fn set_observer(&self, observer: Weak<dyn PushObserver>) {
        let _ = self.observer.set(observer);
    }

    /// Whether a push of this name is stored here, but was not acknowledged. A client must not skip such a push.
    #[must_use]
    pub fn is_unacknowledged(&self, repository: &RepositoryName, name: &Reference) -> bool {
        self.unacknowledged.get(&(repository.clone(), name.clone())).is_some()
    }

    /// If a push of this name [is unacknowledged](Pusher::is_unacknowledged), waits as that push does.
    pub fn await_acknowledgement<'a>(
        &'a self,
        repository: &'a RepositoryName,
        name: &'a Reference,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let Some(digest) = self.unacknowledged.get(&(repository.clone(), name.clone())) else {
                return Ok(());
            };
            self.secure(repository, &digest, vec![name.clone()]).await.map(drop)
        })
    }

    /// Waits until a stored push would survive the loss of this machine: the bucket has its metadata, if the node has
    /// one, and other members have their replicas.
    async fn secure(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        names: Vec<Reference>,
    ) -> Result<Copies, Error> {
        let keys: Vec<_> = names.into_iter().map(|name| (repository.clone(), name)).collect();
        for key in &keys {
            self.unacknowledged.insert(key.clone(), digest.clone());
        }
        let copies = self.fetcher.names.replicated(repository).await?;
        self.local.ledger.until_saved().await?;
        // A later push of another image may be waiting under the same tag.
        for key in keys.iter().filter(|key| self.unacknowledged.get(key).as_ref() == Some(digest)) {
            self.unacknowledged.remove(key);
        }
        Ok(copies)
    }

    /// Completes a push that is stored: waits for its copies, and for the observer.
    async fn complete(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        tags: &[Tag],
        subject: Option<&Digest>,
    ) -> Result<Copies, Error> {
        let names = match tags {
            [] => vec![Reference::Digest(digest.clone())],
            tags => tags.iter().cloned().map(Reference::Tag).collect(),
        };
        Box::pin(self.local.share_pushed_name(&*self.fetcher, repository)).await?;
        let copies = self.secure(repository, digest, names).await?;
        if let Some(observer) = self.observer.get().and_then(Weak::upgrade) {
            observer.on_push(repository, digest, tags, subject).await?;
        }
        Ok(copies)
    }

    /// Stores a manifest and its tags. Referenced content that only a source has is copied first. An image with missing
    /// layers is refused. Pushing an existing manifest is no error.
    pub fn put_manifest<'a>(
        &'a self,
        context: &'a RequestContext,
        request: PutRequest,
    ) -> BoxFuture<'a, Result<PutDone, Error>> {
        Box::pin(async move { self.put_manifest_at(context, request, None).await })
    }

    /// Like [`Pusher::put_manifest`]. For an import, `pushed_ms` is when the image was first pushed elsewhere, in
    /// milliseconds since 1970. New tags get that time.
    pub fn put_manifest_at<'a>(
        &'a self,
        context: &'a RequestContext,
        request: PutRequest,
        pushed_ms: Option<u64>,
    ) -> BoxFuture<'a, Result<PutDone, Error>> {
        Box::pin(async move {
            match &request.reference {
                Reference::Tag(tag)
                    if is_cosign_tag(tag) && request.if_match.is_none() && pushed_ms.is_none() =>
                {
                    Box::pin(self.put_cosign_signatures(context, tag, &request)).await
                }
                _ => {
                    let rules = self.policy.policy_rules(&context.repository);
                    self.store_manifest(context, request, pushed_ms, &rules).await
                }
            }
        })
    }

    /// Stores a manifest exactly as requested, unless one of `rules` refuses it.
    pub(crate) async fn store_manifest(
        &self,
        context: &RequestContext,
        request: PutRequest,
        pushed_ms: Option<u64>,
        rules: &[Arc<PolicyRule>],
    ) -> Result<PutDone, Error> {
        let repository = &context.repository;
        self.local.writable()?;
        let _admission = self.local.admit(repository).await?;

        // Validate the request, and apply the trust policy and the quotas.
        let tags = wanted_tags(&request)?;
        if request.bytes.len() > self.settings.load().manifest_bytes_max.min(MANIFEST_BYTES_MAX) {
            return Err(Error::ManifestTooLarge);
        }
        let size = request.bytes.len() as u64;
        let Prepared { digest, parsed } = self.prepare(&request).await?;
        self.settings.load().layer_urls.check(&request.bytes)?;
        let manifest = Manifest {
            digest: digest.clone(),
            media_type: parsed.media_type.clone(),
            bytes: request.bytes.clone(),
        };
        for rule in rules {
            self.policy.apply_to_push(rule, context, &manifest, repository, &request.reference).await?;
        }
        let is_new = self.local.view()?.manifest_head(repository, &digest)?.is_none();
        if is_new {
            self.quotas.check(repository, size, size).await?;
        }

        // Get the latest changes of the tags, and the referenced content, from other nodes.
        let names: Vec<Reference> = tags.iter().cloned().map(Reference::Tag).collect();
        let _announced = self.fetcher.names.before_change(repository, names, Some(&digest)).await?;
        self.fetcher.adopt(context, &parsed.facts).await?;
        let used: Vec<Digest> = parsed.facts.references.iter().map(|used| used.digest.clone()).collect();
        self.local.restore_lost(&used).await?;
        self.require_layers(context, &digest, &parsed.facts).await?;
        let missing = self.count_missing_platforms(repository, &digest, &parsed.facts).await?;
        let subject = parsed.facts.subject.clone();
        if !tags.is_empty() {
            self.replicas.renew_platforms(repository, &parsed.facts).await?;
        }

        // Write the manifest and its tags to the ledger.
        let reservation = Reservation::of(&self.local, &self.fetcher, repository, &tags, &digest).await?;
        let mut changed_tags = Vec::new();
        for tag in &tags {
            if request.if_match.is_some() || !self.keeps_immutable_tag(repository, tag, &digest).await? {
                changed_tags.push(tag.clone());
            }
        }
        let put = PutManifest {
            repository: repository.clone(),
            digest: digest.clone(),
            media_type: parsed.media_type,
            bytes: request.bytes,
            facts: parsed.facts,
            tags: changed_tags,
            only_if: request.if_match,
            immutable_tags: tags.iter().all(|tag| self.local.settings().is_immutable(repository, tag)),
            // The ledger checks the references again, so that no concurrent deletion removes one unnoticed.
            require_references: missing == 0,
        };
        if pushed_ms.is_some() {
            // Count the import as a use, because the image's pulls in the other registry are unknown.
            self.reader.note_use(repository, &request.reference, &digest).await;
        }
        // A retention run may be removing a tag that this push repeats. The `expiry` lock keeps retention on this node
        // out. In a cluster, `outlast_expiry` waits for the other nodes and restores the `repeated` tags.
        let is_mutable_object =
            |tag| is_object_tag(tag) && !self.local.settings().is_immutable(repository, tag);
        // A push that may only create its tags repeats none, and must not undo their later deletion.
        let may_repeat = pushed_ms.is_none() && put.only_if != Some(TagCondition::Absent);
        let repeated = self.local.repeated_tags(repository, &digest, if may_repeat { &tags } else { &[] })?;
        let expiry_guard = if is_new { None } else { Some(self.local.expiry.read().await) };
        match pushed_ms {
            _ if !reservation.is_empty() => {
                Box::pin(self.commit_reserved(reservation, put, pushed_ms)).await?
            }
            Some(pushed_ms) => Box::pin(self.commit_imported(put, pushed_ms)).await?,
            // Bypass the lock for immutable tags when an S3 object is written, so that such writes do not queue up.
            None if is_new && matches!(&tags[..], [tag] if is_mutable_object(tag)) => {
                self.local.submit(Command::PutManifest(put)).await??;
            }
            None => self.commit(put).await?,
        }
        drop(expiry_guard);
        Box::pin(self.local.outlast_expiry(repository, &digest, repeated)).await?;

        // Account for the push, and wait for its replicas.
        self.quotas.added(repository, size);
        self.gc.wanted.used(repository, &used, &digest);
        for _ in &tags {
            self.local.statistics.push(Content::Tag);
        }
        self.local.statistics.push(Content::Manifest);
        let copies = self.complete(repository, &digest, &tags, subject.as_ref()).await?;
        Ok(PutDone { digest, tags, subject, missing, copies })
    }

    pub(crate) async fn commit(&self, put: PutManifest) -> Result<(), Error> {
        let is_mirrored = self.fetcher.sources.is_mirrored(&put.repository);
        self.local.commit(put, is_mirrored).await
    }

    async fn commit_reserved(
        &self,
        reservation: Reservation,
        put: PutManifest,
        pushed_ms: Option<u64>,
    ) -> Result<(), Error> {
        let pusher = self.clone();
        let write = async move {
            match pushed_ms {
                Some(pushed_ms) => pusher.commit_imported(put, pushed_ms).await,
                None => pusher.commit(put).await,
            }
        };
        reservation.commit(&self.local, write).await
    }

    /// Stores a manifest, and creates its tags with the earlier time `pushed_ms`.
    ///
    /// A tag that already exists is moved with the current time instead. A rule for untagged images then
    /// counts from now for the image that loses the tag.
    async fn commit_imported(&self, put: PutManifest, pushed_ms: u64) -> Result<(), Error> {
        let existing = self.local.view()?.manifest_head(&put.repository, &put.digest)?;
        let changes_type = existing.is_some_and(|existing| existing.media_type != put.media_type);
        let needs_tag = put.only_if.as_ref().is_some_and(|condition| *condition != TagCondition::Absent);
        if put.tags.is_empty() || needs_tag || changes_type {
            return self.commit(put).await;
        }
        // If the tag already points to this manifest, the import is being repeated. It must not count as a new push.
        let is_repeated = put.only_if.is_none()
            && self.local.view()?.tag(&put.repository, &put.tags[0])?.as_ref() == Some(&put.digest);
        let condition = if is_repeated {
            TagCondition::MatchOneOf(vec![put.digest.clone()])
        } else {
            TagCondition::Absent
        };
        let create = PutManifest { only_if: Some(condition), ..put.clone() };
        // Use a time of at least 1, because in a swarm the time 0 means unknown.
        let time_ms = pushed_ms.min(self.local.runtime.clock.unix_ms()).max(1);
        let created = {
            let _changing = self.local.lock_repository(&put.repository).await;
            self.local.ledger.submit_at(Command::PutManifest(create), Some(time_ms)).await?.outcome
        };
        match created {
            Err(Rejection::TagChanged { .. }) => self.commit(put).await,
            created => Ok(created.map(drop)?),
        }
    }

    async fn prepare(&self, request: &PutRequest) -> Result<Prepared, Error> {
        if request.bytes.len() <= INLINE_BYTES_MAX {
            return prepare(&request.bytes, request.content_type.as_deref(), &request.reference);
        }
        let request = request.clone();
        let work = move || prepare(&request.bytes, request.content_type.as_deref(), &request.reference);
        self.local.runtime.blocking("manifest read", work).await?
    }

    /// Refuses an image unless all its layers can be pulled. Every push and every new tag passes this.
    async fn require_layers(
        &self,
        context: &RequestContext,
        digest: &Digest,
        facts: &ManifestFacts,
    ) -> Result<(), Error> {
        if self.local.view()?.member()?.is_some() {
            return self.replicas.store_layers(context, digest, facts).await;
        }
        let missing = self.reader.missing_layers(context, digest, facts).await?;
        if missing.is_empty() { Ok(()) } else { Err(Error::ManifestBlobUnknown(missing)) }
    }

    /// Counts the platforms that an index lacks. With `require_blobs` the result is 0, so that the ledger refuses such an
    /// index.
    async fn count_missing_platforms(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        facts: &ManifestFacts,
    ) -> Result<usize, Error> {
        if self.settings.load().require_blobs {
            return Ok(0);
        }
        let missing = self.local.missing_references(repository, facts).await?;
        if missing.is_empty() {
            return Ok(0);
        }
        let lacks_blob = missing.iter().any(|(_, kind)| *kind == ReferenceKind::Blob);
        let digests: Vec<Digest> = missing.into_iter().map(|(digest, _)| digest).collect();
        // A client whose platform was deleted during the push does not mean to leave it out.
        if lacks_blob || self.was_just_deleted(repository, &digests).await? {
            return Err(Error::ManifestBlobUnknown(digests));
        }
        self.local.statistics.references_missing.inc_by(digests.len() as u64);
        tracing::info!(%repository, %digest, count = digests.len(), first = %digests[0], "a pushed index lacks platforms; their pulls fail until they are pushed");
        Ok(digests.len())
    }

    async fn was_just_deleted(&self, repository: &RepositoryName, digests: &[Digest]) -> Result<bool, Error> {
        let gc = self.gc.clone();
        let repository = repository.clone();
        let digests = digests.to_vec();
        let search = move || gc.was_just_deleted(&repository, &digests);
        self.local.runtime.blocking("look for deletions", search).await?
    }
}

/// The tags of a request without duplicates. The tag from the URL path comes first.
fn wanted_tags(request: &PutRequest) -> Result<Vec<Tag>, Error> {
    if request.tags.len() > TAGS_PER_PUT_MAX {
        return Err(Error::TooManyTags { limit: TAGS_PER_PUT_MAX });
    }
    let mut tags: Vec<Tag> = Vec::with_capacity(request.tags.len() + 1);
    if let Reference::Tag(tag) = &request.reference {
        tags.push(tag.clone());
    }
    for tag in &request.tags {
        if !tags.contains(tag) {
            tags.push(tag.clone());
        }
    }
    Ok(tags)
}

/// Hashes and parses a manifest.
fn prepare(bytes: &Bytes, content_type: Option<&str>, reference: &Reference) -> Result<Prepared, Error> {
    let digest = match reference {
        Reference::Tag(_) => Digest::of(Algorithm::Sha256, bytes),
        Reference::Digest(digest) => {
            let computed = Digest::of(digest.algorithm(), bytes);
            if computed != *digest {
                return Err(Error::DigestInvalid(format!(
                    "the manifest has the digest {computed}, not {digest}"
                )));
            }
            computed
        }
    };
    let parsed = ParsedManifest::parse(bytes, content_type).map_err(|error| match error {
        ManifestError::TooLarge(_) => Error::ManifestTooLarge,
        other => Error::ManifestInvalid(other.to_string()),
    })?;
    Ok(Prepared { digest, parsed })
}

impl Pusher {
    /// Whether an immutable tag points to this manifest already, so that pushing it again changes nothing.
    ///
    /// A repeated push leaves the tag unchanged on every kind of node. This matters in a swarm, where the earliest push
    /// wins a conflict: with a new push time, the tag could lose against a later push at a member without the rule.
    async fn keeps_immutable_tag(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        digest: &Digest,
    ) -> Result<bool, Error> {
        if !self.local.settings().is_immutable(repository, tag) {
            return Ok(false);
        }
        let view = self.local.view()?;
        let Some(Member { node, accounts }) = view.member()? else {
            return Ok(view.tag(repository, tag)?.as_ref() == Some(digest));
        };
        let known = view.change(repository, &Reference::Tag(tag.clone()))?;
        let Some(known) = known.filter(|known| known.target.as_ref() == Some(digest)) else {
            return Ok(false);
        };
        // Members that require logins ignore a change that was made before this node required logins (`accounts`). If
        // that setting has changed, record the change again, one millisecond later.
        if known.accounts != accounts {
            let pushed_ms = view.tagged_since(repository, tag, digest)?.unwrap_or(0).max(known.stamp.time_ms);
            drop(view);
            let stamp = Stamp { time_ms: pushed_ms + 1, node };
            let changes = vec![NameChange { stamp, accounts, signature: None, ..known }];
            Box::pin(self.local.submit(Command::MergeChanges { changes })).await??;
        }
        Ok(true)
    }

    /// Points a tag to a manifest of the repository. The manifest may be on any member. Returns whether other members
    /// have the tag too.
    pub fn set_tag<'a>(
        &'a self,
        repository: &'a RepositoryName,
        tag: &'a Tag,
        digest: &'a Digest,
    ) -> BoxFuture<'a, Result<Copies, Error>> {
        Box::pin(async move {
            self.local.writable()?;
            let _admission = self.local.admit(repository).await?;
            let _announced = self
                .fetcher
                .names
                .before_change(repository, vec![Reference::Tag(tag.clone())], Some(digest))
                .await?;
            let context = RequestContext::by_owner(repository);
            self.reader.copy_manifest_of_members(&context, digest).await?;
            let facts = self.local.view()?.facts(repository, digest)?.unwrap_or_default();
            match self.require_layers(&context, digest, &facts).await {
                // A member that has pulled only the manifest still has it after the other members have collected the
                // image.
                Err(Error::ManifestBlobUnknown(_))
                    if self.local.view()?.member()?.is_some()
                        && !self.reader.is_known_as_pushed(repository, digest)? =>
                {
                    return Err(Error::ManifestUnknown);
                }
                required => required?,
            }
            self.replicas.renew_platforms(repository, &facts).await?;
            let immutable = self.local.settings().is_immutable(repository, tag);
            if let Some(cluster) = self.local.membership()
                && immutable
                && self.local.ledger.is_replicated()
            {
                // The check below may return without submitting a command, so this member's tables must be current.
                cluster.catch_up().await?;
            }
            let reservation =
                Reservation::of(&self.local, &self.fetcher, repository, std::slice::from_ref(tag), digest)
                    .await?;
            if self.keeps_immutable_tag(repository, tag, digest).await? {
                return self.complete(repository, digest, std::slice::from_ref(tag), None).await;
            }
            // As in `store_manifest`, protect a tag that is pushed again from a concurrent retention run.
            let repeated = self.local.repeated_tags(repository, digest, std::slice::from_ref(tag))?;
            let command = Command::SetTag {
                repository: repository.clone(),
                tag: tag.clone(),
                digest: digest.clone(),
                immutable,
            };
            let expiry_guard = self.local.expiry.read().await;
            if immutable {
                // Submit under the repository's lock, with an empty check. The ledger checks the tag itself, but a
                // concurrent deletion of the manifest looks for immutable tags under that lock, and must not miss this
                // tag.
                let (local, repository) = (self.local.clone(), repository.clone());
                let write =
                    async move { local.submit_checked("tag set", repository, command, |_, _| Ok(())).await };
                reservation.commit(&self.local, write).await?;
            } else {
                self.local.submit(command).await??;
            }
            drop(expiry_guard);
            self.replicas.renew_push(repository, digest).await?;
            self.local.outlast_expiry(repository, digest, repeated).await?;
            self.local.statistics.push(Content::Tag);
            self.complete(repository, digest, std::slice::from_ref(tag), None).await
        })
    }
}
