//! Exports this node's view of its cluster as metrics.

use std::sync::{Arc, Weak};

use dockless_runtime::MetricRegistry;
use dockless_runtime::metric::collector::Collector;
use dockless_runtime::metric::encoding::{DescriptorEncoder, EncodeMetric as _};
use dockless_runtime::metric::{Family, Gauge};
use openraft::async_runtime::watch::WatchReceiver as _;

use crate::cluster::Cluster;
use crate::member::Member;

/// Gauges with the id and the name of a node as labels.
type ByNode = Family<[(&'static str, String); 2], Gauge>;

/// Reads the state of the raft when the metrics are requested. A node that is in no cluster exports no cluster metrics.
struct ClusterCollector(Weak<Cluster>);

impl Cluster {
    /// Adds the metrics of the cluster.
    pub fn register(self: &Arc<Self>, metrics: &MetricRegistry) {
        metrics.register_collector(Box::new(ClusterCollector(Arc::downgrade(self))));
    }
}

impl std::fmt::Debug for ClusterCollector {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("ClusterCollector")
    }
}

impl Collector for ClusterCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let Some(member) = self.0.upgrade().and_then(|cluster| cluster.member()) else { return Ok(()) };
        for (name, help, value) in gauges(&member) {
            let gauge = gauge(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        for (name, help, sent) in [
            (
                "cluster_proposal_batches",
                "Messages in which the node sent changes to its leader",
                &member.proposals.offers.sent,
            ),
            (
                "cluster_blob_checks",
                "Checks whether a member has the blobs of all waiting pushes",
                &member.copies.confirmations.sent,
            ),
        ] {
            sent.encode(encoder.encode_descriptor(name, help, None, sent.metric_type())?)?;
        }
        let lag = ByNode::default();
        for Lag { id, name, changes } in lags(&member) {
            lag.get_or_create(&[("id", id.to_string()), ("node", name)]).set(to_i64(changes));
        }
        let help = "Changes that a node of the cluster still has to receive, as its leader sees it";
        lag.encode(encoder.encode_descriptor("cluster_lag_changes", help, None, lag.metric_type())?)
    }
}

/// The name, help text and value of each gauge.
fn gauges(member: &Member) -> [(&'static str, &'static str, u64); 8] {
    let seen = member.own_status();
    let problems = member.survey.problems().len();
    let metrics = member.raft.metrics();
    let raft = metrics.borrow_watched();
    [
        ("cluster_term", "Election term that the node is in", raft.current_term),
        ("cluster_log_index", "Last change in the log of the node", raft.last_log_index.unwrap_or_default()),
        (
            "cluster_commit_index",
            "Last change that a quorum has, as far as the node knows",
            raft.cluster_committed.map_or(0, |at| at.index),
        ),
        ("cluster_applied_index", "Last change that the node has applied", seen.applied),
        (
            "cluster_missing_blobs",
            "Blobs and chunks of volumes that the node still has to copy",
            seen.missing,
        ),
        ("cluster_leads", "1 if the node leads the cluster", u64::from(seen.leads)),
        ("cluster_writable", "1 if the cluster takes changes", u64::from(seen.writable)),
        ("cluster_problems", "Problems that the status of the cluster reports on this node", problems as u64),
    ]
}

/// How far another node is behind.
struct Lag {
    id: u64,
    name: String,
    changes: u64,
}

/// How many log entries each other node still has to receive. The list is empty unless this node is the leader.
fn lags(member: &Member) -> Vec<Lag> {
    let nodes = member.members().nodes;
    let metrics = member.raft.metrics();
    let raft = metrics.borrow_watched();
    let last = raft.last_log_index.unwrap_or_default();
    let others = raft.replication.iter().flatten().filter(|(id, _)| **id != member.id);
    let mut lags = Vec::new();
    for (id, matched) in others {
        let Some(node) = nodes.get(id) else { continue };
        let received = matched.map_or(0, |entry| entry.index);
        lags.push(Lag { id: *id, name: node.name.clone(), changes: last.saturating_sub(received) });
    }
    lags
}

fn gauge(value: u64) -> Gauge {
    let gauge = Gauge::default();
    gauge.set(to_i64(value));
    gauge
}

fn to_i64(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
