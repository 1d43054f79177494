//! The names below an upstream registry belong to that registry, on every member of a swarm.

use dockless_meta::{NameChange, NodeId, View};
use dockless_oci::{Reference, RepositoryName};

use crate::error::Error;
use crate::registry::Registry;

impl Registry {
    /// The names of the registries that this node mirrors.
    pub fn upstream_names(&self) -> Vec<String> {
        let upstreams = self.mirror.sources.iter().filter(|tracked| tracked.source.upstream().is_some());
        upstreams.map(|tracked| tracked.traits.label.clone()).collect()
    }

    /// [`Error::Denied`] if this node or another member mirrors the repository, so that nothing can be pushed to it.
    pub fn check_not_mirrored(&self, repository: &RepositoryName) -> Result<(), Error> {
        let place = match self.other_mirrors(repository).first() {
            _ if self.is_mirrored(repository) => String::new(),
            Some(member) => format!(", mirrored by the member {:.8}", member.to_string()),
            None => return Ok(()),
        };
        Err(Error::Denied(format!(
            "{repository} is a copy of what another registry holds{place}: push it there"
        )))
    }

    /// Whether the change of another member may be merged. A mirror takes only tags of other mirrors for which it has no
    /// image, to serve them during an outage. It takes no deletions, because each mirror evicts on its own.
    pub(crate) fn upstream_permits(&self, view: &View, change: &NameChange) -> Result<bool, Error> {
        let repository = &change.repository;
        if !self.is_mirrored(repository) {
            return Ok(true);
        }
        let (Reference::Tag(tag), Some(_)) = (&change.name, &change.target) else { return Ok(false) };
        let image = view.tag(repository, tag)?.map(|digest| view.manifest_head(repository, &digest));
        Ok(image.transpose()?.flatten().is_none()
            && self.other_mirrors(repository).contains(&change.stamp.node))
    }

    fn other_mirrors(&self, repository: &RepositoryName) -> Vec<NodeId> {
        self.names.as_ref().map(|names| names.mirrors_of(repository)).unwrap_or_default()
    }
}
