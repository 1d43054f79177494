//! Buckets and the lists of their objects.

use std::collections::BTreeSet;
use std::sync::Arc;

use dockless_oci::digest::Algorithm;
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::{Action, Caller, Checked, TagUse};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use s3s::dto::{
    Bucket, CommonPrefix, CreateBucketInput, CreateBucketOutput, DeleteBucketInput, DeleteBucketOutput,
    EncodingType, GetBucketLocationInput, GetBucketLocationOutput, HeadBucketInput, HeadBucketOutput,
    ListBucketsInput, ListBucketsOutput, ListObjectsInput, ListObjectsOutput, ListObjectsV2Input,
    ListObjectsV2Output, Object, ObjectStorageClass, Owner,
};
use s3s::region::Region;
use s3s::{S3Error, S3Request, S3Response, S3Result, s3_error};

use crate::delete::AT_ONCE;
use crate::error::{of_ledger, of_registry};
use crate::listing::{self, ITEMS_MAX, Item, Query};
use crate::multipart::Multipart;
use crate::name::{self, BUCKET, FRAGMENT, NAMESPACE, OBJECT, UPLOAD};
use crate::record::{EMPTY_BYTES, Head, ObjectRecord, Summary};
use crate::store::{ObjectStore, Place, caller};
use crate::version::Versioning;

/// Repositories that are read from the ledger at once.
const BUCKETS_PAGE: usize = 1_000;

/// The most buckets that one list shows. They are few, because each can have any number of objects.
const BUCKETS_MAX: usize = 10_000;

/// Creates, deletes and lists buckets.
pub(crate) struct Buckets {
    pub(crate) store: Arc<ObjectStore>,
    pub(crate) multipart: Arc<Multipart>,
}

impl Buckets {
    pub(crate) async fn create_bucket(
        &self,
        request: S3Request<CreateBucketInput>,
    ) -> S3Result<S3Response<CreateBucketOutput>> {
        let caller: Caller = caller(&request)?;
        let bucket = request.input.bucket;
        let constraint = request.input.create_bucket_configuration.and_then(|all| all.location_constraint);
        // Clients sign for the region that a bucket reports, and s3cmd names `US`, which no signature may have.
        let region = match &constraint {
            Some(named) if named.as_str().parse::<Region>().is_ok() => named.as_str(),
            _ => "",
        };
        // No error if it exists, as in the default region of Amazon.
        self.ensure_bucket(&caller, &bucket, region).await?;
        Ok(S3Response::new(CreateBucketOutput { location: Some(format!("/{bucket}")) }))
    }

    /// Creates a bucket; false if there is one of this name.
    pub(crate) async fn ensure_bucket(&self, caller: &Caller, bucket: &str, region: &str) -> S3Result<bool> {
        let repository = name::repository(bucket)?;
        if !caller.may(&repository, Action::Push) {
            let who = caller.subject();
            return Err(s3_error!(
                AccessDenied,
                "{who} may not push to {repository}, so may not create this bucket"
            ));
        }
        if self.store.find_bucket(&repository, bucket).await?.is_some() {
            return Ok(false);
        }
        let caller = caller.clone();
        let place = Place {
            action: Action::Push,
            caller,
            repository,
            versioning: Versioning::Never,
            has_rules: false,
            gathered: Arc::default(),
        };
        self.put_empty_configuration(&place).await?;
        let head = Head { id: self.store.new_id(), region: region.to_owned(), ..Head::default() };
        let summary = Summary { time_ms: self.store.now_ms(), ..Summary::default() };
        let record = ObjectRecord { name: bucket.to_owned(), summary, head, pieces: Vec::new() };
        self.store.write(&place, BUCKET, "", &record, None).await?;
        Ok(true)
    }

