//! Replicates the registry's ledger (its metadata) and its blobs across the nodes of a cluster.
//!
//! A [`Cluster`] is one node's membership. Its [`NodeLedger`] is the ledger of the registry. A node outside a cluster
//! has a ledger of its own. In a cluster, each command first enters a log that a majority of the nodes agrees on
//! (raft), and all nodes apply the same commands. Blobs are copied to every node; until a blob has arrived,
//! [`ClusterSource`] gets it from the other nodes. Volumes have a raft group of their own.

mod backlog;
mod batches;
mod cluster;
mod completeness;
mod contact;
mod copies;
mod disk_faults;
mod entry;
mod expected_files;
mod filling;
mod founding;
pub mod fuzz;
mod identity;
mod incoming;
mod jobs;
mod keyring;
mod leader_reach;
mod ledger;
mod listener;
mod log;
mod log_hold;
mod machine;
mod member;
mod member_error;
mod membership;
mod message;
mod metrics;
mod network;
mod node_ledger;
mod peers;
mod problems;
mod profile;
mod proposer;
mod protection;
mod providers;
mod raft_member;
mod raft_requests;
mod raft_runtime;
mod raft_ticks;
mod ranges;
mod recovery;
mod rollback;
mod roster;
mod rotation;
mod rules;
mod server;
mod settings;
mod source;
mod step_down;
mod survey;
#[cfg(test)]
mod tests;
mod uploads;
mod uses;
mod volume_group;
mod volumes;
mod wanted;

pub use cluster::{Cluster, ClusterError};
pub use completeness::REMOVAL_JOB;
pub use dockless_transport::{ClusterToken as Token, TokenError};
pub use identity::is_member;
pub use member_error::MemberError;
pub use node_ledger::NodeLedger;
pub use profile::Policy;
pub use settings::{Acknowledge, Settings};
pub use source::ClusterSource;
pub use volume_group::saved_volumes;
