//! Keeps the members of a cluster in step with the `replicas` of a StatefulSet of Kubernetes.
//!
//! A pod beyond `replicas` leaves when it is stopped, and the leader removes one that could not. Nobody leaves while
//! `replicas` is 0 or unknown. Kubernetes keeps the disk of such a pod, so it is emptied when the pod returns.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dockless_cluster::{Cluster, ClusterError};
use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_rest::nodes::ClusterMember;
use dockless_runtime::disk::remove_tree;
use dockless_runtime::{Disk, ProblemKind, Runtime, StateFile, Worker};
use rustix::fs::Mode;
use rustix::process::{Signal, geteuid, getpid, kill_process};

use super::failed;
use crate::kubernetes::{Api, ReadError};

/// The file that says that the cluster has removed this node.
const REMOVED: &str = "removed";

/// The directories that are not part of the cluster's data.
const KEPT: [&str; 2] = ["keys", "lost+found"];

/// How often the members are checked.
const CHECK_EVERY: Duration = Duration::from_secs(3);

/// How long a stopping node tries to leave. With the other steps of the stop, it fits the grace period of the chart.
const LEAVE_WITHIN: Duration = Duration::from_secs(60);

/// The pause between two attempts. Members that stop together leave one after the other.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// How often a stopping node asks for `replicas`.
const ATTEMPTS_MAX: usize = 3;

const SURPLUS: ProblemKind = ProblemKind::warning(
    "members",
    "cannot remove an unreachable member beyond the replicas of the StatefulSet",
    "it still counts for the quorum",
    "let the pod read its StatefulSet, or remove the member with `dockless cluster remove`",
);

/// Why the members cannot follow `replicas`.
#[derive(Debug, thiserror::Error)]
enum ScalingError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("the StatefulSet {0} has no replicas")]
    NoReplicas(String),
    #[error(transparent)]
    Remove(#[from] ClusterError),
}

pub(super) struct StatefulSet {
    runtime: Runtime,
    api: Api,
    name: String,
    data: PathBuf,
}

impl StatefulSet {
    /// The configured StatefulSet, if any. Empties the locked directory `data` if its node was removed.
    pub(super) async fn open(
        runtime: &Runtime,
        settings: &Settings,
        data: &Path,
    ) -> Result<Option<Arc<Self>>, Failure> {
        let Some(name) = settings.cluster.stateful_set.clone() else { return Ok(None) };
        let api = Api::of_pod(runtime.clone())
            .map_err(|failure| failure.hint("leave out `cluster.stateful_set`"))?;
        let (disk, path) = (runtime.disk.clone(), data.to_owned());
        let emptied = runtime
            .blocking("empty the data directory", move || {
                request_change_of_group(&path);
                empty_if_removed(&*disk, &path)
            })
            .await;
        emptied.map_err(io::Error::other).flatten().map_err(failed("cannot empty the data directory"))?;
        Ok(Some(Arc::new(Self { runtime: runtime.clone(), api, name, data: data.to_owned() })))
    }

    async fn replicas(&self) -> Result<u64, ScalingError> {
        let set = self.api.workload(&format!("statefulsets/{}", self.name)).await?;
        set["spec"]["replicas"].as_u64().ok_or_else(|| ScalingError::NoReplicas(self.name.clone()))
    }

    /// Removes unreachable members beyond `replicas`, and restarts this node if it was removed before its start.
    pub(super) async fn keep_members(self: Arc<Self>, cluster: Arc<Cluster>) {
        let mut worker =
            Worker::every(&self.runtime, "removing surplus members", CHECK_EVERY).reporting(&SURPLUS);
        let mut has_followed = false;
        while worker.next_round().await {
            if !has_followed && cluster.is_removed() {
                if self.note_removal().await {
                    tracing::info!("this node was removed from its cluster, and restarts to join it again");
                    // It can fail only for other processes.
                    let _ = kill_process(getpid(), Signal::TERM);
                }
                return;
            }
            let mut removed = Ok(());
            if !has_followed || cluster.delivers() {
                let status = cluster.status().await;
                has_followed |= status.writable;
                removed = self.remove_surplus(&cluster, status.members).await;
            }
            worker.record(&removed);
        }
    }

