//! Lifecycle rules: when objects, their old versions and unfinished uploads are removed. `expire.rs` removes them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dockless_registry::Action;
use s3s::dto::{
    AbortIncompleteMultipartUpload, DeleteBucketLifecycleInput, DeleteBucketLifecycleOutput,
    ExpirationStatus, GetBucketLifecycleConfigurationInput, GetBucketLifecycleConfigurationOutput,
    LifecycleExpiration, LifecycleRule, LifecycleRuleAndOperator, LifecycleRuleFilter,
    NoncurrentVersionExpiration, PutBucketLifecycleConfigurationInput, PutBucketLifecycleConfigurationOutput,
    Tag,
};
use s3s::{S3Request, S3Response, S3Result, s3_error};
use serde::{Deserialize, Serialize};

use crate::name::BUCKET;
use crate::record::{ObjectRecord, Summary, timestamp};
use crate::store::{ObjectStore, Place, caller};
use crate::upload::{check_tags, http_date};
use crate::version::Versions;

/// The most rules of a bucket, as at Amazon.
const RULES_MAX: usize = 1_000;

/// The longest id of a rule in characters, as at Amazon.
const ID_CHARS_MAX: usize = 255;

/// A day. Things are removed at midnight (UTC), as at Amazon.
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

/// One rule, in the record of its bucket. Only optional fields may be added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Rule {
    pub(crate) id: String,
    pub(crate) enabled: bool,
    /// Whether the client wrote the prefix beside the filter, as in the first version of the protocol.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    prefix_outside: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    prefix: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) tags: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    larger_than: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    smaller_than: Option<u64>,
    /// Objects are deleted so many days after they were written.
    #[serde(skip_serializing_if = "Option::is_none")]
    days: Option<u32>,
    /// Objects are deleted at this time, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    date_ms: Option<u64>,
    /// Markers of deleted objects without other versions are removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    lone_markers: Option<bool>,
    /// Versions are removed so many days after another one took their place.
    #[serde(skip_serializing_if = "Option::is_none")]
    old_days: Option<u32>,
    /// So many of the versions that were replaced stay.
    #[serde(skip_serializing_if = "Option::is_none")]
    old_kept: Option<u32>,
    /// Unfinished uploads are aborted so many days after their begin.
    #[serde(skip_serializing_if = "Option::is_none")]
    upload_days: Option<u32>,
}

/// The first midnight at least so many days after a time.
fn after_days(time_ms: u64, days: u32) -> u64 {
    (time_ms + u64::from(days) * DAY_MS).div_ceil(DAY_MS) * DAY_MS
}

impl Rule {
    /// Whether it counts for an object, but for the tags.
    fn covers(&self, name: &str, size: Option<u64>) -> bool {
        self.enabled
            && self.prefix.as_deref().is_none_or(|prefix| name.starts_with(prefix))
            && self.larger_than.is_none_or(|least| size.is_none_or(|size| size > least))
            && self.smaller_than.is_none_or(|most| size.is_none_or(|size| size < most))
    }

    /// Whether an object has the tags of the rule.
    pub(crate) fn has_tags(&self, tags: &BTreeMap<String, String>) -> bool {
        self.tags.iter().all(|(name, value)| tags.get(name) == Some(value))
    }

    /// When an object is deleted; `None` for never.
    pub(crate) fn object_end(&self, name: &str, object: &Summary) -> Option<u64> {
        if !self.covers(name, Some(object.size)) {
            return None;
        }
        self.days.map(|days| after_days(object.time_ms, days)).or(self.date_ms)
    }

    /// When the marker of a deleted object without other versions is removed.
    pub(crate) fn marker_end(&self, name: &str, marker: &Summary) -> Option<u64> {
        if !self.covers(name, None) || !self.tags.is_empty() {
            return None;
        }
        match self.lone_markers {
            Some(true) => Some(marker.time_ms),
            _ => self.days.map(|days| after_days(marker.time_ms, days)),
        }
    }

