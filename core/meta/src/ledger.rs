//! The trait [`Ledger`]: durable storage of repositories, tags and manifests.
//!
//! Each change is a command, which gets a number and is written to the journal (the write-ahead log). The command is
//! then applied to the tables, which hold the current state. A checkpoint makes the tables durable, and a snapshot is a
//! full copy of the state in a separate file.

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

    /// Like [`Ledger::submit`], but the command gets the time `time_ms` (milliseconds since 1970). `None` means now.
    ///
    /// # Errors
    /// As [`Ledger::submit`].
    async fn submit_at(&self, command: Command, time_ms: Option<u64>) -> Result<Applied, LedgerError>;

    /// Waits until the commands that were submitted so far are also in the node's bucket, if it saves its metadata
    /// there. A push or deletion is acknowledged only afterwards.
    ///
    /// # Errors
    /// [`LedgerError::Unavailable`] if the bucket does not take them now. They stay in effect, and are saved later.
    async fn until_saved(&self) -> Result<(), LedgerError> {
        Ok(())
    }

    /// Whether the ledger accepts changes now.
    ///
    /// # Errors
    /// [`LedgerError::Full`] until the disk has space again, [`LedgerError::Failed`] until the node is restarted, or
    /// [`LedgerError::Stopped`].
    fn check(&self) -> Result<(), LedgerError>;

    /// A consistent view of everything, including all changes whose [`Ledger::submit`] returned.
    ///
    /// A view is cheap to create. Do not keep it for long, because the disk space of its data cannot be reused while
    /// the view exists.
    ///
    /// # Errors
    /// [`LedgerError::Stopped`], or [`LedgerError::Damaged`] if the tables cannot be read.
    fn view(&self) -> Result<View, LedgerError>;

    /// The number of the last applied command; updated after the change is visible.
    fn applied(&self) -> watch::Receiver<u64>;

    /// Returns the events of the commands after number `after`, in order, each with the number of its command.
    ///
    /// `limit` is capped at [`EVENTS_PAGE_MAX`](crate::event::EVENTS_PAGE_MAX). All events of a command are returned
    /// together, so the last command can make a page exceed `limit`. The number of a command never changes: a reader
    /// can store it and continue from there after a restart.
    ///
    /// # Errors
    /// [`LedgerError::Trimmed`] if events after `after` have been deleted.
    async fn events(&self, after: u64, limit: usize) -> Result<Vec<(u64, Event)>, LedgerError>;

    /// Whether other nodes apply the same commands. If so, a repository may list a blob whose file has not reached this
    /// node yet.
    fn is_replicated(&self) -> bool {
        false
    }

    /// Finishes the submitted commands, writes a checkpoint and a snapshot, and refuses new commands. May be called
    /// again.
    ///
    /// # Errors
    /// The first error of these steps. The journal still has everything that was acknowledged.
    async fn stop(&self) -> Result<(), LedgerError>;
}
