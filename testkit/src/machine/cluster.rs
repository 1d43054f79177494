//! Machines of a cluster.

use dockless_rest::nodes::{ClusterMember, ClusterStatus};

use super::Machine;
use crate::admin;
use crate::wait::eventually;

impl Machine {
    /// What `dockless cluster status` shows.
    #[must_use]
    #[track_caller]
    pub fn cluster(&self) -> ClusterStatus {
        admin::get(&self.data(), "cluster")
    }

    /// This node's row in the status of its cluster.
    #[must_use]
    #[track_caller]
    pub fn own(&self) -> ClusterMember {
        self.cluster().members.into_iter().find(|member| member.own).expect("the node is a member")
    }

    /// Whether this node leads its cluster.
    #[must_use]
    pub fn leads(&self) -> bool {
        self.cluster().members.iter().any(|member| member.own && member.role == "leader")
    }

    /// Waits until `holds` is true for the cluster, as this node sees it.
    pub async fn wait_for_cluster(&self, what: &str, holds: impl Fn(&ClusterStatus) -> bool) {
        eventually(async || {
            let status = self.cluster();
            if holds(&status) { Ok(()) } else { Err(format!("{what}: {status:#?}")) }
        })
        .await;
    }

    /// Waits until the status of the cluster names a problem.
    pub async fn reports(&self, part: &str) {
        let is_named = |status: &ClusterStatus| status.problems.iter().any(|problem| problem.contains(part));
        self.wait_for_cluster(&format!("`{part}` is reported"), is_named).await;
    }
}

/// Whether a cluster has `count` members, takes changes, and each member has everything.
#[must_use]
pub fn is_settled(status: &ClusterStatus, count: usize) -> bool {
    let has_all = |member: &ClusterMember| {
        member.missing_blobs == Some(0)
            && member.role != "joining"
            && member.applied == status.members[0].applied
    };
    status.writable && status.members.len() == count && status.members.iter().all(has_all)
}

/// Waits until these nodes are the members, at their present addresses, and each has everything.
pub async fn settle(machines: &[Machine]) {
    let is_present = |member: &ClusterMember| {
        machines.iter().any(|machine| member.addresses.first() == Some(&machine.address))
    };
    let holds =
        |status: &ClusterStatus| is_settled(status, machines.len()) && status.members.iter().all(is_present);
    for machine in machines {
        machine.wait_for_cluster("the cluster settles", holds).await;
    }
}

/// Moves the leader to the front.
pub fn leader_first(machines: &mut [Machine]) {
    machines.sort_by_cached_key(|machine| !machine.leads());
}
