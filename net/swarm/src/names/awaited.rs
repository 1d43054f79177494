//! Finds tags whose newest image may be only on a member that does not answer.
//!
//! A member (the *writer*) announces a change of a tag before making it. A *stamp* is the time of an event together
//! with the member that caused it.

use std::sync::Arc;

use dockless_meta::{NodeId, Stamp};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_overlay::Findings;
use dockless_peers::label;
use dockless_peers::wire::Withdrawal;
use dockless_registry::AwaitedImage;
use dockless_runtime::Lru;
use parking_lot::Mutex;

use super::NameResolver;

/// The largest difference that is expected between the clocks of two members.
const CLOCKS_DIFFER_MS: u64 = 1_000;

/// The maximum number of tags whose announcements are remembered.
const REMEMBERED_MAX: usize = 10_000;

/// The maximum number of remembered announcements of one tag.
const OF_TAG_MAX: usize = 4;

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

/// The latest announcements for each tag, oldest first. Only the last one counts, unless it is withdrawn.
pub(super) struct Announcements(Lru<(RepositoryName, Reference), Arc<Mutex<Vec<Announcement>>>>);

impl Default for Announcements {
    fn default() -> Self {
        Self(Lru::new(REMEMBERED_MAX))
    }
}

/// The image, if the `names` of an announcement are one tag and its image.
fn announced_image(names: &[Reference]) -> Option<Digest> {
    match names {
        [_, Reference::Digest(image)] => Some(image.clone()),
        _ => None,
    }
}

impl NameResolver {
    pub(super) fn latest_stamp(&self, repository: &RepositoryName, name: &Reference) -> Option<Stamp> {
        let change = self.peers.registry.stored().latest_change(repository, name).ok()??;
        Some(change.stamp)
    }

    pub(super) fn note_announced_tag(
        &self,
        node: NodeId,
        repository: &RepositoryName,
        tag: &Reference,
        names: &[Reference],
    ) {
        let image = announced_image(names);
        let stamp = Stamp { time_ms: self.peers.runtime.clock.unix_ms(), node };
        let announcement =
            Announcement { stamp, before: self.latest_stamp(repository, tag), image, is_unanswered: false };
        let of_tag =
            self.announcements.0.get_or_insert_with(&(repository.clone(), tag.clone()), 0, Arc::default);
        let mut of_tag = of_tag.lock();
        if of_tag.len() == OF_TAG_MAX {
            of_tag.remove(0);
        }
        of_tag.push(announcement);
    }

    /// Forgets the announcement that a member withdraws. An earlier one of the same tag counts again, because its push
    /// may have succeeded.
    pub(crate) fn on_withdrawal(&self, node: NodeId, withdrawal: &Withdrawal) {
        let repository = &withdrawal.repository;
        let names = withdrawal.names();
        let image = announced_image(&names);
        for tag in &names {
            let Some(of_tag) = self.announcements.0.get(&(repository.clone(), tag.clone())) else { continue };
            let mut of_tag = of_tag.lock();
            let Some(withdrawn) = of_tag.iter().rposition(|one| one.stamp.node == node && one.image == image)
            else {
                continue;
            };
            of_tag.remove(withdrawn);
            self.set_writer(of_tag.last().map(|earlier| earlier.stamp.node), repository, tag);
        }
    }

    /// Forgets an announcement if the writer has answered a lookup and is no longer pushing, because the push may have
    /// failed. Otherwise records whether the member left the lookup unanswered.
    pub(super) fn update_announcement(&self, repository: &RepositoryName, tag: &Reference, found: &Findings) {
        let key = (repository.clone(), tag.clone());
        let Some(of_tag) = self.announcements.0.get(&key) else { return };
        let Some(writer) = of_tag.lock().last().map(|announcement| announcement.stamp.node) else { return };
        let has_answered = found.answered.contains(&writer);
        if has_answered && !self.locator.writers(repository).contains(&writer) {
            self.announcements.0.remove(&key);
            return;
        }
        if let Some(announcement) = of_tag.lock().last_mut()
            && announcement.stamp.node == writer
        {
            announcement.is_unanswered = !has_answered && found.silent.contains(&writer);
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
        let of_tag = self.announcements.0.get(&(repository.clone(), Reference::Tag(tag.clone())))?;
        let announcement = of_tag.lock().last()?.clone();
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

    /// The newest image of a tag, if its latest push went to a member that does not answer. The latest known change, at
    /// `stamp`, set the tag to `image`.
    pub(super) fn awaited_image(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        image: Digest,
        stamp: Stamp,
    ) -> Option<AwaitedImage> {
        let peers = &self.peers;
        let is_long_ago = |time_ms: u64| {
            let passed_ms = peers.runtime.clock.unix_ms().saturating_sub(time_ms);
            u128::from(passed_ms) >= peers.sharing.settings.absent_after.as_millis()
        };
        // A writer announced a newer image and then stopped answering, so the newest image is not known.
        if let Some(announcement) = self.unfinished_change(repository, tag, stamp, &image)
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
        let holder = peers.discovery.member(&stamp.node).filter(|member| !peers.answers(member))?;
        let is_overdue = !holder.connected && is_long_ago(holder.seen_ms);
        Some(AwaitedImage { newest: Some(image), holder: label(&holder), is_overdue })
    }
}