    /// Stores the blob that the manifests of all objects refer to.
    async fn put_empty_configuration(&self, place: &Place) -> S3Result<()> {
        let Place { caller, repository, .. } = place;
        let begun =
            self.store.registry.uploads().begin_upload(caller, repository, Some(Algorithm::Sha256)).await;
        let id = begun.map_err(of_registry)?.id;
        let mut writer = self
            .store
            .registry
            .uploads()
            .append(caller, repository, &id, Some(0))
            .await
            .map_err(of_registry)?;
        writer.write(EMPTY_BYTES.into()).await.map_err(|error| of_registry(error.into()))?;
        writer.close().await.map_err(|error| of_registry(error.into()))?;
        let digest = Digest::sha256(EMPTY_BYTES);
        self.store.registry.uploads().finish(caller, repository, &id, &digest).await.map_err(of_registry)?;
        Ok(())
    }

    pub(crate) async fn delete_bucket(
        &self,
        request: S3Request<DeleteBucketInput>,
    ) -> S3Result<S3Response<DeleteBucketOutput>> {
        let caller: Caller = caller(&request)?;
        let bucket = request.input.bucket;
        let place = self.store.place(&caller, &bucket, Action::Delete).await?;
        if !self.store.entries(&place, OBJECT, "", b"", 1).await?.is_empty() {
            return Err(s3_error!(BucketNotEmpty, "delete the objects in {bucket} first"));
        }
        loop {
            let uploads = self.store.entries(&place, UPLOAD, "", b"", ITEMS_MAX).await?;
            if uploads.is_empty() {
                break;
            }
            for upload in uploads {
                self.store.remove(&place, &upload.digest).await?;
                self.multipart.remove_parts(&place, &upload.version).await?;
            }
        }
        loop {
            let fragments = self.store.entries(&place, FRAGMENT, "", b"", ITEMS_MAX).await?;
            if fragments.is_empty() {
                break;
            }
            for fragment in fragments {
                self.store.remove(&place, &fragment.digest).await?;
            }
        }
        if let Some(found) = self.store.find(&place, BUCKET, &bucket, "").await? {
            self.store.remove(&place, &found.digest).await?;
        }
        Ok(S3Response::with_status(DeleteBucketOutput::default(), http::StatusCode::NO_CONTENT))
    }

    pub(crate) async fn head_bucket(
        &self,
        request: &S3Request<HeadBucketInput>,
    ) -> S3Result<S3Response<HeadBucketOutput>> {
        self.store.place(&caller(request)?, &request.input.bucket, Action::Pull).await?;
        Ok(S3Response::new(HeadBucketOutput::default()))
    }

    /// Reports the region that the bucket was created with. Requests may be signed for any region.
    pub(crate) async fn bucket_location(
        &self,
        request: &S3Request<GetBucketLocationInput>,
    ) -> S3Result<S3Response<GetBucketLocationOutput>> {
        let bucket = &request.input.bucket;
        let place = self.store.place(&caller(request)?, bucket, Action::Pull).await?;
        let found = self.store.bucket_record(&place.repository, &name::tag(BUCKET, bucket, "")).await?;
        let region = found.map(|found| found.record.head.region).filter(|region| !region.is_empty());
        Ok(S3Response::new(GetBucketLocationOutput { location_constraint: region.map(Into::into) }))
    }

    pub(crate) async fn list_buckets(
        &self,
        request: &S3Request<ListBucketsInput>,
    ) -> S3Result<S3Response<ListBucketsOutput>> {
        let caller: Caller = caller(request)?;
        let bucket = |(name, summary): (String, Summary)| Bucket {
            name: Some(name),
            creation_date: Some(summary.modified()),
            ..Bucket::default()
        };
        let input = &request.input;
        let prefix = input.prefix.as_deref().unwrap_or_default();
        let after = input.continuation_token.as_deref().map(from_token).transpose()?.unwrap_or_default();
        let most = match input.max_buckets {
            Some(most) => usize::try_from(most).ok().filter(|most| *most > 0),
            None => Some(BUCKETS_MAX),
        };
        let most = most.ok_or_else(|| s3_error!(InvalidArgument, "max-buckets must be at least 1"))?;
        let listed = self.buckets(&caller).await?;
        let mut buckets =
            self.store.registry.contents().confirmed(listed, TagUse::Record).map_err(of_registry)?;
        buckets.retain(|(name, _)| name.starts_with(prefix) && *name > after);
        let more = buckets.len() > most;
        buckets.truncate(most);
        let last = buckets.last().filter(|_| more).map(|(name, _)| to_token(name));
        Ok(S3Response::new(ListBucketsOutput {
            buckets: Some(buckets.into_iter().map(bucket).collect()),
            owner: Some(owner(&caller)),
            continuation_token: last,
            prefix: input.prefix.clone(),
        }))
    }

