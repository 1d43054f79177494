//! Applies the lifecycle rules of buckets: what is due is removed.

use std::collections::BTreeMap;
use std::sync::Arc;

use dockless_meta::{ObjectEntry, TagCondition};
use dockless_oci::Reference;
use dockless_registry::{Action, Caller, ClientInfo, Error};
use s3s::{S3ErrorCode, S3Result};

use crate::bucket::Buckets;
use crate::error::of_registry;
use crate::lifecycle::{BucketRules, Rule};
use crate::listing::ITEMS_MAX;
use crate::multipart::Multipart;
use crate::name::{FRAGMENT, OBJECT, UPLOAD, VERSION};
use crate::record::{ObjectRecord, Summary};
use crate::store::{ObjectStore, Place};
use crate::version::Versions;

/// What one run removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expired {
    /// Objects that were deleted, and markers of deleted objects.
    pub objects: u64,
    /// Versions that others had replaced.
    pub versions: u64,
    /// Unfinished uploads.
    pub uploads: u64,
}

/// Removes what is due by the lifecycle rules.
pub(crate) struct Expiry {
    pub(crate) store: Arc<ObjectStore>,
    pub(crate) versions: Arc<Versions>,
    pub(crate) rules: Arc<BucketRules>,
    pub(crate) multipart: Arc<Multipart>,
    pub(crate) buckets: Arc<Buckets>,
}

impl Expiry {
    /// Removes what is due in all buckets. An error in one bucket does not keep the others from their turn.
    pub(crate) async fn expire(&self) -> S3Result<Expired> {
        let caller = Caller::administrator();
        let mut expired = Expired::default();
        // A bucket that the list lacks has its turn in a later round.
        let (buckets, _) = self.buckets.buckets(&caller).await?.with_gap();
        for (bucket, summary) in buckets {
            if !summary.has_rules {
                continue;
            }
            let done = async {
                let place = self.store.place(&caller, &bucket, Action::Delete).await?;
                let rules = self.rules.rules(&place, &bucket).await?;
                self.expire_in(&place, &rules, &mut expired).await
            };
            if let Err(error) = done.await {
                tracing::warn!(bucket, %error, "cannot apply the lifecycle rules of a bucket; the next run tries again");
            }
        }
        Ok(expired)
    }

    async fn expire_in(&self, place: &Place, rules: &[Rule], expired: &mut Expired) -> S3Result<()> {
        let now = self.store.now_ms();
        if rules.iter().any(Rule::is_for_uploads) {
            for class in [UPLOAD, FRAGMENT] {
                expired.uploads += self.expire_uploads(place, rules, now, class).await?;
            }
        }
        // Before the objects, so that versions that are replaced now are counted from now on.
        if rules.iter().any(Rule::is_for_versions) {
            self.expire_versions(place, rules, now, expired).await?;
        }
        let mut from = Vec::new();
        while let Some(objects) = self.next(place, OBJECT, &mut from).await? {
            for object in objects {
                if self.expire_object(place, rules, now, &object).await? {
                    expired.objects += 1;
                }
            }
        }
        Ok(())
    }

    async fn expire_uploads(&self, place: &Place, rules: &[Rule], now: u64, class: &str) -> S3Result<u64> {
        let (mut expired, mut from) = (0, Vec::new());
        while let Some(uploads) = self.next(place, class, &mut from).await? {
            for upload in uploads {
                let begun = Summary::parse(&upload.summary)?.time_ms;
                let ends = rules.iter().filter_map(|rule| rule.upload_end(&upload.name, begun));
                if ends.min().is_none_or(|end| end > now) {
                    continue;
                }
                self.store.remove(place, &upload.digest).await?;
                if class == UPLOAD {
                    self.multipart.remove_parts(place, &upload.version).await?;
                }
                expired += 1;
            }
        }
        Ok(expired)
    }

