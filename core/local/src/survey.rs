//! What the other members of a swarm have, according to each of them. A backup needs the answers of all.

use std::collections::BTreeSet;

use dockless_meta::NodeId;
use dockless_oci::RepositoryName;

/// The answers of all members.
#[derive(Debug, Default)]
pub struct Survey {
    /// Their repositories, except for the caches of upstream registries.
    pub repositories: BTreeSet<RepositoryName>,
    pub volumes: Vec<VolumeOfMember>,
    /// The members that did not answer, and the content that this node cannot get, each with the reason.
    pub left_out: Vec<(String, String)>,
}

/// A volume that another member has.
#[derive(Debug)]
pub struct VolumeOfMember {
    pub member: NodeId,
    /// The member's name and the beginning of its id.
    pub label: String,
    pub name: String,
}
