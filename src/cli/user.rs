//! `dockless user`: the users of a node.

use std::io::{BufRead as _, Read as _};

use clap::{Args, Subcommand};
use dockless_registry::access::decode_text;
use dockless_runtime::Runtime;
use dockless_runtime::entropy::hex_id;
use serde_json::{Value, json};

use super::NodeArgs;
use crate::failure::Failure;
use crate::output::{self, Table};

/// The length of generated passwords: 96 bits.
const PASSWORD_BYTES: usize = 12;

/// The maximum length of a password on standard input.
const LINE_BYTES_MAX: u64 = 1024;

/// `dockless user`.
#[derive(Args)]
#[command(after_help = "\
For a node that was started with --accounts. A user may do everything in the
repositories below their name, such as alice/app, and what organisations and
rules allow. See also `dockless org`, `dockless token` and `dockless public`.

  dockless user add alice                prints a password for her
  dockless user add root --administrator
  dockless --host registry.lan user ls   from another machine, as an administrator")]
pub(crate) struct User {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// List the users
    Ls(Plain),
    /// Add a user and print the password
    Add(Add),
    /// Give a user another password; all sessions end
    Password(Password),
    /// Change whether a user may log in, or is an administrator
    Set(Set),
    /// Let a user of the OpenID provider log in as an existing user; tokens and memberships stay
    Link(Link),
    /// Stop a user's logins at the OpenID provider; sessions end, the password and tokens stay
    Unlink(Named),
    /// Remove a user with all tokens; the repositories stay
    Rm(Named),
}

#[derive(Args)]
struct Plain {
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Named {
    /// The user
    #[arg(value_parser = super::addresses::path_segment)]
    name: String,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Add {
    /// The user name, which is also the namespace of the user's repositories
    name: String,
    /// The user may do everything, and manage the node and its accounts
    #[arg(long)]
    administrator: bool,
    /// Read the password from the first line of standard input
    #[arg(long)]
    password_stdin: bool,
    /// Without a password: the user logs in at the provider of `openid.issuer`, where the name is the same
    #[arg(long, conflicts_with = "password_stdin")]
    openid: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Password {
    /// The user
    #[arg(value_parser = super::addresses::path_segment)]
    name: String,
    /// Read the password from the first line of standard input
    #[arg(long)]
    password_stdin: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Set {
    /// The user
    #[arg(value_parser = super::addresses::path_segment)]
    name: String,
    /// Whether the user may do everything
    #[arg(long, value_name = "true|false")]
    administrator: Option<bool>,
    /// Whether the user's logins and tokens are refused
    #[arg(long, value_name = "true|false")]
    disabled: Option<bool>,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Link {
    /// The user: an account, or a user of the password file
    #[arg(value_parser = super::addresses::path_segment)]
    name: String,
    /// The user's id at the provider (the claim `sub`); the page of a refused login shows it
    #[arg(long)]
    subject: String,
    #[command(flatten)]
    node: NodeArgs,
}

/// The new password, and whether it was generated and must be shown.
fn password(from_input: bool) -> Result<(String, bool), Failure> {
    if !from_input {
        return Ok((hex_id(&*Runtime::real().entropy, PASSWORD_BYTES), true));
    }
    let unreadable = |error| Failure::failed(format!("cannot read the password: {error}"));
    let (mut input, mut bytes) = (std::io::stdin().lock().take(LINE_BYTES_MAX), Vec::new());
    input.read_until(b'\n', &mut bytes).map_err(unreadable)?;
    // In UTF-16, that byte is only half of a character.
    if matches!(bytes[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
        input.read_to_end(&mut bytes).map_err(unreadable)?;
    }
    let text = decode_text(&bytes).map_err(|error| unreadable(std::io::Error::other(error)))?;
    Ok((text.split(['\r', '\n']).next().unwrap_or_default().to_owned(), false))
}

/// Prints a generated password, or that the password was set.
fn tell(node: &NodeArgs, name: &str, (password, made): &(String, bool)) -> Result<(), Failure> {
    if node.json {
        let shown = made.then_some(password);
        return output::json(&json!({ "user": name, "password": shown }));
    }
    if *made {
        output::note(&format!("the password of {name}, shown only now:"));
        return output::line(password);
    }
    output::line(&format!("{name} has the new password"))
}

impl User {
    /// Sends the request and prints the result.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        match &self.action {
            Action::Ls(Plain { node }) => {
                let answer: Value = node.connect().await?.get("users").await?;
                if node.json { output::json(&answer) } else { output::text(&table(&answer).render()) }
            }
            Action::Add(Add { name, administrator, openid: true, node, .. }) => {
                let body = json!({ "name": name, "administrator": administrator });
                let answer: Value = node.connect().await?.post("users", &body).await?;
                if node.json { output::json(&answer) } else { output::line(&format!("added {name}")) }
            }
            Action::Add(Add { name, administrator, password_stdin, node, .. }) => {
                let password = password(*password_stdin)?;
                let body = json!({ "name": name, "password": password.0, "administrator": administrator });
                node.connect().await?.post::<Value>("users", &body).await?;
                tell(node, name, &password)
            }
            Action::Password(Password { name, password_stdin, node }) => {
                let password = password(*password_stdin)?;
                let body = json!({ "password": password.0 });
                node.connect().await?.post::<Value>(&format!("users/{name}"), &body).await?;
                tell(node, name, &password)
            }
            Action::Set(Set { name, administrator, disabled, node }) => {
                if administrator.is_none() && disabled.is_none() {
                    return Err(Failure::usage("there is nothing to change")
                        .hint("give `--administrator` or `--disabled`, with `true` or `false`"));
                }
                let body = json!({ "administrator": administrator, "disabled": disabled });
                let answer: Value = node.connect().await?.post(&format!("users/{name}"), &body).await?;
                if node.json { output::json(&answer) } else { output::line(&format!("changed {name}")) }
            }
            Action::Link(Link { name, subject, node }) => {
                let body = json!({ "subject": subject });
                let answer: Value =
                    node.connect().await?.post(&format!("users/{name}/identity"), &body).await?;
                if node.json { output::json(&answer) } else { output::line(&format!("linked {name}")) }
            }
            Action::Unlink(Named { name, node }) => {
                let answer: Value = node.connect().await?.delete(&format!("users/{name}/identity")).await?;
                if node.json { output::json(&answer) } else { output::line(&format!("unlinked {name}")) }
            }
            Action::Rm(Named { name, node }) => {
                let answer: Value = node.connect().await?.delete(&format!("users/{name}")).await?;
                if node.json { output::json(&answer) } else { output::line(&format!("removed {name}")) }
            }
        }
    }
}

fn table(answer: &Value) -> Table {
    let mut table = Table::new(&["USER", "SINCE", "RIGHTS"]);
    for user in answer["users"].as_array().into_iter().flatten() {
        let holds = |name: &str| user[name] == Value::Bool(true);
        let rights = match (holds("disabled"), holds("administrator")) {
            (true, _) => "disabled",
            (false, true) => "administrator",
            (false, false) if holds("administrator_by_group") => "administrator by group",
            (false, false) => "",
        };
        table.row(vec![
            user["name"].as_str().unwrap_or_default().to_owned(),
            output::date(user["created_ms"].as_u64().unwrap_or_default()),
            rights.to_owned(),
        ]);
    }
    table
}
