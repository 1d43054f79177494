//! `dockless user`: the users of a node.

use std::io::{BufRead as _, Read as _};

use super as accounts;
use clap::{Args, Subcommand};
use dockless_config::failure::Failure;
use dockless_rest::accounts::{Changed, ChangedUser, NewIdentity, NewUser, Users};
use dockless_rest::operations as op;
use dockless_runtime::Runtime;
use dockless_runtime::decode_text;
use dockless_runtime::entropy::hex_id;
use serde_json::json;

use crate::NodeArgs;
use crate::admin_client::addresses;
use crate::terminal;
use crate::terminal::output::{self, Table};

/// The length of generated passwords: 96 bits.
const PASSWORD_BYTES: usize = 12;

/// The maximum length of a password on standard input. The tokens of some registries have several KiB.
const LINE_BYTES_MAX: u64 = 16 << 10;

/// `dockless user`.
#[derive(Args)]
#[command(after_help = "\
For a node that was started with --accounts. A user may do everything in the
repositories below their name, such as alice/app, and what organisations and
rules allow. See also `dockless org`, `dockless token` and `dockless public`.

  dockless user add alice                prints a password for her
  dockless user add root --administrator
  dockless --host registry.lan:5000 user ls   from another machine")]
pub(crate) struct User {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// List the users
    Ls(NodeArgs),
    /// Add a user and print the password
    Add(Add),
    /// Give a user another password; all sessions end
    Password(Password),
    /// Change whether a user may log in, or is an administrator
    Set(Set),
    /// Let a user of OpenID or LDAP log in as an existing user; tokens and memberships stay
    Link(Link),
    /// Stop a user's logins by OpenID or LDAP; sessions end, the password and tokens stay
    Unlink(Named),
    /// Remove a user with all tokens; the repositories stay, and keep the name reserved
    Rm(Rm),
}

#[derive(Args)]
struct Rm {
    /// The user
    #[arg(value_parser = addresses::path_segment)]
    name: String,
    /// Do not ask on a terminal
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Named {
    /// The user
    #[arg(value_parser = addresses::path_segment)]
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
    /// Without a password: the user logs in at the OpenID provider or LDAP directory, where the name is the same
    #[arg(long, visible_alias = "ldap", conflicts_with = "password_stdin")]
    openid: bool,
    /// Hand over a reserved name, with its repositories and the rules that name it
    #[arg(long)]
    take_over: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Password {
    /// The user
    #[arg(value_parser = addresses::path_segment)]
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
    #[arg(value_parser = addresses::path_segment)]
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
    #[arg(value_parser = addresses::path_segment)]
    name: String,
    /// The user's id at the provider (the claim `sub`), or `ldap:NAME`; a refused login shows it
    #[arg(long)]
    subject: String,
    #[command(flatten)]
    node: NodeArgs,
}

struct NewPassword {
    text: String,
    /// Then it must be shown.
    is_generated: bool,
}

/// Reads the new password from standard input, or generates one.
fn password(from_input: bool) -> Result<NewPassword, Failure> {
    if !from_input {
        return Ok(NewPassword {
            text: hex_id(&*Runtime::real().entropy, PASSWORD_BYTES),
            is_generated: true,
        });
    }
    Ok(NewPassword { text: password_from_input()?, is_generated: false })
}

/// The first line of standard input.
pub(super) fn password_from_input() -> Result<String, Failure> {
    let unreadable = |error| Failure::failed(format!("cannot read the password: {error}"));
    let (mut input, mut bytes) = (std::io::stdin().lock().take(LINE_BYTES_MAX), Vec::new());
    input.read_until(b'\n', &mut bytes).map_err(unreadable)?;
    // In UTF-16, that byte is only half of a character.
    if matches!(bytes[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
        input.read_to_end(&mut bytes).map_err(unreadable)?;
    }
    let text = decode_text(&bytes).map_err(|error| unreadable(std::io::Error::other(error)))?;
    let line = text.split(['\r', '\n']).next().unwrap_or_default();
    Ok(line.to_owned())
}

/// Prints a generated password, or else `done`.
fn tell(node: &NodeArgs, name: &str, password: &NewPassword, done: &str) -> Result<(), Failure> {
    if node.json {
        let shown = password.is_generated.then_some(&password.text);
        return output::json(&json!({ "user": name, "password": shown }));
    }
    if password.is_generated {
        output::note(&format!("the password of {name}, shown only now:"));
        return output::line(&password.text);
    }
    output::line(done)
}

impl User {
    /// Sends the request and prints the result.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        match &self.action {
            Action::Ls(node) => {
                let titles = &["USER", "SINCE", "LAST USE", "RIGHTS"];
                super::list(node, op::ListUsers::at(), "users", titles, add_rows).await
            }
            Action::Add(Add { name, administrator, openid: true, take_over, node, .. }) => {
                let body = NewUser {
                    name: name.clone(),
                    password: None,
                    administrator: *administrator,
                    take_over: *take_over,
                };
                accounts::change(node, op::AddUser::at(), &body, &format!("added {name}")).await
            }
            Action::Add(Add { name, administrator, password_stdin, take_over, node, .. }) => {
                let password = password(*password_stdin)?;
                let body = NewUser {
                    name: name.clone(),
                    password: Some(password.text.clone()),
                    administrator: *administrator,
                    take_over: *take_over,
                };
                let added: Changed = node.connect().await?.tell(op::AddUser::at(), &body).await?;
                added.notes.iter().for_each(|note| output::note(note));
                tell(node, name, &password, &format!("added {name}"))
            }
            Action::Password(Password { name, password_stdin, node }) => {
                let password = password(*password_stdin)?;
                let body = ChangedUser { password: Some(password.text.clone()), ..ChangedUser::default() };
                node.connect().await?.tell::<_, Changed>(op::ChangeUser::at(name), &body).await?;
                tell(node, name, &password, &format!("{name} has the new password"))
            }
            Action::Set(Set { name, administrator, disabled, node }) => {
                if administrator.is_none() && disabled.is_none() {
                    return Err(Failure::usage("there is nothing to change")
                        .hint("give `--administrator` or `--disabled`, with `true` or `false`"));
                }
                let body = ChangedUser { password: None, administrator: *administrator, disabled: *disabled };
                accounts::change(node, op::ChangeUser::at(name), &body, &format!("changed {name}")).await
            }
            Action::Link(Link { name, subject, node }) => {
                let body = NewIdentity { subject: subject.clone() };
                accounts::change(node, op::LinkUser::at(name), &body, &format!("linked {name}")).await
            }
            Action::Unlink(Named { name, node }) => {
                accounts::remove(node, op::UnlinkUser::at(name), &format!("unlinked {name}")).await
            }
            Action::Rm(Rm { name, yes, node }) => {
                if terminal::will_ask(*yes) {
                    let tokens = accounts::tokens_of(node, name).await?;
                    terminal::ask_if_possible(&format!("Remove the user {name} with {tokens}?"), *yes)?;
                }
                accounts::remove(node, op::RemoveUser::at(name), &format!("removed {name}")).await
            }
        }
    }
}

fn add_rows(table: &mut Table, answer: &Users) {
    for user in &answer.users {
        let state = match (user.disabled, user.administrator) {
            (true, _) => "disabled",
            (false, _) if user.paused => "paused until an OpenID login",
            (false, true) => "administrator",
            (false, false) if user.administrator_by_group => "administrator by group",
            (false, false) => "",
        };
        table.row(vec![
            user.name.clone(),
            output::date(user.created_ms),
            super::last_use(user.last_used_ms),
            state.to_owned(),
        ]);
    }
}
