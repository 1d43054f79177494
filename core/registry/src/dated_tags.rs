//! Sets tags with their original push times, as a restore or a rename needs. Retention rules, which go by push time,
//! then keep the same images as before.
//!
//! In a swarm (a group of nodes that exchange changes), the push time is also the tag's *stamp*: the change with the
//! latest stamp wins. A deleted tag therefore needs a time after its deletion. If the original push time is not late
//! enough, the tag is postponed to just after the deletion. Postponed tags keep their order if the caller sets the
//! oldest first.

use dockless_fetch::RequestContext;
use dockless_local::{Error, Manifest};
use dockless_meta::TagCondition;
use dockless_oci::{Digest, Reference, Tag};

use crate::push::{Pusher, PutRequest};

/// Sets the tags of one repository.
pub(crate) struct DatedTags<'a> {
    pusher: &'a Pusher,
    context: &'a RequestContext,
    /// The time that the last postponed tag was given; 0 if no tag was postponed yet.
    postponed_ms: u64,
}

impl<'a> DatedTags<'a> {
    pub(crate) fn new(pusher: &'a Pusher, context: &'a RequestContext) -> Self {
        Self { pusher, context, postponed_ms: 0 }
    }

    /// Fetches the latest change of a tag from the other nodes, and returns the image that the tag points to.
    pub(crate) async fn current(&self, tag: &Tag) -> Result<Option<Digest>, Error> {
        let repository = &self.context.repository;
        let _announced = self
            .pusher
            .fetcher
            .names
            .before_change(repository, vec![Reference::Tag(tag.clone())], None)
            .await?;
        Ok(self.pusher.local.view()?.tag(repository, tag)?)
    }

    /// Pushes a manifest with a tag. `pushed_ms` defaults to now.
    ///
    /// Fails with [`Error::TagChanged`] if the tag exists and points to neither this manifest nor `replaced`.
    pub(crate) async fn set(
        &mut self,
        manifest: Manifest,
        tag: &Tag,
        pushed_ms: Option<u64>,
        replaced: Option<Digest>,
    ) -> Result<(), Error> {
        let Manifest { digest, media_type, bytes } = manifest;
        let condition = match self.current(tag).await? {
            Some(current) if current == digest => return Ok(()),
            Some(_) => TagCondition::MatchOneOf(Vec::from_iter(replaced)),
            None => TagCondition::Absent,
        };
        let mut time_ms = pushed_ms.unwrap_or_else(|| self.pusher.local.runtime.clock.unix_ms());
        if let Some(deleted_ms) = self.stamp_of(tag)?
            && deleted_ms >= time_ms
        {
            time_ms = deleted_ms.max(self.postponed_ms) + 1;
            self.postponed_ms = time_ms;
        }
        let request = PutRequest {
            tags: vec![tag.clone()],
            if_match: Some(condition),
            ..PutRequest::new(Reference::Digest(digest), &media_type, bytes)
        };
        self.pusher.put_manifest_at(self.context, request, Some(time_ms)).await.map(drop)
    }

    /// The time of the last change of a tag, including a deletion. `None` if no change is known, or outside a swarm.
    fn stamp_of(&self, tag: &Tag) -> Result<Option<u64>, Error> {
        let view = self.pusher.local.view()?;
        if view.member()?.is_none() {
            return Ok(None);
        }
        let change = view.change(&self.context.repository, &Reference::Tag(tag.clone()))?;
        Ok(change.map(|change| change.stamp.time_ms))
    }
}