    /// When a version is removed that another one replaced at `replaced_ms`, after `newer` replaced ones that are newer.
    pub(crate) fn version_end(&self, name: &str, size: u64, replaced_ms: u64, newer: usize) -> Option<u64> {
        let kept = usize::try_from(self.old_kept.unwrap_or_default()).unwrap_or(usize::MAX);
        if !self.covers(name, Some(size)) || newer < kept {
            return None;
        }
        self.old_days.map(|days| after_days(replaced_ms, days))
    }

    /// When an unfinished upload is aborted.
    pub(crate) fn upload_end(&self, name: &str, begun_ms: u64) -> Option<u64> {
        if !self.covers(name, None) {
            return None;
        }
        self.upload_days.map(|days| after_days(begun_ms, days))
    }

    /// Whether it removes versions that were replaced.
    pub(crate) fn is_for_versions(&self) -> bool {
        self.enabled && self.old_days.is_some()
    }

    /// Whether it aborts uploads.
    pub(crate) fn is_for_uploads(&self) -> bool {
        self.enabled && self.upload_days.is_some()
    }

    /// Reads a rule of a request. Rules without an id get `id`.
    pub(crate) fn read(rule: LifecycleRule, id: impl FnOnce() -> String) -> S3Result<Self> {
        let moves = rule.transitions.as_ref().is_some_and(|list| !list.is_empty())
            || rule.noncurrent_version_transitions.as_ref().is_some_and(|list| !list.is_empty());
        if moves {
            return Err(s3_error!(
                NotImplemented,
                "there is only one storage class, so no rule can move objects to another one"
            ));
        }
        let enabled = match rule.status.as_str() {
            ExpirationStatus::ENABLED => true,
            ExpirationStatus::DISABLED => false,
            _ => return Err(s3_error!(MalformedXML, "the status of a rule must be Enabled or Disabled")),
        };
        let id = rule.id.filter(|id| !id.is_empty()).unwrap_or_else(id);
        if id.chars().count() > ID_CHARS_MAX {
            return Err(s3_error!(InvalidArgument, "the id of a rule has at most {ID_CHARS_MAX} characters"));
        }
        let mut read = Self { id, enabled, ..Self::default() };
        read.read_filter(rule.prefix, rule.filter)?;
        if let Some(LifecycleExpiration { date, days, expired_object_delete_marker }) = rule.expiration {
            let given =
                [date.is_some(), days.is_some(), expired_object_delete_marker.is_some()].map(usize::from);
            if given.iter().sum::<usize>() != 1 {
                return Err(s3_error!(
                    MalformedXML,
                    "an expiration has either Days, or Date, or ExpiredObjectDeleteMarker"
                ));
            }
            read.days = days.map(positive).transpose()?;
            read.date_ms = date.as_ref().map(midnight).transpose()?;
            read.lone_markers = expired_object_delete_marker;
        }
        if let Some(NoncurrentVersionExpiration { newer_noncurrent_versions, noncurrent_days }) =
            rule.noncurrent_version_expiration
        {
            let days = noncurrent_days
                .ok_or_else(|| s3_error!(MalformedXML, "NoncurrentVersionExpiration needs NoncurrentDays"))?;
            read.old_days = Some(positive(days)?);
            read.old_kept = newer_noncurrent_versions.map(positive).transpose()?;
        }
        if let Some(AbortIncompleteMultipartUpload { days_after_initiation }) =
            rule.abort_incomplete_multipart_upload
        {
            read.upload_days = Some(positive(days_after_initiation.unwrap_or_default())?);
        }
        let is_empty = read.days.is_none() && read.date_ms.is_none() && read.lone_markers.is_none();
        if is_empty && read.old_days.is_none() && read.upload_days.is_none() {
            return Err(s3_error!(InvalidRequest, "the rule {} has no action", read.id));
        }
        if !read.tags.is_empty() && (read.upload_days.is_some() || read.lone_markers.is_some()) {
            return Err(s3_error!(InvalidRequest, "uploads and delete markers have no tags to filter by"));
        }
        Ok(read)
    }

