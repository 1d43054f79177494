//! The trait [`Ledger`]: durable storage of repositories, tags and manifests.

pub mod local;
pub mod memory;
pub mod replica;

use dockless_runtime::async_trait;
use tokio::sync::watch;

use crate::command::Command;
use crate::error::LedgerError;
use crate::event::{Applied, Event};
use crate::view::View;

/// Durable storage of repositories, tags and manifests. All reads and changes go through it.
#[async_trait]
pub trait Ledger: Send + Sync {
    /// Applies a command. When this returns, the change is durable and visible in every later [`Ledger::view`]. If the
    /// future is dropped, the command may or may not take effect.
    ///
    /// # Errors
    /// After [`LedgerError::Full`] nothing was changed; after any other error the command may or may not have been
    /// carried out.
    async fn submit(&self, command: Command) -> Result<Applied, LedgerError> {
        self.submit_at(command, None).await
    }

    /// Like [`Ledger::submit`], as if it happened at `time_ms` (milliseconds since 1970) if that is given.
    ///
    /// # Errors
    /// As [`Ledger::submit`].
    async fn submit_at(&self, command: Command, time_ms: Option<u64>) -> Result<Applied, LedgerError>;

    /// Whether the ledger accepts changes now.
    ///
    /// # Errors
    /// [`LedgerError::Full`] until the disk has space again, [`LedgerError::Failed`] until the node is restarted, or
    /// [`LedgerError::Stopped`].
    fn check(&self) -> Result<(), LedgerError>;

    /// A consistent view of everything, including all changes whose [`Ledger::submit`] returned. Cheap; do not keep it
    /// for long, because the disk space of what it shows cannot be reused meanwhile.
    ///
    /// # Errors
    /// [`LedgerError::Stopped`], or [`LedgerError::Damaged`] if the tables cannot be read.
    fn view(&self) -> Result<View, LedgerError>;

    /// The number of the last applied command; updated after the change is visible.
    fn applied(&self) -> watch::Receiver<u64>;

    /// Events of the commands after number `after`, in order, each with the number of its command. All events of a
    /// command are returned together, so that a page can exceed `limit` (at most
    /// [`EVENTS_PAGE_MAX`](crate::event::EVENTS_PAGE_MAX)) by the events of one command. The number of a command never
    /// changes: a reader can store it and continue from there after a restart.
    ///
    /// # Errors
    /// [`LedgerError::Trimmed`] if events after `after` have been deleted.
    async fn events(&self, after: u64, limit: usize) -> Result<Vec<(u64, Event)>, LedgerError>;

    /// Whether other nodes apply the same commands. The file of a linked blob may then still be on its way to this node.
    fn is_replicated(&self) -> bool {
        false
    }

    /// Finishes the submitted commands, writes a checkpoint and a snapshot, and refuses new commands. May be called
    /// again.
    ///
    /// # Errors
    /// The first error while doing so; the journal still has everything that was acknowledged.
    async fn stop(&self) -> Result<(), LedgerError>;
}