    /// The buckets that a caller may read.
    pub(crate) async fn buckets(&self, caller: &Caller) -> S3Result<Checked<Vec<(String, Summary)>>> {
        let elsewhere = self.store.registry.contents().repositories_of_members(NAMESPACE).await;
        let (elsewhere, completeness) = elsewhere.map_err(of_registry)?.with_gap();
        let mut repositories: BTreeSet<RepositoryName> =
            elsewhere.into_iter().filter(|repository| name::bucket(repository).is_some()).collect();
        let view = self.store.view()?;
        let mut after = NAMESPACE.to_owned();
        while repositories.len() < BUCKETS_MAX {
            let page = view.repositories(Some(&after), BUCKETS_PAGE).map_err(of_ledger)?;
            let Some(last) = page.last().filter(|last| last.as_str().starts_with(NAMESPACE)) else {
                repositories.extend(page);
                break;
            };
            after = last.as_str().to_owned();
            repositories.extend(page);
        }
        repositories.retain(|repository| caller.may(repository, Action::Pull));
        let finding = repositories.into_iter().map(|repository| async move {
            let Some(bucket) = name::bucket(&repository) else { return Ok(None) };
            let found = self.store.find_bucket(&repository, bucket).await?;
            Ok::<_, S3Error>(found.map(|found| (bucket.to_owned(), found)))
        });
        let found: Vec<_> = stream::iter(finding).buffered(AT_ONCE).try_collect().await?;
        Ok(Checked::new(found.into_iter().flatten().take(BUCKETS_MAX).collect(), completeness))
    }

    pub(crate) async fn list(
        &self,
        request: &S3Request<ListObjectsInput>,
    ) -> S3Result<S3Response<ListObjectsOutput>> {
        let input = &request.input;
        let place = self.store.place(&caller(request)?, &input.bucket, Action::Pull).await?;
        let limit = limit(input.max_keys)?;
        let query = Query {
            prefix: input.prefix.as_deref().unwrap_or_default(),
            delimiter: input.delimiter.as_deref().filter(|delimiter| !delimiter.is_empty()),
            after: input.marker.as_deref().filter(|marker| !marker.is_empty()),
            limit,
        };
        let page = self.store.page(&place, query, false).await?;
        let encoding = Encoding::new(input.encoding_type.as_ref())?;
        let next_marker = page.next.as_deref().map(|next| encoding.apply(next));
        let (contents, common_prefixes) = encoding.items(page.items, Some(&owner(&place.caller)))?;
        Ok(S3Response::new(ListObjectsOutput {
            name: Some(input.bucket.clone()),
            // Not encoded, because clients do not decode it.
            prefix: Some(query.prefix.to_owned()),
            marker: Some(encoding.apply(query.after.unwrap_or_default())),
            max_keys: input.max_keys.or(Some(ITEMS_MAX as i32)),
            is_truncated: Some(next_marker.is_some()),
            contents,
            common_prefixes,
            delimiter: query.delimiter.map(|delimiter| encoding.apply(delimiter)),
            next_marker,
            encoding_type: input.encoding_type.clone(),
            request_charged: None,
        }))
    }