    fn read_filter(&mut self, prefix: Option<String>, filter: Option<LifecycleRuleFilter>) -> S3Result<()> {
        let Some(filter) = filter else {
            let prefix = prefix.ok_or_else(|| s3_error!(MalformedXML, "a rule needs a Filter"))?;
            (self.prefix, self.prefix_outside) = (Some(prefix), true);
            return Ok(());
        };
        let given = [
            filter.and.is_some(),
            filter.prefix.is_some(),
            filter.tag.is_some(),
            filter.object_size_greater_than.is_some(),
            filter.object_size_less_than.is_some(),
        ];
        if prefix.is_some() || given.into_iter().map(usize::from).sum::<usize>() > 1 {
            return Err(s3_error!(MalformedXML, "a filter has one condition, or several within And"));
        }
        let all = filter.and.unwrap_or(LifecycleRuleAndOperator {
            object_size_greater_than: filter.object_size_greater_than,
            object_size_less_than: filter.object_size_less_than,
            prefix: filter.prefix,
            tags: filter.tag.map(|tag| vec![tag]),
        });
        let size = |size: i64| {
            u64::try_from(size)
                .map_err(|_| s3_error!(InvalidArgument, "the size of an object must not be negative"))
        };
        self.prefix = all.prefix;
        self.larger_than = all.object_size_greater_than.map(size).transpose()?;
        self.smaller_than = all.object_size_less_than.map(size).transpose()?;
        let tags = all.tags.unwrap_or_default().into_iter();
        let tags = tags.map(|tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default()));
        self.tags = check_tags(tags.collect())?;
        Ok(())
    }

    pub(crate) fn write(&self) -> LifecycleRule {
        let number = |value: Option<u32>| value.and_then(|value| i32::try_from(value).ok());
        let size = |value: Option<u64>| value.and_then(|value| i64::try_from(value).ok());
        let expires = self.days.is_some() || self.date_ms.is_some() || self.lone_markers.is_some();
        let status = if self.enabled { ExpirationStatus::ENABLED } else { ExpirationStatus::DISABLED };
        LifecycleRule {
            id: Some(self.id.clone()),
            status: ExpirationStatus::from_static(status),
            prefix: self.prefix.clone().filter(|_| self.prefix_outside),
            filter: (!self.prefix_outside).then(|| self.write_filter(size)),
            expiration: expires.then(|| LifecycleExpiration {
                date: self.date_ms.map(timestamp),
                days: number(self.days),
                expired_object_delete_marker: self.lone_markers,
            }),
            noncurrent_version_expiration: self.old_days.map(|_| NoncurrentVersionExpiration {
                newer_noncurrent_versions: number(self.old_kept),
                noncurrent_days: number(self.old_days),
            }),
            abort_incomplete_multipart_upload: self
                .upload_days
                .map(|_| AbortIncompleteMultipartUpload { days_after_initiation: number(self.upload_days) }),
            transitions: None,
            noncurrent_version_transitions: None,
        }
    }

    fn write_filter(&self, size: impl Fn(Option<u64>) -> Option<i64>) -> LifecycleRuleFilter {
        let tag =
            |(key, value): (&String, &String)| Tag { key: Some(key.clone()), value: Some(value.clone()) };
        let mut tags: Vec<Tag> = self.tags.iter().map(tag).collect();
        let (larger, smaller) = (size(self.larger_than), size(self.smaller_than));
        let conditions = usize::from(self.prefix.is_some())
            + tags.len()
            + usize::from(larger.is_some())
            + usize::from(smaller.is_some());
        if conditions > 1 {
            let and = LifecycleRuleAndOperator {
                object_size_greater_than: larger,
                object_size_less_than: smaller,
                prefix: self.prefix.clone(),
                tags: Some(tags).filter(|tags| !tags.is_empty()),
            };
            return LifecycleRuleFilter { and: Some(and), ..LifecycleRuleFilter::default() };
        }
        LifecycleRuleFilter {
            object_size_greater_than: larger,
            object_size_less_than: smaller,
            prefix: self.prefix.clone(),
            tag: tags.pop(),
            ..LifecycleRuleFilter::default()
        }
    }
}

