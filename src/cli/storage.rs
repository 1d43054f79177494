//! `dockless storage`: where the node keeps its blobs.

use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::NodeArgs;
use crate::failure::Failure;
use crate::output;

/// `dockless storage`.
#[derive(Args)]
pub(crate) struct Storage {
    #[command(subcommand)]
    command: Commands,
}

#[derive(Subcommand)]
enum Commands {
    /// Move all blobs to the backend that `storage.driver` selects
    #[command(after_help = "\
The node keeps serving, and reads each blob from either backend. If the move is
interrupted, the next run moves the remaining blobs.")]
    Move(Move),
}

#[derive(Args)]
struct Move {
    #[command(flatten)]
    node: NodeArgs,
}

/// What a run moved.
#[derive(Default, Serialize, Deserialize)]
struct Moved {
    blobs: u64,
    bytes: u64,
    damaged: u64,
    #[serde(skip_serializing)]
    after: Option<String>,
    #[serde(skip_serializing)]
    complete: bool,
}

impl Storage {
    /// Moves until everything is in its place.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let Commands::Move(Move { node }) = &self.command;
        let mut client = node.connect().await?;
        let mut all = Moved::default();
        while !all.complete {
            let run: Moved = client.post("storage/move", &json!({ "after": all.after })).await?;
            all = Moved {
                blobs: all.blobs + run.blobs,
                bytes: all.bytes + run.bytes,
                damaged: all.damaged + run.damaged,
                ..run
            };
        }
        if node.json {
            output::json(&all)?;
        } else {
            output::line(&format!(
                "moved {}: {}",
                output::count(all.blobs, "blob"),
                output::size(all.bytes)
            ))?;
        }
        if all.damaged == 0 {
            return Ok(());
        }
        let damaged = output::count(all.damaged, "damaged blob");
        Err(Failure::failed(format!("{damaged} could not be moved")).hint("`dockless status` names them"))
    }
}
