//! Versions of objects.
//!
//! The tag `object.HASH` points to the latest version of an object, which may be a marker that it was deleted. In a bucket
//! with versions, each version has the tag `version.HASH.ID` as well, with ids that begin with the time, the newest first.
//! What was written without versions is the version `null`. It gets such a tag only when another version takes its place.

use std::sync::Arc;

use dockless_meta::{ObjectEntry, TagCondition};
use dockless_oci::{Digest, Reference, Tag};
use dockless_registry::{Action, Error, PutRequest};
use http::{HeaderMap, HeaderValue};
use s3s::dto::{
    BucketVersioningStatus, CommonPrefix, DeleteMarkerEntry, GetBucketVersioningInput,
    GetBucketVersioningOutput, ListObjectVersionsInput, ListObjectVersionsOutput, ObjectVersion,
    ObjectVersionStorageClass, PutBucketVersioningInput, PutBucketVersioningOutput,
};
use s3s::{S3Error, S3Request, S3Response, S3Result, s3_error};

use crate::bucket::{Encoding, limit, owner};
use crate::delete::DeleteIf;
use crate::error::{of_ledger, of_registry};
use crate::listing::{ITEMS_MAX, Item, Query};
use crate::name::{self, BUCKET, OBJECT, VERSION};
use crate::record::{Head, MANIFEST, ObjectRecord, Summary};
use crate::store::{Found, ObjectStore, Place, caller};

/// The id of a version that was written without versions.
const NULL: &str = "null";

/// Ends the tag of such a version.
const NULL_END: &str = "-null";

/// Digits of the time at the beginning of an id, and all digits of one.
const TIME_DIGITS: usize = 16;
const ID_DIGITS: usize = 24;

/// Versions of one object that are read at once.
const PAGE: usize = 100;

/// Whether a bucket keeps the versions of its objects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Versioning {
    /// It never did.
    #[default]
    Never,
    /// Each write makes a new version.
    Enabled,
    /// Writes replace the version `null`; the others stay.
    Suspended,
}

impl Versioning {
    pub(crate) fn parse(text: &str) -> Self {
        match text {
            BucketVersioningStatus::ENABLED => Self::Enabled,
            BucketVersioningStatus::SUSPENDED => Self::Suspended,
            _ => Self::Never,
        }
    }
}

/// What a deletion did.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Deleted {
    /// Whether a marker was written or removed.
    pub(crate) marker: bool,
    /// The version that was written or removed.
    pub(crate) version: Option<String>,
}

impl Summary {
    /// The id of the version for clients; `None` in a bucket without versions.
    pub(crate) fn version_id(&self, versioning: Versioning) -> Option<String> {
        match versioning {
            Versioning::Never => None,
            _ if self.version.is_empty() => Some(NULL.to_owned()),
            _ => Some(self.version.clone()),
        }
    }

    /// The id in the response to a write: that of a new version.
    pub(crate) fn written_id(&self, versioning: Versioning) -> Option<String> {
        self.version_id(versioning).filter(|_| versioning == Versioning::Enabled)
    }

    /// The last part of the version's own tag.
    fn version_tag(&self) -> String {
        match self.version.is_empty() {
            true => format!("{:0TIME_DIGITS$x}{NULL_END}", u64::MAX - self.time_ms),
            false => self.version.clone(),
        }
    }
}

/// The versions of objects, and the record of each bucket.
pub(crate) struct Versions {
    pub(crate) store: Arc<ObjectStore>,
}

impl Versions {
    /// The latest version of an object, or the one with this id.
    pub(crate) async fn object(&self, place: &Place, key: &str, version: Option<&str>) -> S3Result<Found> {
        name::check_key(key)?;
        let latest = self.store.find(place, OBJECT, key, "").await?;
        let Some(version) = version.filter(|version| !version.is_empty()) else {
            let latest = latest.ok_or_else(no_such_key)?;
            return if latest.record.summary.marker { Err(deleted(place, &latest)) } else { Ok(latest) };
        };
        if latest.as_ref().is_some_and(|latest| {
            latest.record.summary.version_id(Versioning::Enabled).as_deref() != Some(version)
        }) {
            self.require_earlier_versions(place)?;
        }
        let found = self.version(place, key, version, latest).await?;
        let found = found.ok_or_else(|| s3_error!(NoSuchVersion, "the object has no such version"))?;
        if found.record.summary.marker {
            return Err(s3_error!(MethodNotAllowed, "this version is a delete marker"));
        }
        Ok(found)
    }

