//! Protects the tags and manifests (*names*) that this node already had when it joined its swarm (*brought* names).
//! Earlier deletions in the swarm were not meant for these names, and must not remove them.
//!
//! Each change of a name has a timestamp (*stamp*), and the later change wins. A change without a target is a deletion.

use dockless_meta::{NameChange, NewStamp, Restamp, View};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::ReplacedTag;
use dockless_registry::{Error, ReceivedChange};

use super::Peers;

/// A tag for which this node has brought one image, while the swarm had another or had deleted it.
pub(super) struct Rivals {
    tag: Tag,
    own_image: Digest,
    swarm_image: Option<Digest>,
}

impl Peers {
    /// Before `changes` are merged, gives each brought name a stamp just after the swarm's deletion of that name.
    /// Immutable tags of the swarm replace brought ones. Returns the tags on which this node and the swarm disagree.
    pub(super) async fn protect_brought(
        &self,
        repository: &RepositoryName,
        changes: &[ReceivedChange],
    ) -> Result<Vec<Rivals>, Error> {
        let Some(was_asked) = self.join.brought().get(repository).copied() else { return Ok(Vec::new()) };
        let view = self.registry.stored().view()?;
        let joined_ms = self.join.record().joined_ms;
        let mut rivals = Vec::new();
        let mut restamps = Vec::new();
        let mut immutable = Vec::new();
        // Once a member has been asked about the repository, only changes from before the join are examined.
        for change in changes.iter().filter(|change| !was_asked || change.stamp.time_ms < joined_ms) {
            let own_change = view.change(repository, &change.name)?;
            if change.stamp.node == self.discovery.id()
                || !self.has_brought(&view, change, own_change.as_ref())?
            {
                continue;
            }
            let own_ms = own_change.as_ref().map(|own_change| own_change.stamp.time_ms);
            if change.target.is_none() && own_ms <= Some(change.stamp.time_ms) {
                if self.was_meant_for_brought(change, own_ms) {
                    continue;
                }
                let repository = repository.clone();
                let name = change.name.clone();
                let to = NewStamp::Brought(change.stamp.time_ms + 1);
                restamps.push(Restamp { repository, name, from_ms: own_ms, to });
            }
            // An immutable tag of the swarm keeps its image, whichever was pushed first.
            let own_image = own_change.as_ref().and_then(|own_change| own_change.target.as_ref());
            if change.attestation.is_some() && change.target.is_some() && change.target.as_ref() != own_image
            {
                let (repository, name) = (repository.clone(), change.name.clone());
                restamps.push(Restamp { repository, name, from_ms: own_ms, to: NewStamp::Forgotten });
                immutable.push(change.change.clone());
            }
            if let Reference::Tag(tag) = &change.name
                && let Some(own_image) = own_change.and_then(|own_change| own_change.target)
                && change.target.as_ref() != Some(&own_image)
            {
                rivals.push(Rivals { tag: tag.clone(), own_image, swarm_image: change.target.clone() });
            }
        }
        drop(view);
        // Sort the latest first: if a name has several deletions, the latest one counts.
        restamps.sort_by_key(|restamp| {
            std::cmp::Reverse(if let NewStamp::Brought(time_ms) = restamp.to { time_ms } else { 0 })
        });
        self.restamp(restamps).await?;
        // Bypass this node's own rules, which would defend the brought image.
        self.registry.merge_changes(immutable).await?;
        Ok(rivals)
    }

    /// Whether this node has brought the name that `change` is about. `own` is this node's latest change of that name.
    fn has_brought(&self, view: &View, change: &NameChange, own: Option<&NameChange>) -> Result<bool, Error> {
        Ok(match (&change.name, own) {
            // A stored manifest without a recorded change is brought, unless the node has rejoined its former swarm.
            (Reference::Digest(digest), None) => {
                !self.join.record().is_return && view.manifest_head(&change.repository, digest)?.is_some()
            }
            (name, _) => view.is_brought(&change.repository, name)?,
        })
    }

    /// Whether a deletion was meant for this node's name after all.
    ///
    /// That is the case if the deletion's stamp directly follows the name's stamp, or if the deletion's author was in
    /// the same swarm as this node while the name existed. The secret of that swarm may have changed since. Any other
    /// author counts too, if this node was away at that time and is now back among its former members.
    fn was_meant_for_brought(&self, deletion: &NameChange, own_ms: Option<u64>) -> bool {
        let connected = self.discovery.select(|member| member.connected.then(|| member.node.to_string()));
        let record = self.join.record();
        let follows_directly = own_ms.is_some_and(|own_ms| own_ms + 1 == deletion.stamp.time_ms);
        if follows_directly {
            return true;
        }
        let existed_before_leaving = own_ms < Some(record.left_ms);
        let was_missed = record.parted_ms.is_some_and(|parted_ms| parted_ms < deletion.stamp.time_ms)
            && connected.iter().any(|id| record.former_members.contains(id));
        existed_before_leaving
            && (was_missed || record.former_members.contains(&deletion.stamp.node.to_string()))
    }

    /// After the merge, records for each disputed tag whether this node's image or the swarm's image has won.
    pub(super) fn note_replaced(
        &self,
        repository: &RepositoryName,
        rivals: Vec<Rivals>,
    ) -> Result<(), Error> {
        for Rivals { tag, own_image, swarm_image } in rivals {
            let Some(image) = self.registry.stored().view()?.tag(repository, &tag)? else { continue };
            let is_brought = image == own_image;
            let tag = tag.to_string();
            let before = if is_brought { swarm_image } else { Some(own_image) };
            let replaced = ReplacedTag { repository: repository.clone(), tag, image, before, is_brought };
            if self.join.note_replaced(replaced.clone()) {
                tracing::warn!("{replaced}");
            }
        }
        Ok(())
    }
}
