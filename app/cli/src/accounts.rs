//! What the commands for users, organisations, tokens and public repositories share.

use dockless_config::failure::Failure;
use dockless_rest::accounts::{Changed, RemovedAccount};
use serde::Serialize;

use super::NodeArgs;
use crate::output;

/// Sends a change of accounts, and prints the line `done` or the response.
pub(super) async fn change(
    node: &NodeArgs,
    path: &str,
    body: &impl Serialize,
    done: &str,
) -> Result<(), Failure> {
    let answer: Changed = node.connect().await?.post(path, body).await?;
    answer.notes.iter().for_each(|note| output::note(note));
    if node.json { output::json(&answer) } else { output::line(done) }
}

/// Removes an item of accounts, and prints the line `done` or the response.
pub(super) async fn remove(node: &NodeArgs, path: &str, done: &str) -> Result<(), Failure> {
    let answer: RemovedAccount = node.connect().await?.delete(path).await?;
    answer.notes.iter().for_each(|note| output::note(note));
    if node.json { output::json(&answer) } else { output::line(done) }
}
