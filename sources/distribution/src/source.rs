//! The storage of the old registry as a source.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dockless_fetch::{
    LeftInPlace, Manifest, Principal, RequestContext, Source, SourceBlob, SourceError, SourceKind,
    SourceStatus, SourceTraits, Swept, verified_blob,
};
use dockless_meta::{BinContent, BinScope, Ledger, LedgerError};
use dockless_oci::distribution::blob_path;
use dockless_oci::distribution::tag_link;
use dockless_oci::index::listed_referrers;
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName, Tag};
use dockless_registry::signature_tags;
use dockless_runtime::{Clock, async_trait};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, watch};

use crate::files::Files;
use crate::record::{RepositoryItem, TakeoverLog};
use crate::storage::{Repository, Storage};
use crate::sweep::{Sweep, Witness};

/// The entries of the bin that are read at once.
const PAGE: usize = 1_000;

/// Serves what the node's own registry lacks from the old storage, unless it was taken over and then deleted.
pub struct OldRegistry {
    traits: SourceTraits,
    clock: Arc<dyn Clock>,
    pub(crate) storage: Arc<Storage>,
    pub(crate) record: Arc<TakeoverLog>,
    pub(crate) ledger: Arc<dyn Ledger>,
    /// The name of the upstream, if the old registry was its cache.
    cache_of: Option<String>,
    /// The repositories with images that are not taken over.
    pending: OnceCell<Mutex<BTreeSet<RepositoryName>>>,
    /// Whether it may have tags and manifests that the ledger lacks.
    pub(crate) has_names: AtomicBool,
    /// Whether images in the ledger have their layers only here.
    pub(crate) has_layers: AtomicBool,
    /// Whether the first attempt to take the images over has ended.
    pub(crate) was_tried: watch::Sender<bool>,
}

impl OldRegistry {
    /// `place` names the storage in messages. Of a registry that was the `cache_of` an upstream, only the blobs are served
    /// in place. Its tags may be outdated, so they become copies of a mirror, which the node checks.
    ///
    /// # Errors
    /// If the ledger cannot be read.
    pub fn new(
        clock: Arc<dyn Clock>,
        place: &str,
        files: Arc<Files>,
        record: Arc<TakeoverLog>,
        ledger: Arc<dyn Ledger>,
        cache_of: Option<String>,
    ) -> Result<Arc<Self>, LedgerError> {
        record.load(&*ledger)?;
        Ok(Arc::new(Self {
            traits: SourceTraits::new(format!("old registry {place}"), SourceKind::Beside),
            clock,
            storage: Arc::new(Storage { files }),
            record,
            ledger,
            cache_of,
            pending: OnceCell::new(),
            has_names: AtomicBool::new(true),
            has_layers: AtomicBool::new(false),
            was_tried: watch::Sender::new(false),
        }))
    }

    pub(crate) fn is_cache(&self) -> bool {
        self.cache_of.is_some()
    }

    fn serves_names(&self) -> bool {
        !self.is_cache() && self.has_names.load(Ordering::Relaxed)
    }

    /// `None` if its name at this node would be too long.
    pub(crate) fn repository(&self, old: RepositoryName) -> Option<Repository> {
        let own = match &self.cache_of {
            Some(upstream) => RepositoryName::parse(&format!("{upstream}/{old}")).ok()?,
            None => old.clone(),
        };
        Some(Repository { old, own })
    }

    /// Makes the entries of the record durable.
    pub(crate) async fn save_record(&self) -> Result<(), SourceError> {
        if let Files::Bucket(_) = *self.storage.files {
            self.record.copy_to(&*self.ledger).await.map_err(unavailable)?;
        }
        self.record.save().await.map_err(unavailable)
    }

    /// Whether a tag that is not taken over yet was pushed to this node and deleted, since the old registry has set it.
    pub(crate) async fn was_withdrawn(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
    ) -> Result<bool, SourceError> {
        let Some(deleted_ms) = self.deleted_ms(repository, tag).map_err(unavailable)? else {
            return Ok(false);
        };
        let set_ms = self.storage.files.modified_ms(&tag_link(repository, tag)).await;
        Ok(set_ms.is_none_or(|set_ms| set_ms <= deleted_ms))
    }

    /// When a tag was last deleted, if it is in the bin.
    fn deleted_ms(&self, repository: &RepositoryName, wanted: &Tag) -> Result<Option<u64>, LedgerError> {
        let (view, scope) = (self.ledger.view()?, BinScope::Repository(repository.clone()));
        let (mut after, mut latest) = (None, None);
        loop {
            let page = view.bin().entries(&scope, after.as_deref(), PAGE)?;
            let Some(last) = page.last() else { return Ok(latest) };
            after = Some(last.key());
            for entry in &page {
                if matches!(&entry.content, BinContent::Tag { tag, .. } if tag == wanted) {
                    latest = latest.max(Some(entry.time.deleted_ms()));
                }
            }
        }
    }

    /// The repositories are listed once, as the old registry no longer runs.
    pub(crate) async fn pending(&self) -> Result<&Mutex<BTreeSet<RepositoryName>>, SourceError> {
        self.pending.get_or_try_init(|| async { self.storage.repositories().await.map(Mutex::new) }).await
    }

    /// The ledger is asked too, because the entry may have been taken over since the request looked there.
    fn is_deleted(
        &self,
        repository: &RepositoryName,
        entry: RepositoryItem<'_>,
    ) -> Result<bool, SourceError> {
        let is_absent = || -> Result<bool, LedgerError> {
            let view = self.ledger.view()?;
            Ok(match entry {
                RepositoryItem::Tag(tag, digest) => view.tag(repository, tag)?.as_ref() != Some(digest),
                RepositoryItem::Manifest(digest) => view.manifest_head(repository, digest)?.is_none(),
                RepositoryItem::Blob(digest) => view.blob(repository, digest)?.is_none(),
                RepositoryItem::LayersInPlace => false,
            })
        };
        Ok(self.record.has(repository, entry) && is_absent().map_err(unavailable)?)
    }