fn positive(number: i32) -> S3Result<u32> {
    let number = u32::try_from(number).ok().filter(|number| *number > 0);
    number.ok_or_else(|| s3_error!(InvalidArgument, "the numbers of a rule must be greater than zero"))
}

fn midnight(date: &s3s::dto::Timestamp) -> S3Result<u64> {
    let seconds = crate::condition::seconds_of(date);
    let time_ms = seconds.checked_mul(1000).filter(|time| time % DAY_MS == 0);
    time_ms.ok_or_else(|| s3_error!(InvalidArgument, "the date of a rule must be at midnight UTC"))
}

/// The lifecycle and CORS rules of buckets.
pub(crate) struct BucketRules {
    pub(crate) store: Arc<ObjectStore>,
    pub(crate) versions: Arc<Versions>,
}

impl BucketRules {
    /// The rules of a bucket.
    pub(crate) async fn rules(&self, place: &Place, bucket: &str) -> S3Result<Vec<Rule>> {
        if !place.has_rules {
            return Ok(Vec::new());
        }
        let found = self.store.find(place, BUCKET, bucket, "").await?;
        Ok(found.map(|found| found.record.head.lifecycle).unwrap_or_default())
    }

    /// The header `x-amz-expiration` of an object that a rule will delete.
    pub(crate) async fn expiration(
        &self,
        place: &Place,
        bucket: &str,
        record: &ObjectRecord,
    ) -> Option<String> {
        // The header is only a hint, so an error does not matter.
        let rules = self.rules(place, bucket).await.unwrap_or_default();
        let rules = rules.iter().filter(|rule| rule.has_tags(&record.head.tags));
        let ends = rules.filter_map(|rule| Some((rule.object_end(&record.name, &record.summary)?, rule)));
        let (end, rule) = ends.min_by_key(|(end, _)| *end)?;
        let id = crate::listing::encode(&rule.id);
        Some(format!("expiry-date=\"{}\", rule-id=\"{id}\"", http_date(&timestamp(end))))
    }

    pub(crate) async fn lifecycle(
        &self,
        request: S3Request<GetBucketLifecycleConfigurationInput>,
    ) -> S3Result<S3Response<GetBucketLifecycleConfigurationOutput>> {
        let bucket = &request.input.bucket;
        let place = self.store.place(&caller(&request)?, bucket, Action::Pull).await?;
        let rules = self.rules(&place, bucket).await?;
        if rules.is_empty() {
            return Err(s3_error!(NoSuchLifecycleConfiguration, "the bucket has no lifecycle rules"));
        }
        Ok(S3Response::new(GetBucketLifecycleConfigurationOutput {
            rules: Some(rules.iter().map(Rule::write).collect()),
            transition_default_minimum_object_size: None,
        }))
    }

    pub(crate) async fn set_lifecycle(
        &self,
        request: S3Request<PutBucketLifecycleConfigurationInput>,
    ) -> S3Result<S3Response<PutBucketLifecycleConfigurationOutput>> {
        let place = self.store.place(&caller(&request)?, &request.input.bucket, Action::Delete).await?;
        let input = request.input;
        let rules =
            input.lifecycle_configuration.map(|configuration| configuration.rules).unwrap_or_default();
        if rules.is_empty() || rules.len() > RULES_MAX {
            return Err(s3_error!(MalformedXML, "a bucket has 1 to {RULES_MAX} lifecycle rules"));
        }
        let rules = rules.into_iter().map(|rule| Rule::read(rule, || self.store.new_id()));
        let rules = rules.collect::<S3Result<Vec<Rule>>>()?;
        let ids: BTreeSet<&str> = rules.iter().map(|rule| rule.id.as_str()).collect();
        if ids.len() < rules.len() {
            return Err(s3_error!(InvalidArgument, "two rules have the same id"));
        }
        self.replace_rules(&place, &input.bucket, rules).await?;
        Ok(S3Response::new(PutBucketLifecycleConfigurationOutput::default()))
    }

