//! The object store: its parts, and how records are found, written and removed.

mod entries;

use std::sync::Arc;

use dockless_meta::TagCondition;
use dockless_meta::view::View;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::{
    Access, Action, Caller, ClientInfo, Copies, Error, Gate, Lookup, PutRequest, Registry, RequestContext,
    TagUse, Unknown,
};
use dockless_runtime::Runtime;
use dockless_runtime::entropy::hex_id;
use futures_util::lock::Mutex;
use s3s::{S3Request, S3Result, s3_error};

use crate::caller::AccessKey;
use crate::error::{of_ledger, of_registry};
use crate::locks::ObjectLocks;
use crate::name::{self, BUCKET};
use crate::record::{MANIFEST, ObjectRecord, Summary};
use crate::version::Versioning;

/// Random bytes that make a record unique.
pub(crate) const ID_BYTES: usize = 12;

/// The parts of an object store.
pub struct Parts {
    /// Keeps buckets and objects.
    pub registry: Registry,
    /// Users and their rights.
    pub access: Arc<Access>,
    /// Clock, tasks and randomness.
    pub runtime: Runtime,
    /// The access keys of the configuration.
    pub keys: Vec<AccessKey>,
    /// The host names of the service. `BUCKET.DOMAIN` addresses a bucket.
    pub domains: Vec<String>,
}

/// Finds, writes and removes the records of buckets. The operations of the protocol build on it.
pub(crate) struct ObjectStore {
    pub(crate) registry: Registry,
    pub(crate) runtime: Runtime,
    pub(crate) locks: ObjectLocks,
}

/// A bucket and who asks for something in it.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    pub(crate) caller: Caller,
    /// The permission that the caller's request needs.
    pub(crate) action: Action,
    pub(crate) repository: RepositoryName,
    pub(crate) versioning: Versioning,
    /// Whether the bucket has lifecycle rules.
    pub(crate) has_rules: bool,
    /// Whether its lists have been updated from other nodes, which happens once for each request.
    pub(crate) gathered: Arc<Mutex<bool>>,
}

impl Place {
    pub(crate) fn keeps_versions(&self) -> bool {
        self.versioning != Versioning::Never
    }

    pub(crate) fn gate<'a>(&'a self, registry: &'a Registry) -> Gate<'a> {
        registry.gate(&self.caller).with_permission(self.action).for_data()
    }

    pub(crate) fn context(&self) -> RequestContext {
        RequestContext { principal: self.caller.principal(), ..RequestContext::anonymous(&self.repository) }
    }
}

/// A record with the manifest that holds it.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    pub(crate) digest: Digest,
    pub(crate) record: ObjectRecord,
}

impl Found {
    pub(crate) fn summary(&self) -> (&Digest, &Summary) {
        (&self.digest, &self.record.summary)
    }
}

/// The caller of a request, whose signature was checked.
pub(crate) fn caller<T>(request: &S3Request<T>) -> S3Result<Caller> {
    request.extensions.get::<Caller>().cloned().ok_or_else(|| s3_error!(AccessDenied))
}

impl ObjectStore {
    pub(crate) fn view(&self) -> S3Result<View> {
        self.registry.stored().view().map_err(of_registry)
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.runtime.clock.unix_ms()
    }

    pub(crate) fn new_id(&self) -> String {
        hex_id(&*self.runtime.entropy, ID_BYTES)
    }

    /// A bucket in which the caller may do something. Who may not learns nothing about whether it exists.
    pub(crate) async fn place(&self, caller: &Caller, bucket: &str, action: Action) -> S3Result<Place> {
        let repository = name::repository(bucket)?;
        if !caller.may(&repository, action) {
            let who = caller.subject();
            return Err(s3_error!(AccessDenied, "{who} may not {} in this bucket", action.as_str()));
        }
        self.registry.contents().confirm_cluster().await.map_err(of_registry)?;
        let found = self.find_bucket(&repository, bucket).await?;
        let found = found.ok_or_else(|| s3_error!(NoSuchBucket, "there is no bucket {bucket}"))?;
        let (versioning, has_rules) = (Versioning::parse(&found.versioning), found.has_rules);
        let gathered = Arc::default();
        Ok(Place { caller: caller.clone(), action, repository, versioning, has_rules, gathered })
    }

    /// The bucket of a repository; `None` for one of images. Fails if this node cannot confirm it.
    pub(crate) async fn find_bucket(
        &self,
        repository: &RepositoryName,
        bucket: &str,
    ) -> S3Result<Option<Summary>> {
        let tag = name::tag(BUCKET, bucket, "");
        let context = RequestContext::by_owner(repository);
        let name = Reference::Tag(tag.clone());
        let lookup = self.registry.owner_gate().lookup(&context, &name, TagUse::Record).await;
        if lookup.and_then(Lookup::optional).map_err(of_registry)?.is_none() {
            return Ok(None);
        }
        let listed = self.view()?.objects(repository, BUCKET, bucket, b"", 1).map_err(of_ledger)?;
        if let Some(entry) = listed.first() {
            return Ok(Some(Summary::parse(&entry.summary)?));
        }
        let found = self.bucket_record(repository, &tag).await?;
        Ok(found.map(|found| found.record.summary))
    }