    pub(crate) async fn list_v2(
        &self,
        request: &S3Request<ListObjectsV2Input>,
    ) -> S3Result<S3Response<ListObjectsV2Output>> {
        let input = &request.input;
        let place = self.store.place(&caller(request)?, &input.bucket, Action::Pull).await?;
        let limit = limit(input.max_keys)?;
        let token = input.continuation_token.as_deref().map(from_token).transpose()?;
        let query = Query {
            prefix: input.prefix.as_deref().unwrap_or_default(),
            delimiter: input.delimiter.as_deref().filter(|delimiter| !delimiter.is_empty()),
            after: token.as_deref().or(input.start_after.as_deref()).filter(|after| !after.is_empty()),
            limit,
        };
        let page = self.store.page(&place, query, false).await?;
        let encoding = Encoding::new(input.encoding_type.as_ref())?;
        let next = page.next.as_deref().map(to_token);
        let key_count = i32::try_from(page.items.len()).ok();
        let owner = input.fetch_owner.unwrap_or_default().then(|| owner(&place.caller));
        let (contents, common_prefixes) = encoding.items(page.items, owner.as_ref())?;
        Ok(S3Response::new(ListObjectsV2Output {
            name: Some(input.bucket.clone()),
            prefix: Some(encoding.apply(query.prefix)),
            max_keys: input.max_keys.or(Some(ITEMS_MAX as i32)),
            key_count,
            continuation_token: input.continuation_token.clone(),
            is_truncated: Some(next.is_some()),
            next_continuation_token: next,
            contents,
            common_prefixes,
            delimiter: query.delimiter.map(|delimiter| encoding.apply(delimiter)),
            encoding_type: input.encoding_type.clone(),
            start_after: input.start_after.as_deref().map(|after| encoding.apply(after)),
            request_charged: None,
        }))
    }
}

/// The owner that responses name. Permissions do not depend on it.
pub(crate) fn owner(caller: &Caller) -> Owner {
    let name = caller.subject().to_owned();
    Owner { display_name: Some(name.clone()), id: Some(name) }
}

/// The size of a page.
pub(crate) fn limit(asked: Option<i32>) -> S3Result<usize> {
    let asked = asked.unwrap_or(ITEMS_MAX as i32);
    let limit = usize::try_from(asked)
        .map_err(|_| s3_error!(InvalidArgument, "the length of a list must not be negative"))?;
    Ok(limit.min(ITEMS_MAX))
}

/// A place in a list, in characters that every client passes on.
fn to_token(name: &str) -> String {
    dockless_oci::hex::encode(name.as_bytes())
}

fn from_token(token: &str) -> S3Result<String> {
    let name = dockless_oci::hex::decode(token).and_then(|bytes| String::from_utf8(bytes).ok());
    name.ok_or_else(|| s3_error!(InvalidArgument, "the continuation token is invalid"))
}

/// How names are written in a list.
#[derive(Clone, Copy)]
pub(crate) struct Encoding {
    url: bool,
}

/// Objects and common prefixes; `None` if there are none.
type Listed = (Option<Vec<Object>>, Option<Vec<CommonPrefix>>);

impl Encoding {
    pub(crate) fn new(asked: Option<&EncodingType>) -> S3Result<Self> {
        match asked.map(EncodingType::as_str) {
            None | Some("") => Ok(Self { url: false }),
            Some("url") => Ok(Self { url: true }),
            Some(_) => Err(s3_error!(InvalidArgument, "the only encoding type is url")),
        }
    }

    pub(crate) fn apply(self, name: &str) -> String {
        if self.url { listing::encode(name) } else { name.to_owned() }
    }

    fn items(self, items: Vec<Item>, owner: Option<&Owner>) -> S3Result<Listed> {
        let (mut objects, mut prefixes) = (Vec::new(), Vec::new());
        for item in items {
            match item {
                Item::Prefix(prefix) => prefixes.push(CommonPrefix { prefix: Some(self.apply(&prefix)) }),
                Item::Object(entry) => {
                    let summary = Summary::parse(&entry.summary)?;
                    objects.push(Object {
                        key: Some(self.apply(&entry.name)),
                        size: i64::try_from(summary.size).ok(),
                        e_tag: Some(summary.etag()),
                        last_modified: Some(summary.modified()),
                        owner: owner.cloned(),
                        storage_class: Some(ObjectStorageClass::from_static(ObjectStorageClass::STANDARD)),
                        ..Object::default()
                    });
                }
            }
        }
        Ok((Some(objects), Some(prefixes)))
    }
}