    async fn remove_surplus(
        &self,
        cluster: &Arc<Cluster>,
        members: Vec<ClusterMember>,
    ) -> Result<(), ScalingError> {
        for member in members.iter().filter(|member| !member.connected && cluster.delivers()) {
            if is_surplus(&self.name, &member.name, self.replicas().await?) {
                Box::pin(cluster.remove(&member.id, false)).await?;
            }
        }
        Ok(())
    }

    /// Leaves the cluster if the StatefulSet no longer has this pod. For a node that takes no more requests.
    pub(super) async fn leave_if_surplus(&self, cluster: &Arc<Cluster>) {
        let Some(own) = cluster.status().await.members.into_iter().find(|member| member.own) else { return };
        let clock = &self.runtime.clock;
        let mut replicas = self.replicas().await;
        for _ in 1..ATTEMPTS_MAX {
            if replicas.is_err() {
                clock.sleep(RETRY_AFTER).await;
                replicas = self.replicas().await;
            }
        }
        match replicas {
            Ok(replicas) if is_surplus(&self.name, &own.name, replicas) => {}
            Ok(_) => return,
            Err(why) => {
                return tracing::info!(%why, "the number of replicas is unknown; this node stays in its cluster");
            }
        }
        let until = clock.monotonic() + LEAVE_WITHIN;
        while !cluster.is_removed() {
            let removed = Box::pin(cluster.remove(&own.id, false)).await;
            if clock.monotonic() > until && !cluster.is_removed() {
                return tracing::warn!(
                    error = removed.err().map(tracing::field::display),
                    "this node could not leave its cluster in time; the leader removes it later"
                );
            }
            clock.sleep(RETRY_AFTER).await;
        }
        self.note_removal().await;
        tracing::info!("this node has left its cluster, because the StatefulSet has fewer replicas");
    }

    /// Returns whether the file was written.
    async fn note_removal(&self) -> bool {
        StateFile::marker(self.data.join(REMOVED))
            .save_async(&self.runtime, &())
            .await
            .inspect_err(
                |error| tracing::warn!(%error, "cannot record that this node was removed from its cluster"),
            )
            .is_ok()
    }
}

/// Whether `pod` is one that the StatefulSet `set` has only with more replicas.
fn is_surplus(set: &str, pod: &str, replicas: u64) -> bool {
    let ordinal = pod.strip_prefix(set).and_then(|rest| rest.strip_prefix('-')?.parse::<u64>().ok());
    replicas > 0 && ordinal.is_some_and(|ordinal| ordinal >= replicas)
}

/// Only root can read the files that root writes. kubelet gives them to the `fsGroup` of a later pod only if the directory
/// lacks the setgid bit, which it has set for an earlier one.
fn request_change_of_group(data: &Path) {
    let mode = rustix::fs::stat(data).map(|stat| Mode::from_raw_mode(stat.st_mode));
    if let Ok(mode) = mode
        && mode.contains(Mode::SGID)
        && geteuid().is_root()
        && let Err(error) = rustix::fs::chmod(data, mode - Mode::SGID)
    {
        tracing::warn!(%error, "cannot change the mode of the data directory; a pod without root may not read its files");
    }
}

/// Deletes the directories with the images of a removed node. Files, such as an audit log, stay.
fn empty_if_removed(disk: &dyn Disk, data: &Path) -> io::Result<()> {
    let marker = StateFile::marker(data.join(REMOVED));
    match disk.stat(marker.path()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found?,
    };
    tracing::info!("this node was removed from its cluster: it deletes its old images, and joins again");
    for entry in disk.list(data)? {
        if entry.is_dir && !KEPT.iter().any(|kept| entry.name == *kept) {
            remove_tree(disk, &data.join(entry.name))?;
        }
    }
    disk.sync_dir(data)?;
    marker.remove(disk)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pods_beyond_the_replicas_are_surplus() {
        assert!(is_surplus("a", "a-3", 3) && is_surplus("a", "a-10", 3));
        for (pod, replicas) in [("a-2", 3), ("a-3", 0), ("a-b-3", 3), ("b-3", 3), ("a", 1)] {
            assert!(!is_surplus("a", pod, replicas), "{pod} {replicas}");
        }
    }
}