    /// A record by its class, name and version.
    pub(crate) async fn find(
        &self,
        place: &Place,
        class: &str,
        name: &str,
        version: &str,
    ) -> S3Result<Option<Found>> {
        self.read_record(place.gate(&self.registry), &place.context(), &name::tag(class, name, version)).await
    }

    /// The record with the settings of a bucket. The node needs them for every request, whoever sent it.
    pub(crate) async fn bucket_record(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
    ) -> S3Result<Option<Found>> {
        self.read_record(self.registry.owner_gate().for_data(), &RequestContext::by_owner(repository), tag)
            .await
    }

    /// The record of a tag, from this node or from another one.
    async fn read_record(
        &self,
        gate: Gate<'_>,
        context: &RequestContext,
        tag: &Tag,
    ) -> S3Result<Option<Found>> {
        let reference = Reference::Tag(tag.clone());
        let mut before = None;
        loop {
            // By its tag, because the manifest that it pointed to a moment ago may have been replaced and deleted.
            match gate.manifest(context, &reference, ClientInfo::default()).await {
                Ok((manifest, _)) => {
                    let record = ObjectRecord::parse(&manifest.bytes)?;
                    return Ok(Some(Found { digest: manifest.digest, record }));
                }
                // The same can happen at the node that has it.
                Err(Error::ManifestUnknown | Error::NameUnknown) => {
                    let target = self
                        .registry
                        .stored()
                        .latest_target(&context.repository, tag)
                        .map_err(of_registry)?;
                    if target.is_none() || target == before {
                        return Ok(None);
                    }
                    before = target;
                }
                Err(error) => return Err(of_registry(error)),
            }
        }
    }

    /// The record of an entry of a list; `None` if it has been replaced since.
    pub(crate) async fn record(&self, place: &Place, digest: &Digest) -> S3Result<Option<ObjectRecord>> {
        let reference = Reference::Digest(digest.clone());
        match place.gate(&self.registry).manifest(&place.context(), &reference, ClientInfo::default()).await {
            Ok((manifest, _)) => Ok(Some(ObjectRecord::parse(&manifest.bytes)?)),
            Err(Error::ManifestUnknown) => Ok(None),
            Err(error) => Err(of_registry(error)),
        }
    }

    /// Writes a record, durably, in place of the one with the same class, name and version.
    pub(crate) async fn write(
        &self,
        place: &Place,
        class: &str,
        version: &str,
        record: &ObjectRecord,
        only_if: Option<TagCondition>,
    ) -> S3Result<()> {
        let tag = name::tag(class, &record.name, version);
        self.confirm_change(place, &Reference::Tag(tag.clone())).await?;
        let before = self.view()?.tag(&place.repository, &tag).map_err(of_ledger)?;
        let request = PutRequest {
            reference: Reference::Tag(tag),
            tags: Vec::new(),
            content_type: Some(MANIFEST.to_owned()),
            bytes: record.to_manifest(),
            if_match: only_if,
        };
        self.put(place, request).await?;
        if let Some(before) = before {
            // If this fails, garbage collection removes it later.
            if let Err(error) = self.registry.deleter().delete_manifest(&place.repository, &before).await {
                tracing::debug!(%error, "cannot delete the replaced version of an object yet");
            }
        }
        Ok(())
    }

    /// A record may be replaced without being known, but not by a node whose change others would not see.
    async fn confirm_change(&self, place: &Place, tag: &Reference) -> S3Result<()> {
        let context = place.context();
        match place.gate(&self.registry).lookup(&context, tag, TagUse::Record).await.map_err(of_registry)? {
            Lookup::Unknown(why @ Unknown::Unconfirmed(_)) => Err(of_registry(why.into())),
            _ => Ok(()),
        }
    }

    /// Stores the manifest of a record. Fails if this node was cut off before another member got it.
    pub(crate) async fn put(&self, place: &Place, request: PutRequest) -> S3Result<Digest> {
        let tag = request.reference.clone();
        let context = place.context();
        let done = place.gate(&self.registry).put_record(&context, request).await.map_err(of_registry)?;
        if done.copies == Copies::OnlyHere {
            self.confirm_change(place, &tag).await?;
        }
        Ok(done.digest)
    }

    /// Removes a record; false if it was gone already.
    pub(crate) async fn remove(&self, place: &Place, digest: &Digest) -> S3Result<bool> {
        match self.registry.deleter().delete_manifest(&place.repository, digest).await {
            Ok(()) => Ok(true),
            Err(Error::ManifestUnknown) => Ok(false),
            Err(error) => Err(of_registry(error)),
        }
    }

    /// Waits until the deletions in a bucket would outlast this machine. An object that is already absent needs this
    /// too: an earlier attempt may have deleted it only here.
    pub(crate) async fn secure_deletions(&self, place: &Place) -> S3Result<()> {
        self.registry.deleter().await_copies(&place.repository).await.map_err(of_registry)
    }
}