    pub(crate) async fn delete_lifecycle(
        &self,
        request: S3Request<DeleteBucketLifecycleInput>,
    ) -> S3Result<S3Response<DeleteBucketLifecycleOutput>> {
        let place = self.store.place(&caller(&request)?, &request.input.bucket, Action::Delete).await?;
        self.replace_rules(&place, &request.input.bucket, Vec::new()).await?;
        let output = DeleteBucketLifecycleOutput::default();
        Ok(S3Response::with_status(output, http::StatusCode::NO_CONTENT))
    }

    async fn replace_rules(&self, place: &Place, bucket: &str, rules: Vec<Rule>) -> S3Result<()> {
        self.versions
            .change_bucket(place, bucket, |record| {
                record.summary.has_rules = !rules.is_empty();
                record.head.lifecycle = rules;
            })
            .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: u64 = DAY_MS / 2;

    fn rule() -> Rule {
        Rule { id: "r".to_owned(), enabled: true, ..Rule::default() }
    }

    fn object(size: u64) -> Summary {
        Summary { size, time_ms: 10 * DAY_MS + NOON, ..Summary::default() }
    }

    #[test]
    fn objects_end_at_midnight() {
        let days = |days| Rule { days: Some(days), ..rule() };
        assert_eq!(days(1).object_end("a", &object(1)), Some(12 * DAY_MS));
        assert_eq!(after_days(10 * DAY_MS, 1), 11 * DAY_MS);
        assert_eq!(Rule { date_ms: Some(5), ..rule() }.object_end("a", &object(1)), Some(5));
        assert_eq!(Rule { enabled: false, ..days(1) }.object_end("a", &object(1)), None);
        assert_eq!(rule().object_end("a", &object(1)), None);
    }

    #[test]
    fn filters_exclude_other_objects() {
        let rule = Rule {
            days: Some(1),
            prefix: Some("logs/".to_owned()),
            larger_than: Some(10),
            smaller_than: Some(20),
            ..rule()
        };
        assert!(rule.object_end("logs/a", &object(15)).is_some());
        for (name, size) in [("log", 15), ("logs/a", 10), ("logs/a", 20)] {
            assert_eq!(rule.object_end(name, &object(size)), None, "{name} {size}");
        }
    }

    #[test]
    fn the_newest_old_versions_stay() {
        let rule = Rule { old_days: Some(1), old_kept: Some(2), ..rule() };
        assert_eq!(rule.version_end("a", 1, DAY_MS, 1), None);
        assert_eq!(rule.version_end("a", 1, DAY_MS, 2), Some(2 * DAY_MS));
    }

    #[test]
    fn what_a_client_wrote_is_read_again() {
        let tag = |name: &str| Tag { key: Some(name.to_owned()), value: Some("v".to_owned()) };
        let filters = [
            LifecycleRuleFilter::default(),
            LifecycleRuleFilter { prefix: Some(String::new()), ..Default::default() },
            LifecycleRuleFilter { tag: Some(tag("a")), ..Default::default() },
            LifecycleRuleFilter { object_size_less_than: Some(7), ..Default::default() },
            LifecycleRuleFilter {
                and: Some(LifecycleRuleAndOperator {
                    prefix: Some("a".to_owned()),
                    tags: Some(vec![tag("a"), tag("b")]),
                    ..Default::default()
                }),
                ..Default::default()
            },
        ];
        for filter in filters {
            let given = LifecycleRule { filter: Some(filter), ..Rule { days: Some(3), ..rule() }.write() };
            assert_eq!(Rule::read(given.clone(), String::new).unwrap().write(), given);
        }
        let old = Rule { days: Some(3), prefix: Some("a".to_owned()), prefix_outside: true, ..rule() };
        assert_eq!(Rule::read(old.write(), String::new).unwrap(), old);
    }
}
