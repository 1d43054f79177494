//! Remembers which members have announced changes of names (tags and digests). While such a *writer* is away, it may
//! have the only copy of its change.

use dockless_meta::NodeId;
use dockless_oci::{Reference, RepositoryName};
use dockless_runtime::Lru;

use super::NameResolver;

/// The number of remembered announcements.
const REMEMBERED_MAX: usize = 10_000;

pub(super) struct Writers {
    /// The member that last announced a change of a name.
    announced: Lru<(RepositoryName, Reference), NodeId>,
    /// The tag whose change each member announced last.
    last_tags: Lru<(RepositoryName, NodeId), Reference>,
}

impl Default for Writers {
    fn default() -> Self {
        Self { announced: Lru::new(REMEMBERED_MAX), last_tags: Lru::new(REMEMBERED_MAX) }
    }
}

impl NameResolver {
    /// Records that a member is about to change a name.
    pub(super) fn note_writer(&self, node: NodeId, repository: &RepositoryName, name: &Reference) {
        self.writers.announced.insert((repository.clone(), name.clone()), node);
    }

    /// Replaces the member that is about to change a name; `None` if no member is.
    pub(super) fn set_writer(&self, node: Option<NodeId>, repository: &RepositoryName, name: &Reference) {
        match node {
            Some(node) => self.note_writer(node, repository, name),
            None => self.writers.announced.remove(&(repository.clone(), name.clone())),
        }
    }

    /// Records the tag among the names that a member is about to change.
    pub(super) fn note_last_tag(&self, node: NodeId, repository: &RepositoryName, names: &[Reference]) {
        if let Some(tag) = names.iter().find(|name| matches!(name, Reference::Tag(_))) {
            self.writers.last_tags.insert((repository.clone(), node), tag.clone());
        }
    }

    /// Whether this node is a replica holder, and has not received the new tag that a member announced last.
    pub(super) fn awaits_tag_of(&self, node: NodeId, repository: &RepositoryName) -> bool {
        // If pushes wait for a second replica, a tag that only its writer has was never acknowledged, so it can be
        // ignored.
        if self.peers.sharing.settings.required_copies() > 1 {
            return false;
        }
        let Some(tag) = self.writers.last_tags.get(&(repository.clone(), node)) else { return false };
        let view = self.peers.registry.stored().view();
        let is_unknown = view.is_ok_and(|view| matches!(view.change(repository, &tag), Ok(None)));
        is_unknown && self.locator.replicas().role_in(repository).is_holder
    }

    /// The member that last announced a change of a name.
    pub(super) fn writer_of(&self, repository: &RepositoryName, name: &Reference) -> Option<NodeId> {
        self.writers.announced.get(&(repository.clone(), name.clone()))
    }
}
