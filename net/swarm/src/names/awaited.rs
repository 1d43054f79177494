//! Finds tags whose newest image may be only on a member that does not answer.
//!
//! A member (the *writer*) announces a change of a tag before making it. A *stamp* is the time of an event together
//! with the member that caused it.

use dockless_meta::{NodeId, Stamp};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_overlay::Findings;
use dockless_peers::label;
use dockless_registry::AwaitedImage;
use dockless_runtime::Lru;

use super::NameResolver;

/// The largest difference that is expected between the clocks of two members.
const CLOCKS_DIFFER_MS: u64 = 1_000;

/// The maximum number of remembered announcements.
const REMEMBERED_MAX: usize = 10_000;

/// A member has said that it is about to change a tag.
#[derive(Clone)]
struct Announcement {
    /// The member, and the time of the announcement by this node's clock.
    stamp: Stamp,
    /// The latest change of the tag that this node knew then.
    before: Option<Stamp>,
    /// The image, if it was announced with the tag.
    image: Option<Digest>,
    /// The member has left the last lookup of the tag unanswered, although it may be connected.
    is_unanswered: bool,
}

/// The last announcement for each tag.
pub(super) struct Announcements(Lru<(RepositoryName, Reference), Announcement>);

impl Default for Announcements {
    fn default() -> Self {
        Self(Lru::new(REMEMBERED_MAX))
    }
}

impl NameResolver {
    fn latest_stamp(&self, repository: &RepositoryName, name: &Reference) -> Option<Stamp> {
        let view = self.peers.registry.stored().view().ok()?;
        let Ok(Some(change)) = view.change(repository, name) else { return None };
        Some(change.stamp)
    }

    pub(super) fn note_announced_tag(
        &self,
        node: NodeId,
        repository: &RepositoryName,
        tag: &Reference,
        names: &[Reference],
    ) {
        let image = match names {
            [_, Reference::Digest(image)] => Some(image.clone()),
            _ => None,
        };
        let stamp = Stamp { time_ms: self.peers.runtime.clock.unix_ms(), node };
        let announcement =
            Announcement { stamp, before: self.latest_stamp(repository, tag), image, is_unanswered: false };
        self.announcements.0.insert((repository.clone(), tag.clone()), announcement);
    }

    /// Forgets an announcement if the writer has answered a lookup and is no longer pushing, because the push may have
    /// failed. Otherwise records whether the member left the lookup unanswered.
    pub(super) fn update_announcement(&self, repository: &RepositoryName, tag: &Reference, found: &Findings) {
        let key = (repository.clone(), tag.clone());
        let Some(announcement) = self.announcements.0.get(&key) else { return };
        let writer = announcement.stamp.node;
        let has_answered = found.answered.contains(&writer);
        if has_answered && !self.locator.writers(repository).contains(&writer) {
            self.announcements.0.remove(&key);
            return;
        }
        let is_unanswered = !has_answered && found.silent.contains(&writer);
        if is_unanswered != announcement.is_unanswered {
            self.announcements.0.insert(key, Announcement { is_unanswered, ..announcement });
        }
    }

    /// The announcement of a change of a tag, unless that change has already happened. `latest` is the last known
    /// change, which set the tag to `image`.
    fn unfinished_change(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        latest: Stamp,
        image: &Digest,
    ) -> Option<Announcement> {
        // Ignore announcements if pushes wait for a second replica: a change that only the writer has was then never
        // acknowledged. Also ignore them for an immutable tag.
        if self.peers.sharing.settings.required_copies() > 1
            || self.peers.registry.settings().storage.is_immutable(repository, tag)
        {
            return None;
        }
        let announcement = self.announcements.0.get(&(repository.clone(), Reference::Tag(tag.clone())))?;
        if announcement.image.as_ref() == Some(image) {
            return None;
        }
        // Check that the announcement is for a change after `latest`. On a slow network, an announcement can arrive
        // after the change that it announces, or before the writer's previous change.
        let is_same_writer = announcement.stamp.node == latest.node;
        let margin_ms = if is_same_writer { CLOCKS_DIFFER_MS } else { 0 };
        let is_for_another_image = is_same_writer && announcement.image.is_some();
        let is_other_change = announcement.before == Some(latest) || is_for_another_image;
        if !is_other_change {
            return None;
        }
        let is_later = announcement.stamp.time_ms > latest.time_ms + margin_ms;
        is_later.then_some(announcement)
    }

    /// See [`dockless_registry::Names::awaited_image`].
    pub(crate) fn awaited_image(&self, repository: &RepositoryName, tag: &Tag) -> Option<AwaitedImage> {
        let peers = &self.peers;
        let change =
            peers.registry.stored().view().ok()?.change(repository, &Reference::Tag(tag.clone())).ok()??;
        let image = change.target?;
        let is_long_ago = |time_ms: u64| {
            let passed_ms = peers.runtime.clock.unix_ms().saturating_sub(time_ms);
            u128::from(passed_ms) >= peers.sharing.settings.absent_after.as_millis()
        };
        // A writer announced a newer image and then stopped answering, so the newest image is not known.
        if let Some(announcement) = self.unfinished_change(repository, tag, change.stamp, &image)
            && let Some(writer) = peers.discovery.member(&announcement.stamp.node)
            && (announcement.is_unanswered || !peers.answers(&writer))
        {
            let since_ms = if writer.connected { announcement.stamp.time_ms } else { writer.seen_ms };
            return Some(AwaitedImage {
                newest: None,
                holder: label(&writer),
                is_overdue: is_long_ago(since_ms),
            });
        }
        // Otherwise the newest image is known, but the member that set the tag may not be answering.
        let holder = peers.discovery.member(&change.stamp.node).filter(|member| !peers.answers(member))?;
        let is_overdue = !holder.connected && is_long_ago(holder.seen_ms);
        Some(AwaitedImage { newest: Some(image), holder: label(&holder), is_overdue })
    }
}
