//! The commands for users, organisations, tokens and logins, and what they share.

pub(crate) mod login;
pub(crate) mod org;
pub(crate) mod public;
pub(crate) mod token;
pub(crate) mod user;

use dockless_config::failure::Failure;
use dockless_rest::accounts::{Changed, RemovedAccount};
use dockless_rest::declaration::NoBody;
use dockless_rest::operations::{Request, Typed};

use crate::NodeArgs;
use crate::admin_client::Received;
use crate::admin_client::pages::{PAGE_ITEMS, Paged, Pages};
use crate::terminal::output::{self, JsonList, Table};

/// Prints the list in the field `key` of a response: as JSON, or as a table to which `add_rows` adds each page.
async fn list<O: Typed<Body = NoBody, Answer: Paged>>(
    node: &NodeArgs,
    request: Request<O>,
    key: &'static str,
    titles: &[&str],
    add_rows: fn(&mut Table, &O::Answer),
) -> Result<(), Failure> {
    let mut client = node.connect().await?;
    let mut pages = Pages::of(request.with("n", PAGE_ITEMS));
    let (mut json, mut table) = (JsonList::new(key), Table::new(titles));
    let mut last = None;
    while let Some(page) = pages.next_as::<Received<O::Answer>>(&mut client).await? {
        if node.json {
            json.extend(page.items(key))?;
        } else {
            add_rows(&mut table, &page);
            table.print_if_long()?;
        }
        last = Some(page);
    }
    if node.json { json.finish(&last) } else { output::text(&table.render()) }
}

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
    let all = node.connect().await?.tokens(|token| token.owner == owner).await?;
    let robots = all.iter().filter(|token| token.robot).count() as u64;
    let tokens = all.len() as u64 - robots;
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
