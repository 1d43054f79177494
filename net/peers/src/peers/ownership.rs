//! Decides which members are trusted as mirrors of a repository's upstream registry, and which may resolve its tags.

use dockless_meta::NodeId;
use dockless_oci::RepositoryName;
use dockless_transport::Member;

use super::Peers;

impl Peers {
    /// The trusted members that mirror a repository, whether they are connected or not.
    pub fn mirrors_of(&self, repository: &RepositoryName) -> Vec<NodeId> {
        if !self.sharing.is_shared(repository) {
            return Vec::new();
        }
        let mirrors =
            |member: &Member| self.is_mirror(member, repository) && self.sharing.trusts_names_of(member);
        let members = self.discovery.select(|member| mirrors(member).then(|| member.clone()));
        members
            .iter()
            .filter(|member| !self.sharing.excludes(member, repository))
            .map(|member| member.node)
            .collect()
    }

    /// Whether a member may resolve tags of a repository.
    ///
    /// For a mirrored repository, the member must be a mirror too: on any other member, the tag may come from a push
    /// instead of from the upstream registry.
    pub fn may_resolve(&self, member: &Member, repository: &RepositoryName) -> bool {
        self.sharing.trusts_names_of(member)
            && !self.sharing.excludes(member, repository)
            && (!self.registry.is_mirrored(repository) || self.is_mirror(member, repository))
    }

    fn is_mirror(&self, member: &Member, repository: &RepositoryName) -> bool {
        // If this node is an agent (a cache in front of other registries), every member counts as a mirror. Agents
        // store no pushes, and they do not announce the registries that they mirror through the wildcard upstream `*`.
        if self.sharing.settings.is_agent && self.guest.is_none() && self.registry.is_mirrored(repository) {
            return true;
        }
        // The name of a mirrored repository begins with the name of its upstream registry.
        let upstream = repository.as_str().split_once('/').map(|(first, _)| first);
        member.upstreams.iter().any(|name| Some(name.as_str()) == upstream)
    }
}
