//! Recovers a cluster that has lost its quorum for good: one surviving member becomes a cluster of one node.
//!
//! The survivor appends an entry to its raft log that makes it the only voter. It then elects itself and commits the
//! whole log, including entries that were acknowledged without its knowledge. It also takes a new key, so that the raft
//! messages of the former members cannot reach it.

use std::collections::BTreeSet;
use std::sync::Arc;

use dockless_meta::LedgerError;
use dockless_runtime::BoxFuture;
use tokio::sync::oneshot;

use crate::cluster::{Cluster, ClusterError};
use crate::entry::{LogId, Members};
use crate::ledger::RaftLedger;
use crate::member_error::MemberError;
use crate::membership::MemberChanges;

impl Cluster {
    /// Makes this node the only member. The token stays valid, and other nodes can join with an empty data directory.
    ///
    /// # Errors
    /// [`ClusterError::NotRecovered`] if the cluster has a quorum, or another running member has later
    /// changes. In that case nothing was changed.
    pub fn recover(self: &Arc<Self>) -> BoxFuture<'_, Result<(), ClusterError>> {
        Box::pin(async move {
            // Run the recovery in a separate task, because a caller that disconnects must not leave the raft stopped.
            let cluster = self.clone();
            let (done, result) = oneshot::channel();
            self.runtime.spawn("cluster recovery", async move {
                drop(done.send(cluster.become_only_member().await))
            });
            result.await.map_err(|_| LedgerError::Stopped)?
        })
    }

    async fn become_only_member(self: &Arc<Self>) -> Result<(), ClusterError> {
        let _guard = self.changing.lock().await;
        let member = self.member().ok_or(ClusterError::Alone)?;
        member.changes.check_survivor().await.map_err(ClusterError::NotRecovered)?;
        member.volume_raft.prepare_volume_recovery().await?;
        // Record the former members, so that this node can tell them that the cluster went on without them.
        let former = member.others();
        member.roster.update(|roster| roster.superseded.extend(former.keys()));
        member.roster.save().await?;

        // Hold back changes to the ledger (the registry's metadata) while the member restarts. Readers see its last
        // state.
        let ledger = self.ledger();
        let switch = ledger.switch().await;
        switch.pause(member.replica.view());
        let restarted = async {
            member.stop().await?;
            member.keyring.change(|identity| identity.renew_key(&self.runtime)).await?;
            let identity = member.keyring.identity();
            let only = Members::only(identity.id, self.node(&identity));
            // Change the raft group of volumes before that of the ledger, because a crash between the two steps must
            // leave a cluster that can be recovered again.
            member.volume_raft.force_volume_members(only.clone()).await?;
            member.log.force_members(identity.id, only).await?;
            let recovered = self.resume(&identity).await?;
            self.share_volumes(&recovered).await;
            Ok::<_, ClusterError>(recovered)
        };
        match restarted.await {
            Ok(recovered) => switch.join(RaftLedger(recovered)),
            Err(error) => {
                // Put the stopped member back, which makes the node unready.
                switch.join(RaftLedger(member));
                return Err(ClusterError::RecoveryInterrupted(Box::new(error)));
            }
        }
        tracing::warn!(
            former_members = former.len(),
            "the cluster was recovered with this node as its only member"
        );
        Ok(())
    }
}

impl MemberChanges {
    /// Refuses a recovery on this node if the cluster has a quorum, or a running member has later changes.
    async fn check_survivor(&self) -> Result<(), MemberError> {
        if let Some(exclusion) = self.member.exclusion() {
            return Err(exclusion.into());
        }
        if !self.member.is_admitted() {
            return Err(MemberError::NotAllowed(
                "this node never had the data of the cluster: run the command on one that has",
            ));
        }
        let members = self.member.members();
        let mut running = self.member.statuses_of(&members).await;
        // Members that this node refuses may still have a quorum among themselves, or later changes.
        for (id, node) in &members.nodes {
            if self.member.peers.check_release(&node.key).is_err() {
                running.extend(self.member.status_of_any_release(node).await.map(|seen| (*id, seen)));
            }
        }
        running.retain(|_, seen| !seen.excluded);
        let ids: BTreeSet<u64> = running.keys().copied().collect();
        if members.is_quorum(&ids) || running.iter().any(|(id, seen)| *id != self.member.id && seen.leads) {
            return Err(MemberError::NotAllowed(
                "the cluster still has a quorum: use `dockless cluster remove` for lost members",
            ));
        }
        let own_last = self.member.log.last();
        for (id, seen) in &running {
            let their_last = seen.last.map(LogId::from);
            let is_ledger_ahead =
                their_last > own_last || seen.applied > own_last.map_or(0, |last| last.index);
            let are_only_volumes_ahead =
                || their_last == own_last && seen.volumes_applied > self.member.volumes.last();
            if is_ledger_ahead || are_only_volumes_ahead() {
                return Err(MemberError::LaterChanges(members.nodes[id].label(*id)));
            }
        }
        Ok(())
    }
}