    async fn resolve(&self, repository: &RepositoryName, tag: &Tag) -> Result<Option<Digest>, SourceError> {
        let Some(digest) = self.storage.tag(repository, tag).await? else { return Ok(None) };
        let entry = RepositoryItem::Tag(tag, &digest);
        let is_deleted = if self.record.has(repository, entry) {
            self.is_deleted(repository, entry)?
        } else {
            self.was_withdrawn(repository, tag).await?
        };
        Ok((!is_deleted).then_some(digest))
    }

    /// The name of a repository in the old storage.
    fn old_name(&self, repository: &RepositoryName) -> Option<RepositoryName> {
        let Some(upstream) = &self.cache_of else { return Some(repository.clone()) };
        RepositoryName::parse(repository.as_str().strip_prefix(upstream)?.strip_prefix('/')?).ok()
    }
}

#[async_trait]
impl Source for OldRegistry {
    fn traits(&self) -> &SourceTraits {
        &self.traits
    }

    fn is_present(&self) -> bool {
        self.has_names.load(Ordering::Relaxed) || self.has_layers.load(Ordering::Relaxed)
    }

    async fn manifest(
        &self,
        RequestContext { repository, .. }: &RequestContext,
        reference: &Reference,
    ) -> Result<Option<Manifest>, SourceError> {
        let digest = match reference {
            _ if !self.serves_names() => None,
            Reference::Tag(tag) => self.resolve(repository, tag).await?,
            Reference::Digest(digest) => Some(digest.clone()),
        };
        match digest {
            Some(digest) if !self.is_deleted(repository, RepositoryItem::Manifest(&digest))? => {
                Ok(self.storage.manifest(repository, &digest).await?.map(|(manifest, _)| manifest))
            }
            _ => Ok(None),
        }
    }

    async fn blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Option<SourceBlob>, SourceError> {
        let Some(repository) = self.old_name(&context.repository) else { return Ok(None) };
        if self.is_deleted(&context.repository, RepositoryItem::Blob(digest))? {
            return Ok(None);
        }
        let Some(size) = self.storage.blob_size(&repository, digest).await? else { return Ok(None) };
        let file = (self.storage.clone(), blob_path(digest));
        Ok(Some(SourceBlob::InPlace(verified_blob(digest.clone(), size, move |offset| {
            let (storage, name) = file.clone();
            Box::pin(async move { storage.files.stream(&name, offset).await })
        }))))
    }

    /// distribution has no API for referrers, so clients have listed them under a tag. Once an image is taken over, the
    /// ledger knows them.
    async fn referrers_in_place(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Result<Vec<Descriptor>, SourceError> {
        let Some(tag) = signature_tags(subject).into_iter().next() else { return Ok(Vec::new()) };
        let context = RequestContext::by_owner(repository);
        let Some(index) = self.manifest(&context, &Reference::Tag(tag)).await? else { return Ok(Vec::new()) };
        let mut referrers = Vec::new();
        for referrer in listed_referrers(&index.bytes) {
            if !self.is_deleted(repository, RepositoryItem::Manifest(&referrer.digest))? {
                referrers.push(referrer);
            }
        }
        Ok(referrers)
    }

    async fn tags(
        &self,
        RequestContext { repository, .. }: &RequestContext,
    ) -> Result<Option<Vec<Tag>>, SourceError> {
        if !self.serves_names() {
            return Ok(None);
        }
        let mut tags = Vec::new();
        for tag in self.storage.tags(repository).await? {
            // A link that cannot be read must not hide the other tags.
            if self.record.is_empty() || !matches!(self.resolve(repository, &tag).await, Ok(None)) {
                tags.push(tag);
            }
        }
        Ok((!tags.is_empty()).then_some(tags))
    }

    async fn hands_over(&self, repository: &RepositoryName) -> Result<bool, SourceError> {
        Ok(self.serves_names() && self.pending().await?.lock().contains(repository))
    }

    async fn repositories(&self, _: &Principal) -> Result<Vec<RepositoryName>, SourceError> {
        Ok(if self.is_cache() { Vec::new() } else { self.pending().await?.lock().iter().cloned().collect() })
    }

    async fn sweep(&self) -> Result<Swept, SourceError> {
        // What is not taken over cannot have been deleted, but the caller wants all to be considered.
        let _never_closed = self.was_tried.subscribe().wait_for(|was_tried| *was_tried).await.map(drop);
        let witness = Witness { record: &self.record, ledger: &*self.ledger, is_cache: self.is_cache() };
        let (found, invalid) = self.storage.all_repositories().await?;
        let count = found.len();
        let repositories = Vec::from_iter(found.into_iter().filter_map(|old| self.repository(old)));
        if !invalid.is_empty() || repositories.len() < count {
            return Err(SourceError::Refused(
                "a repository has a name that this node cannot use, so its layers are unknown; remove its folder".into(),
            ));
        }
        Sweep::new(&self.storage, witness).run(&repositories, self.clock.unix_ms()).await
    }

    async fn left_in_place(&self) -> Result<LeftInPlace, SourceError> {
        let repositories = self.repositories(&Principal::Owner).await?;
        Ok(LeftInPlace { repositories, has_layers: self.has_layers.load(Ordering::Relaxed) })
    }

    async fn status(&self) -> SourceStatus {
        SourceStatus { description: self.traits.label.clone(), ..SourceStatus::default() }
    }
}

fn unavailable(error: impl std::fmt::Display) -> SourceError {
    SourceError::Unavailable(error.to_string())
}
