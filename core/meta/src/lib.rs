//! The ledger: a node's durable record of repositories, tags, manifests and the blobs that they use.
//!
//! Every change is a [`Command`]: it gets a number and is synced to disk in the [journal], the write-ahead log. The
//! command is then applied to the [tables], which hold the current state, by one pure function,
//! [`apply`](apply::apply). The tables can always be rebuilt from a [snapshot] (a full copy of an earlier state) and
//! the later commands in the journal.

mod account;
mod answer;
pub mod apply;
mod bin;
mod change;
pub mod command;
pub mod conformance;
mod cursor;
mod error;
pub mod event;
mod field;
mod follower;
pub mod fuzz;
mod history;
pub mod journal;
pub mod ledger;
pub mod record;
pub mod redo;
mod reserved_names;
mod row_kind;
mod rows;
mod scan_marks;
pub mod settings;
mod shared_blob;
pub mod snapshot;
pub mod tables;
pub mod view;

pub use account::{ACCOUNT_BYTES_MAX, ACCOUNT_CHANGES_MAX, AccountChange};
pub use answer::{
    Keeper, ManifestHead, ManifestRecord, ObjectEntry, OrphanBlob, Totals, Unused, UnusedCause, Usage,
};
pub use bin::{BinContent, BinEntry, DeletionTime};
pub use change::{
    CHANGES_MAX, Member, NameChange, NewStamp, NodeId, NodeIdError, Restamp, SIGNATURE_BYTES, Stamp,
};
pub use command::{Command, JournalEntry, PutManifest, Rejection, TagCondition};
pub use cursor::WebhookCursor;
pub use error::LedgerError;
pub use event::{Applied, CommandChanges, Event, ImageChange, Origin, PastCommands};
pub use follower::{EventFollower, MissedEvents};
pub use history::EarlierTarget;
pub use ledger::Ledger;
pub use ledger::local::{LocalLedger, OpenError, Statistics};
pub use ledger::memory::MemoryLedger;
pub use ledger::replica::Replica;
pub use row_kind::RowKind;
pub use rows::object::{KEY as OBJECT_KEY, SUMMARY as OBJECT_SUMMARY, is_object_tag};
pub use settings::Settings;
pub use shared_blob::{RETIRED_MAX, SharedBlob, SharedChange};
pub use view::{BinScope, BinView, ImageParts, View};
