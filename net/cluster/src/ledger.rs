//! The ledger (the registry's metadata) of a node in a cluster: commands go through the raft log, and reads see this
//! node's own copy of the metadata tables.
//!
//! A command that never enters the raft log has no position in it, so its result has the index 0.

use std::sync::Arc;

use dockless_meta::record::{self, check_limits};
use dockless_meta::{Applied, Command, Event, Ledger, LedgerError, View};
use dockless_runtime::async_trait;
use tokio::sync::watch;

use crate::member::Member;
use crate::proposer::Proposer;

/// The ledger of a member.
pub(crate) struct RaftLedger(pub(crate) Arc<Member>);

impl RaftLedger {
    fn member(&self) -> &Member {
        &self.0
    }

    /// Applies a command about this node's own files. The command is not replicated, and is durable when this function
    /// returns.
    async fn apply_local(&self, command: Command) -> Result<Applied, LedgerError> {
        let member = self.member();
        let applied = Applied { index: 0, outcome: Ok(Vec::new()) };
        if let Command::ExpectBlob { digest } = &command
            && !member.replica.view().blob_holders(digest, None, 1)?.is_empty()
        {
            // Nothing to record: `ExpectBlob` only has to track files that belong to no repository.
            return Ok(applied);
        }
        let now_ms = member.runtime.clock.unix_ms();
        let record = record::encode(now_ms, &command);
        let replica = member.replica.clone();
        let apply = move || replica.apply_local(now_ms, &command);
        let done = member.runtime.blocking("raft-apply-local", apply).await;
        done.map_err(|error| LedgerError::Failed(error.to_string()))??;
        member.log.append_local(&record).await.map_err(|error| LedgerError::Failed(error.to_string()))?;
        Ok(applied)
    }
}

#[async_trait]
impl Ledger for RaftLedger {
    async fn submit_at(&self, mut command: Command, time_ms: Option<u64>) -> Result<Applied, LedgerError> {
        if let Err(rejection) = check_limits(&command) {
            return Ok(Applied { index: 0, outcome: Err(rejection) });
        }
        if command.is_local() {
            return self.apply_local(command).await;
        }
        let member = self.member();
        // A removal must work on a full disk, so it frees the ballast (reserved disk space) if necessary. Any other
        // command needs writable tables.
        if command.is_removal() {
            member.runtime.budget.release_ballast();
        } else {
            member.replica.check()?;
        }
        match &command {
            Command::SetMember { member: Some(_) } => {
                return Err(LedgerError::Unavailable("a node of a cluster is in no swarm".to_owned()));
            }
            Command::PutManifest(put) => member.copies.spread(put).await?,
            _ => {}
        }
        // The settings of another member may protect what the command would change. The command then ends here.
        if let Some(outcome) = member.protection.protect(&mut command)? {
            return Ok(Applied { index: 0, outcome });
        }
        Proposer(member).propose(&command, time_ms).await
    }

    fn check(&self) -> Result<(), LedgerError> {
        match self.member().replica.check() {
            // Report a failure of the tables first. Such a failure needs a restart, and a lost quorum must not hide it.
            Err(failure @ LedgerError::Failed(_)) => Err(failure),
            tables_check => self.member().check().and(tables_check),
        }
    }

    fn view(&self) -> Result<View, LedgerError> {
        if self.member().stopping.is_requested() {
            return Err(LedgerError::Stopped);
        }
        // Refuse reads until the node has the cluster's state: empty tables would report every image as unknown.
        self.member().check_admitted()?;
        Ok(self.member().replica.view())
    }

    fn applied(&self) -> watch::Receiver<u64> {
        self.member().replica.applied()
    }

    async fn events(&self, after: u64, limit: usize) -> Result<Vec<(u64, Event)>, LedgerError> {
        let view = match self.view() {
            Err(LedgerError::Unavailable(_)) => return Ok(Vec::new()),
            view => view?,
        };
        let read = self.member().runtime.blocking("ledger-events", move || view.events(after, limit)).await;
        read.map_err(|error| LedgerError::Failed(error.to_string()))?
    }

    fn is_replicated(&self) -> bool {
        true
    }

    async fn stop(&self) -> Result<(), LedgerError> {
        self.member().stop().await
    }
}