    /// The next records of a class after a position, which it moves.
    async fn next(
        &self,
        place: &Place,
        class: &str,
        from: &mut Vec<u8>,
    ) -> S3Result<Option<Vec<ObjectEntry>>> {
        let entries = self.store.entries(place, class, "", from, ITEMS_MAX).await?;
        let Some(last) = entries.last() else { return Ok(None) };
        *from = [last.name.as_bytes(), &[0], last.version.as_bytes(), &[0]].concat();
        Ok(Some(entries))
    }

    async fn expire_object(
        &self,
        place: &Place,
        rules: &[Rule],
        now: u64,
        object: &ObjectEntry,
    ) -> S3Result<bool> {
        let summary = Summary::parse(&object.summary)?;
        if summary.marker {
            let is_due = |rule: &Rule| rule.marker_end(&object.name, &summary).is_some_and(|end| end <= now);
            if !rules.iter().any(is_due) || self.versions.has_older_versions(place, object).await? {
                return Ok(false);
            }
            return self.store.remove(place, &object.digest).await;
        }
        let due = rules.iter().filter(|rule| {
            let end = rule.object_end(&object.name, &summary);
            end.is_some_and(|end| end <= now)
        });
        if !self.any_has_tags(place, due, object).await? {
            return Ok(false);
        }
        if !place.keeps_versions() {
            return self.store.remove(place, &object.digest).await;
        }
        // A version that was written meanwhile stays.
        let only_if = Some(TagCondition::MatchOneOf(vec![object.digest.clone()]));
        match self.versions.mark_deleted(place, &object.name, only_if).await {
            Ok(_) => Ok(true),
            Err(error) if *error.code() == S3ErrorCode::PreconditionFailed => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn expire_versions(
        &self,
        place: &Place,
        rules: &[Rule],
        now: u64,
        expired: &mut Expired,
    ) -> S3Result<()> {
        /// Versions are listed from the newest to the oldest.
        #[derive(Default)]
        struct Newer {
            name: String,
            /// When the version before this one was written.
            time_ms: u64,
            replaced: usize,
        }
        let (mut newer, mut from) = (Newer::default(), Vec::new());
        while let Some(versions) = self.next(place, VERSION, &mut from).await? {
            for version in versions {
                let summary = Summary::parse(&version.summary)?;
                if newer.name != version.name {
                    let Some(latest) = self.versions.latest(place, &version.name).await? else { continue };
                    let time_ms = Summary::parse(&latest.summary)?.time_ms;
                    newer = Newer { name: version.name.clone(), time_ms, replaced: 0 };
                    if latest.digest == version.digest {
                        continue;
                    }
                }
                let replaced_ms = std::mem::replace(&mut newer.time_ms, summary.time_ms);
                let due = rules.iter().filter(|rule| {
                    let end = rule.version_end(&version.name, summary.size, replaced_ms, newer.replaced);
                    end.is_some_and(|end| end <= now)
                });
                if self.any_has_tags(place, due, &version).await?
                    && self.versions.remove_older(place, &version).await?
                {
                    expired.versions += 1;
                }
                newer.replaced += 1;
            }
        }
        Ok(())
    }

    /// Whether an object has the tags of one of the rules. It is read only if they have some.
    async fn any_has_tags<'a>(
        &self,
        place: &Place,
        rules: impl Iterator<Item = &'a Rule> + Send,
        object: &ObjectEntry,
    ) -> S3Result<bool> {
        let rules: Vec<&Rule> = rules.collect();
        if rules.is_empty() || rules.iter().any(|rule| rule.tags.is_empty()) {
            return Ok(!rules.is_empty());
        }
        let reference = Reference::Digest(object.digest.clone());
        let manifest = match place
            .gate(&self.store.registry)
            .manifest(&place.context(), &reference, ClientInfo::default())
            .await
        {
            Ok((manifest, _)) => manifest,
            Err(Error::ManifestUnknown) => return Ok(false),
            Err(error) => return Err(of_registry(error)),
        };
        let tags: BTreeMap<String, String> = ObjectRecord::parse(&manifest.bytes)?.head.tags;
        Ok(rules.iter().any(|rule| rule.has_tags(&tags)))
    }
}