    /// Earlier versions are what was deleted or replaced. Their ids are no secret: one of them is `null`.
    fn require_earlier_versions(&self, place: &Place) -> S3Result<()> {
        if self.store.registry.contents().shows_deleted(&place.caller, &place.repository) {
            return Ok(());
        }
        let who = place.caller.subject();
        Err(s3_error!(AccessDenied, "{who} may not push in this bucket, which earlier versions need"))
    }

    /// A version by its id, also a marker.
    async fn version(
        &self,
        place: &Place,
        key: &str,
        version: &str,
        latest: Option<Found>,
    ) -> S3Result<Option<Found>> {
        let id = |found: &Found| found.record.summary.version_id(Versioning::Enabled);
        if latest.as_ref().is_some_and(|latest| id(latest).as_deref() == Some(version)) {
            return Ok(latest);
        }
        if version == NULL {
            let Some(entry) = self.null_version(place, key).await? else { return Ok(None) };
            return self.store.find(place, VERSION, key, &entry.version).await;
        }
        // Other texts may not be possible in a tag.
        if version.len() != ID_DIGITS || !version.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Ok(None);
        }
        self.store.find(place, VERSION, key, version).await
    }

    /// The version `null` of an object, if another one took its place.
    async fn null_version(&self, place: &Place, key: &str) -> S3Result<Option<ObjectEntry>> {
        let mut from = Vec::new();
        loop {
            let versions = self.versions(place, key, &from, PAGE).await?;
            let Some(last) = versions.last() else { return Ok(None) };
            from = [last.version.as_bytes(), &[0]].concat();
            if let Some(null) = versions.into_iter().find(|entry| entry.version.ends_with(NULL_END)) {
                return Ok(Some(null));
            }
        }
    }

    /// The versions of one object with tags of their own, the newest first, from a position on.
    async fn versions(
        &self,
        place: &Place,
        key: &str,
        from: &[u8],
        limit: usize,
    ) -> S3Result<Vec<ObjectEntry>> {
        let from = [key.as_bytes(), &[0], from].concat();
        let mut found = self.store.entries(place, VERSION, key, &from, limit).await?;
        found.retain(|entry| entry.name == key);
        Ok(found)
    }

    /// Writes an object as its latest version; returns what was written.
    pub(crate) async fn write_object(
        &self,
        place: &Place,
        record: ObjectRecord,
        only_if: Option<TagCondition>,
    ) -> S3Result<ObjectRecord> {
        if place.versioning == Versioning::Never {
            // In a swarm, each member checks a condition for itself.
            let needs_lock = only_if.is_some();
            let write = self.store.write(place, OBJECT, "", &record, only_if);
            if needs_lock {
                self.store.locks.exclusively(place, &record.name, Box::pin(write)).await?;
            } else {
                write.await?;
            }
            return Ok(record);
        }
        let key = record.name.clone();
        self.store.locks.exclusively(place, &key, Box::pin(self.write_version(place, record, only_if))).await
    }

    /// Writes an object as a new version, while its lock is held.
    async fn write_version(
        &self,
        place: &Place,
        mut record: ObjectRecord,
        only_if: Option<TagCondition>,
    ) -> S3Result<ObjectRecord> {
        let enabled = place.versioning == Versioning::Enabled;
        let latest = self.store.find(place, OBJECT, &record.name, "").await?;
        // Ids are sorted by time, so a new version needs a later one.
        let least = latest.as_ref().map_or(0, |latest| latest.record.summary.time_ms + 1);
        record.summary.time_ms = record.summary.time_ms.max(least);
        if enabled {
            let (time, random) = (u64::MAX - record.summary.time_ms, self.store.new_id());
            record.summary.version = format!("{time:0TIME_DIGITS$x}{}", &random[..ID_DIGITS - TIME_DIGITS]);
        }
        let (replaced, kept) = match latest {
            Some(latest) if !enabled && latest.record.summary.version.is_empty() => (Some(latest), None),
            latest => (None, latest),
        };
        if let Some(kept) = &kept {
            self.keep_version(place, kept).await?;
        }
        let object = name::tag(OBJECT, &record.name, "");
        let version = enabled.then(|| name::tag(VERSION, &record.name, &record.summary.version));
        // A condition would count for both tags, but the version is always new.
        let together = only_if.is_none();
        let tags: Vec<Tag> = if together { Vec::from_iter(version.clone()) } else { Vec::new() };
        let digest = self.put_record(place, &record, object, tags, only_if).await?;
        if !together && let Some(version) = version {
            self.store
                .registry
                .pusher()
                .set_tag(&place.repository, &version, &digest)
                .await
                .map_err(of_registry)?;
        }
        if !enabled {
            let older = self.null_version(place, &record.name).await?.map(|entry| entry.digest);
            for digest in older.into_iter().chain(replaced.map(|found| found.digest)) {
                self.store.remove(place, &digest).await?;
            }
        }
        Ok(record)
    }

    /// Gives a version a tag of its own, so that it stays when another one becomes the latest.
    async fn keep_version(&self, place: &Place, found: &Found) -> S3Result<()> {
        let tag = name::tag(VERSION, &found.record.name, &found.record.summary.version_tag());
        if self.store.view()?.tag(&place.repository, &tag).map_err(of_ledger)?.is_some() {
            return Ok(());
        }
        self.store
            .registry
            .pusher()
            .set_tag(&place.repository, &tag, &found.digest)
            .await
            .map(drop)
            .map_err(of_registry)
    }

    /// Replaces the record of one version by another one with the same data.
    pub(crate) async fn rewrite(&self, place: &Place, old: &Found, record: &ObjectRecord) -> S3Result<()> {
        if place.keeps_versions() {
            // This node may not know the version's other tag yet.
            self.store.gather(place).await?;
        }
        let tags = self.store.view()?.tags_of(&place.repository, &old.digest, PAGE).map_err(of_ledger)?;
        let mut tags = tags.into_iter();
        let first = tags.next().ok_or_else(no_such_key)?;
        let only_if = Some(TagCondition::MatchOneOf(vec![old.digest.clone()]));
        self.put_record(place, record, first, tags.collect(), only_if).await?;
        self.store.remove(place, &old.digest).await.map(drop)
    }

    async fn put_record(
        &self,
        place: &Place,
        record: &ObjectRecord,
        tag: Tag,
        tags: Vec<Tag>,
        only_if: Option<TagCondition>,
    ) -> S3Result<Digest> {
        let request = PutRequest {
            reference: Reference::Tag(tag),
            tags,
            content_type: Some(MANIFEST.to_owned()),
            bytes: record.to_manifest(),
            if_match: only_if,
        };
        self.store.put(place, request).await
    }

    /// Deletes an object, or one of its versions.
    pub(crate) async fn delete_object(
        &self,
        place: &Place,
        key: &str,
        version: Option<&str>,
        only_if: &DeleteIf,
    ) -> S3Result<Deleted> {
        name::check_key(key)?;
        let delete = self.delete_alone(place, key, version, only_if);
        if !place.keeps_versions() {
            // That is one step.
            return delete.await;
        }
        self.store.locks.exclusively(place, key, Box::pin(delete)).await
    }

    /// Removes a version, unless it has become the latest one. Returns whether it did.
    pub(crate) async fn remove_older(&self, place: &Place, version: &ObjectEntry) -> S3Result<bool> {
        let remove = async {
            let latest = self.store.find(place, OBJECT, &version.name, "").await?;
            if latest.is_some_and(|latest| latest.digest == version.digest) {
                return Ok(false);
            }
            self.store.remove(place, &version.digest).await
        };
        self.store.locks.exclusively(place, &version.name, Box::pin(remove)).await
    }

    async fn delete_alone(
        &self,
        place: &Place,
        key: &str,
        version: Option<&str>,
        only_if: &DeleteIf,
    ) -> S3Result<Deleted> {
        let latest = self.store.find(place, OBJECT, key, "").await?;
        if let Some(version) = version.filter(|version| !version.is_empty()) {
            let latest_digest = latest.as_ref().map(|latest| latest.digest.clone());
            let done = Deleted { marker: false, version: Some(version.to_owned()) };
            let Some(found) = self.version(place, key, version, latest).await? else { return Ok(done) };
            only_if.check(&found.record.summary)?;
            if latest_digest.as_ref() == Some(&found.digest) {
                self.promote(place, key, &found.digest).await?;
            }
            self.store.remove(place, &found.digest).await?;
            return Ok(Deleted { marker: found.record.summary.marker, ..done });
        }
        match &latest {
            Some(latest) => only_if.check(&latest.record.summary)?,
            None if !only_if.is_empty() => return Ok(Deleted::default()),
            None => {}
        }
        if place.versioning == Versioning::Never {
            if let Some(latest) = latest {
                self.store.remove(place, &latest.digest).await?;
            }
            return Ok(Deleted::default());
        }
        // Another node of a cluster may replace the object after the check.
        let checked = match latest {
            Some(latest) if !only_if.is_empty() => Some(TagCondition::MatchOneOf(vec![latest.digest])),
            _ => None,
        };
        let marker = self.write_version(place, self.marker(key), checked).await?;
        Ok(Deleted { marker: true, version: marker.summary.version_id(place.versioning) })
    }

    /// Writes a marker that an object was deleted, in a bucket that keeps versions.
    pub(crate) async fn mark_deleted(
        &self,
        place: &Place,
        key: &str,
        only_if: Option<TagCondition>,
    ) -> S3Result<ObjectRecord> {
        self.write_object(place, self.marker(key), only_if).await
    }

    fn marker(&self, key: &str) -> ObjectRecord {
        let head = Head { id: self.store.new_id(), ..Head::default() };
        let summary = Summary { time_ms: self.store.now_ms(), marker: true, ..Summary::default() };
        ObjectRecord { name: key.to_owned(), summary, head, pieces: Vec::new() }
    }

    /// Whether an object has other versions than the latest one.
    pub(crate) async fn has_older_versions(&self, place: &Place, latest: &ObjectEntry) -> S3Result<bool> {
        let versions = self.versions(place, &latest.name, &[], 2).await?;
        Ok(versions.iter().any(|version| version.digest != latest.digest))
    }

    /// What lists show of the latest version of an object.
    pub(crate) async fn latest(&self, place: &Place, key: &str) -> S3Result<Option<ObjectEntry>> {
        let found = self.store.entries(place, OBJECT, key, &[key.as_bytes(), &[0]].concat(), 1).await?;
        Ok(found.into_iter().find(|entry| entry.name == key))
    }

    /// Makes the newest of the other versions the latest one, before the latest is deleted.
    async fn promote(&self, place: &Place, key: &str, latest: &Digest) -> S3Result<()> {
        let versions = self.versions(place, key, &[], 2).await?;
        let Some(next) = versions.into_iter().find(|entry| entry.digest != *latest) else { return Ok(()) };
        let tag = name::tag(OBJECT, key, "");
        self.store.registry.pusher().set_tag(&place.repository, &tag, &next.digest).await.map(drop).map_err(
            |error| match error {
                Error::ManifestUnknown => {
                    s3_error!(SlowDown, "the versions of the object have just changed: repeat the request")
                }
                error => of_registry(error),
            },
        )
    }

    pub(crate) async fn versioning(
        &self,
        request: &S3Request<GetBucketVersioningInput>,
    ) -> S3Result<S3Response<GetBucketVersioningOutput>> {
        let place = self.store.place(&caller(request)?, &request.input.bucket, Action::Pull).await?;
        let status = match place.versioning {
            Versioning::Never => None,
            Versioning::Enabled => Some(BucketVersioningStatus::ENABLED),
            Versioning::Suspended => Some(BucketVersioningStatus::SUSPENDED),
        };
        let status = status.map(BucketVersioningStatus::from_static);
        Ok(S3Response::new(GetBucketVersioningOutput { status, mfa_delete: None }))
    }

    pub(crate) async fn set_versioning(
        &self,
        request: S3Request<PutBucketVersioningInput>,
    ) -> S3Result<S3Response<PutBucketVersioningOutput>> {
        let place = self.store.place(&caller(&request)?, &request.input.bucket, Action::Delete).await?;
        let input = request.input;
        if input.versioning_configuration.mfa_delete.as_ref().is_some_and(|mfa| mfa.as_str() != "Disabled") {
            return Err(s3_error!(NotImplemented, "MFA delete is not implemented"));
        }
        let status = input.versioning_configuration.status.as_ref().map(BucketVersioningStatus::as_str);
        let status = status.filter(|status| Versioning::parse(status) != Versioning::Never);
        let Some(status) = status else {
            return Err(s3_error!(MalformedXML, "the status must be Enabled or Suspended"));
        };
        self.change_bucket(&place, &input.bucket, |record| status.clone_into(&mut record.summary.versioning))
            .await?;
        Ok(S3Response::new(PutBucketVersioningOutput::default()))
    }

    /// Changes the record of a bucket.
    pub(crate) async fn change_bucket(
        &self,
        place: &Place,
        bucket: &str,
        change: impl FnOnce(&mut ObjectRecord) + Send,
    ) -> S3Result<()> {
        let rewrite = async {
            let found = self.store.find(place, BUCKET, bucket, "").await?;
            let found = found.ok_or_else(|| s3_error!(NoSuchBucket, "there is no bucket {bucket}"))?;
            let mut record = found.record.clone();
            change(&mut record);
            record.head.id = self.store.new_id();
            self.rewrite(place, &found, &record).await
        };
        self.store.locks.exclusively(place, "", Box::pin(rewrite)).await
    }

    pub(crate) async fn list_versions(
        &self,
        request: &S3Request<ListObjectVersionsInput>,
    ) -> S3Result<S3Response<ListObjectVersionsOutput>> {
        let input = &request.input;
        let place = self.store.place(&caller(request)?, &input.bucket, Action::Pull).await?;
        self.require_earlier_versions(&place)?;
        let encoding = Encoding::new(input.encoding_type.as_ref())?;
        let limit = limit(input.max_keys)?;
        let key_marker = input.key_marker.as_deref().filter(|marker| !marker.is_empty());
        let version_marker = input.version_id_marker.as_deref().filter(|marker| !marker.is_empty());
        let mut list = VersionList { limit, ..VersionList::default() };
        if let (Some(key), Some(version)) = (key_marker, version_marker)
            && let Some(latest) = self.latest(&place, key).await?
        {
            let after = self.position(&place, &latest, version).await?;
            self.add_versions(&place, &latest, after.as_deref(), &mut list).await?;
        }
        let mut after = key_marker.map(str::to_owned);
        while !list.is_truncated && limit > 0 {
            let query = Query {
                prefix: input.prefix.as_deref().unwrap_or_default(),
                delimiter: input.delimiter.as_deref(),
                after: after.as_deref(),
                limit,
            };
            let page = self.store.page(&place, query, true).await?;
            for item in page.items {
                match item {
                    Item::Prefix(prefix) => list.add_prefix(prefix),
                    Item::Object(latest) => self.add_versions(&place, &latest, None, &mut list).await?,
                }
                if list.is_truncated {
                    break;
                }
            }
            match page.next {
                Some(next) => after = Some(next),
                None => break,
            }
        }
        let owner = owner(&place.caller);
        let (mut versions, mut delete_markers) = (Vec::new(), Vec::new());
        for Listed { key, id, is_latest, summary } in list.versions {
            let (key, version_id) = (Some(encoding.apply(&key)), Some(id));
            let (is_latest, last_modified) = (Some(is_latest), Some(summary.modified()));
            let owner = Some(owner.clone());
            if summary.marker {
                delete_markers.push(DeleteMarkerEntry { key, version_id, is_latest, last_modified, owner });
                continue;
            }
            versions.push(ObjectVersion {
                key,
                version_id,
                is_latest,
                last_modified,
                owner,
                e_tag: Some(summary.etag()),
                size: i64::try_from(summary.size).ok(),
                storage_class: Some(ObjectVersionStorageClass::from_static(
                    ObjectVersionStorageClass::STANDARD,
                )),
                ..ObjectVersion::default()
            });
        }
        let prefix = |prefix: String| CommonPrefix { prefix: Some(encoding.apply(&prefix)) };
        let (next_key, next_version) = list.last.filter(|_| list.is_truncated).unzip();
        Ok(S3Response::new(ListObjectVersionsOutput {
            name: Some(input.bucket.clone()),
            prefix: input.prefix.as_deref().map(|prefix| encoding.apply(prefix)),
            delimiter: input.delimiter.as_deref().map(|delimiter| encoding.apply(delimiter)),
            encoding_type: input.encoding_type.clone(),
            key_marker: input.key_marker.as_deref().map(|marker| encoding.apply(marker)),
            version_id_marker: input.version_id_marker.clone(),
            max_keys: input.max_keys.or(Some(ITEMS_MAX as i32)),
            is_truncated: Some(list.is_truncated),
            next_key_marker: next_key.map(|key| encoding.apply(&key)),
            next_version_id_marker: next_version.flatten(),
            common_prefixes: Some(list.prefixes.into_iter().map(prefix).collect()),
            versions: Some(versions),
            delete_markers: Some(delete_markers),
            request_charged: None,
        }))
    }

    /// The position of a marker among the versions of an object. The marked version may have been deleted.
    async fn position(&self, place: &Place, latest: &ObjectEntry, marker: &str) -> S3Result<Option<String>> {
        if marker != NULL {
            return Ok(Some(marker.to_owned()));
        }
        let summary = Summary::parse(&latest.summary)?;
        if summary.version.is_empty() {
            return Ok(Some(summary.version_tag()));
        }
        Ok(self.null_version(place, &latest.name).await?.map(|entry| entry.version))
    }

    /// Adds the versions of an object after a position.
    async fn add_versions(
        &self,
        place: &Place,
        latest: &ObjectEntry,
        after: Option<&str>,
        list: &mut VersionList,
    ) -> S3Result<()> {
        let add = |entry: &ObjectEntry, list: &mut VersionList| {
            let summary = Summary::parse(&entry.summary)?;
            let id = summary.version_id(Versioning::Enabled).unwrap_or_default();
            if after.is_none_or(|after| summary.version_tag().as_str() > after) {
                let (key, is_latest) = (entry.name.clone(), entry.digest == latest.digest);
                list.add(Listed { key, id, is_latest, summary });
            }
            Ok::<_, S3Error>(())
        };
        let (mut from, mut is_first) = (after.unwrap_or_default().as_bytes().to_vec(), true);
        loop {
            let versions = self.versions(place, &latest.name, &from, PAGE).await?;
            if is_first && versions.first().is_none_or(|newest| newest.digest != latest.digest) {
                // The version `null` has no tag of its own while it is the latest.
                let has_own = versions.iter().any(|entry| entry.digest == latest.digest);
                if !has_own {
                    add(latest, list)?;
                }
            }
            is_first = false;
            let Some(last) = versions.last() else { return Ok(()) };
            from = [last.version.as_bytes(), &[0]].concat();
            for entry in &versions {
                add(entry, list)?;
                if list.is_truncated {
                    return Ok(());
                }
            }
        }
    }
}

