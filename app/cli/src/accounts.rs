//! The commands for users, organisations, tokens and logins, and what they share.

pub(crate) mod login;
pub(crate) mod org;
pub(crate) mod public;
pub(crate) mod token;
pub(crate) mod user;

use dockless_config::failure::Failure;
use dockless_rest::accounts::{Changed, RemovedAccount, Tokens};
use dockless_rest::declaration::NoBody;
use dockless_rest::operations as op;
use dockless_rest::operations::{Request, Typed};

use crate::NodeArgs;
use crate::terminal::output;

/// Sends a change of accounts, and prints the line `done` or the response.
pub(crate) async fn change<O: Typed<Answer = Changed>>(
    node: &NodeArgs,
    request: Request<O>,
    body: &O::Body,
    done: &str,
) -> Result<(), Failure> {
    let answer: Changed = node.connect().await?.tell(request, body).await?;
    print_change(node, &answer, done)
}

fn print_change(node: &NodeArgs, answer: &Changed, done: &str) -> Result<(), Failure> {
    answer.notes.iter().for_each(|note| output::note(note));
    if node.json { output::json(answer) } else { output::line(done) }
}

/// The tokens and robots of a user or organisation in words, for a question.
async fn tokens_of(node: &NodeArgs, owner: &str) -> Result<String, Failure> {
    let mut all: Tokens = node.connect().await?.ask(op::ListTokens::at()).await?;
    all.tokens.retain(|token| token.owner == owner);
    let robots = all.tokens.iter().filter(|token| token.robot).count() as u64;
    let tokens = all.tokens.len() as u64 - robots;
    let robots = output::count(robots, "robot");
    Ok(if tokens == 0 { robots } else { format!("{} and {robots}", output::count(tokens, "token")) })
}

/// Removes an item of accounts, and prints the line `done` or the response.
pub(crate) async fn remove<O: Typed<Body = NoBody, Answer = RemovedAccount>>(
    node: &NodeArgs,
    request: Request<O>,
    done: &str,
) -> Result<(), Failure> {
    let answer: RemovedAccount = node.connect().await?.ask(request).await?;
    answer.notes.iter().for_each(|note| output::note(note));
    if node.json { output::json(&answer) } else { output::line(done) }
}

fn last_use(at_ms: Option<u64>) -> String {
    at_ms.map_or_else(|| "-".to_owned(), output::date)
}