/// A version in a list.
struct Listed {
    key: String,
    id: String,
    is_latest: bool,
    summary: Summary,
}

/// A page of versions that is being made.
#[derive(Default)]
struct VersionList {
    limit: usize,
    versions: Vec<Listed>,
    prefixes: Vec<String>,
    /// The name and the version of the last item.
    last: Option<(String, Option<String>)>,
    is_truncated: bool,
}

impl VersionList {
    fn has_room(&mut self) -> bool {
        self.is_truncated |= self.versions.len() + self.prefixes.len() >= self.limit;
        !self.is_truncated
    }

    fn add(&mut self, version: Listed) {
        if self.has_room() {
            // Once it is deleted, the id `null` no longer says where an older version was.
            let marker = if version.is_latest { version.id.clone() } else { version.summary.version_tag() };
            self.last = Some((version.key.clone(), Some(marker)));
            self.versions.push(version);
        }
    }

    fn add_prefix(&mut self, prefix: String) {
        if self.has_room() {
            self.last = Some((prefix.clone(), None));
            self.prefixes.push(prefix);
        }
    }
}

fn no_such_key() -> S3Error {
    let mut headers = HeaderMap::new();
    headers.insert("x-amz-delete-marker", HeaderValue::from_static("false"));
    no_such_key_with(headers)
}

fn no_such_key_with(mut headers: HeaderMap) -> S3Error {
    let mut error = s3_error!(NoSuchKey, "there is no object of this name");
    // The headers of an error replace all that `s3s` would send.
    headers.insert(http::header::CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    error.set_headers(headers);
    error
}

/// The error for an object whose latest version is a marker.
fn deleted(place: &Place, marker: &Found) -> S3Error {
    let mut headers = HeaderMap::new();
    headers.insert("x-amz-delete-marker", HeaderValue::from_static("true"));
    let id = marker.record.summary.version_id(place.versioning);
    if let Some(id) = id.and_then(|id| HeaderValue::from_str(&id).ok()) {
        headers.insert("x-amz-version-id", id);
    }
    no_such_key_with(headers)
}
