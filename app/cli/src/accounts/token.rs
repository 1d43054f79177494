//! `dockless token`: tokens that are used as passwords, and robots.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use super as accounts;
use clap::{Args, Subcommand};
use dockless_config::failure::Failure;
use dockless_config::units::Period;
use dockless_registry::access::{Grant, PatternError, Permission, PublicKey, Workload};
use dockless_rest::accounts::{ChangedRobot, Issuer, Issuers, MadeToken, NewToken, TokenRow, Tokens};
use dockless_rest::operations as op;
use dockless_runtime::disk::read_file;
use dockless_runtime::{Runtime, decode_text};

use crate::NodeArgs;
use crate::admin_client::{Received, addresses};
use crate::terminal;
use crate::terminal::output::{self, Table};

/// The largest file of a public key, with room for a comment.
const KEY_BYTES_MAX: usize = 16 << 10;

/// `dockless token`.
#[derive(Args)]
#[command(after_help = "\
A token is used as a password. A user's token is limited to the permissions that
it grants. A robot has only the permissions of its token.

  dockless --host registry.lan:5000 token add laptop
      for the user of your `docker login`
  dockless token add ci --for acme --robot --grant 'acme/**=push' --expires 90d
      the user acme+ci, for a build server
  dockless token add build --for acme --robot --grant 'acme/app=push' \\
      --issuer github --claim repository=acme/app
      the user acme+build, whose password is the OIDC token of a job")]
pub(crate) struct Token {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// List the tokens
    Ls(NodeArgs),
    /// Make a token and print it
    Add(Add),
    /// Give a robot a new secret and a new expiry; its old secret ends at once
    Renew(Renew),
    /// Replace the permissions of a robot; it keeps its secret
    Set(Set),
    /// Delete a token; it is revoked immediately
    Rm(Rm),
    /// List the issuers whose OIDC tokens a robot can accept
    Issuers(NodeArgs),
}

#[derive(Args)]
struct Rm {
    /// The id, as `dockless token ls` shows it
    #[arg(value_parser = addresses::path_segment)]
    id: String,
    /// Do not ask on a terminal before a robot is deleted
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Set {
    /// The robot
    #[arg(value_name = "OWNER+NAME", value_parser = addresses::path_segment)]
    robot: String,
    /// A permission that it has from now on, as for `token add`; may be given several times
    #[arg(long, required = true, value_name = "REPOSITORIES=PERMISSION")]
    grant: Vec<GrantArg>,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Renew {
    /// The robot
    #[arg(value_name = "OWNER+NAME")]
    robot: String,
    /// How long it is valid from now on [default: as long as before]
    #[arg(long, value_name = "TIME")]
    expires: Option<Period>,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Add {
    /// The name of the token
    name: String,
    /// The user or organisation to which it belongs; yourself if you log in as a user
    #[arg(long = "for", value_name = "USER|ORGANISATION")]
    owner: Option<String>,
    /// Make a robot, whose user name is OWNER+NAME
    #[arg(long)]
    robot: bool,
    /// A permission of the token: `pull`, `push` (includes pull) or `delete` (includes both); may be given several times
    #[arg(long, value_name = "REPOSITORIES=PERMISSION")]
    grant: Vec<GrantArg>,
    /// The robot has no secret: its password is an OIDC token of this issuer of `access.issuers`
    #[arg(long, requires_all = ["robot", "claim"])]
    issuer: Option<String>,
    /// A claim that this token must have; `*` matches any text; may be given several times
    #[arg(long, value_name = "NAME=VALUE", requires = "issuer")]
    claim: Vec<String>,
    /// The token has no secret: ollama logs in with the public key in this file, such as `~/.ollama/id_ed25519.pub`
    #[arg(long, value_name = "FILE", conflicts_with = "issuer")]
    key: Option<PathBuf>,
    /// How long it is valid, such as `90d`
    #[arg(long, value_name = "TIME")]
    expires: Option<Period>,
    #[command(flatten)]
    node: NodeArgs,
}

/// A permission for some repositories: `acme/**=push`.
#[derive(Clone, Debug)]
pub(super) struct GrantArg(Grant);

/// The text is not `REPOSITORIES=PERMISSION`.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidGrant {
    #[error("`{0}` is not `pull`, `push` or `delete`")]
    Permission(String),
    #[error(transparent)]
    Repositories(#[from] PatternError),
}

impl FromStr for GrantArg {
    type Err = InvalidGrant;

    fn from_str(text: &str) -> Result<Self, InvalidGrant> {
        let (repositories, name) = text.split_once('=').unwrap_or((text, "pull"));
        let all = [Permission::Pull, Permission::Push, Permission::Delete];
        let permission = all.into_iter().find(|permission| permission.as_str() == name);
        let permission = permission.ok_or_else(|| InvalidGrant::Permission(name.to_owned()))?;
        Ok(Self(Grant { repositories: repositories.parse()?, permission }))
    }
}

impl GrantArg {
    /// The permission as the API has it.
    pub(super) fn grant(&self) -> Grant {
        self.0.clone()
    }

    /// Names the permissions that probably cover less than was meant.
    fn warn(grants: &[Self]) {
        for Self(grant) in grants {
            if let Some(warning) = grant.warning() {
                output::note(&format!("{}: {warning}", Self::list(std::slice::from_ref(grant))));
            }
        }
    }

    /// Permissions in the notation of the command line.
    pub(super) fn list(grants: &[Grant]) -> String {
        let texts =
            grants.iter().map(|grant| format!("{}={}", grant.repositories, grant.permission.as_str()));
        texts.collect::<Vec<_>>().join(" ")
    }
}

impl Token {
    /// Sends the request and prints the result.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        match &self.action {
            Action::Ls(node) => {
                let titles = &["ID", "USER", "NAME", "EXPIRES", "LAST USE", "MAY"];
                super::list(node, op::ListTokens::at(), "tokens", titles, add_rows).await
            }
            Action::Issuers(node) => {
                let answer: Received<Issuers> = node.connect().await?.ask(op::ListIssuers::at()).await?;
                let mut table = Table::new(&["ISSUER", "URL", "AUDIENCE"]);
                for Issuer { name, url, audience } in answer.issuers.iter().cloned() {
                    table.row(vec![name, url, audience]);
                }
                if node.json { output::json(&answer) } else { output::text(&table.render()) }
            }
            Action::Add(add) => add.run().await,
            Action::Renew(renew) => renew.run().await,
            Action::Set(set) => set.run().await,
            Action::Rm(rm) => rm.run().await,
        }
    }
}

impl Rm {
    async fn run(&self) -> Result<(), Failure> {
        let Self { id, node, .. } = self;
        if terminal::will_ask(self.yes) {
            let robots = node.connect().await?.tokens(|token| token.id == *id && token.robot).await?;
            if let Some(robot) = robots.first() {
                let question =
                    format!("Delete the robot {} ({})?", robot.user, GrantArg::list(&robot.grants));
                terminal::ask_if_possible(&question, self.yes)?;
            }
        }
        accounts::remove(node, op::RemoveToken::at(id), &format!("removed {id}")).await
    }
}

fn end_ms(lifetime: Option<Period>) -> Option<u64> {
    let now_ms = Runtime::real().clock.unix_ms();
    lifetime.map(|period| now_ms.saturating_add(u64::try_from(period.0.as_millis()).unwrap_or(u64::MAX)))
}

impl Set {
    async fn run(&self) -> Result<(), Failure> {
        GrantArg::warn(&self.grant);
        let body = ChangedRobot { grants: self.grant.iter().map(GrantArg::grant).collect() };
        let done = format!("{} may now: {}", self.robot, GrantArg::list(&body.grants));
        accounts::change(&self.node, op::ChangeRobot::at(&self.robot), &body, &done).await
    }
}

impl Renew {
    async fn run(&self) -> Result<(), Failure> {
        let no_robot = || {
            Failure::usage(format!("`{}` is not the name of a robot", self.robot))
                .hint("`dockless token ls` lists them")
        };
        let (owner, name) = self.robot.split_once('+').ok_or_else(no_robot)?;
        let (owner, name, expires_ms) = (Some(owner.to_owned()), name.to_owned(), end_ms(self.expires));
        let body = NewToken {
            owner,
            name,
            robot: true,
            grants: Vec::new(),
            expires_ms,
            workload: None,
            key: None,
            renew: true,
        };
        send(&self.node, &body).await
    }
}

impl Add {
    async fn run(&self) -> Result<(), Failure> {
        let workload =
            self.issuer.as_ref().map(|issuer| Workload::parse(issuer, self.claim.iter().map(String::as_str)));
        let body = NewToken {
            owner: self.owner.clone(),
            name: self.name.clone(),
            robot: self.robot,
            grants: self.grant.iter().map(GrantArg::grant).collect(),
            expires_ms: end_ms(self.expires),
            renew: false,
            workload: workload.transpose().map_err(|error| Failure::usage(error.to_string()))?,
            key: self.key.as_deref().map(read_key).transpose()?,
        };
        GrantArg::warn(&self.grant);
        send(&self.node, &body).await
    }
}

/// Has a token made, and prints it.
async fn send(node: &NodeArgs, body: &NewToken) -> Result<(), Failure> {
    let answer: Received<MadeToken> = node.connect().await?.tell(op::AddToken::at(), body).await?;
    if node.json {
        return output::json(&answer);
    }
    if let Some(parent) = &answer.parent {
        output::note(&format!(
            "it ends when the token {parent}, with which you are logged in, expires or is deleted"
        ));
    }
    if let Some(secret) = &answer.signing_secret
        && answer.object_storage
    {
        output::note(&format!("for object storage: access key id {}, secret access key {secret}", answer.id));
    }
    if body.key.is_some() {
        return output::line(&format!("the ollama with this key logs in as {}", answer.user));
    }
    if answer.token.is_none() {
        let issuer = body.workload.as_ref().map_or("its issuer", |workload| &workload.issuer);
        return output::line(&format!(
            "log in as {} with an OIDC token of {issuer} as the password",
            answer.user
        ));
    }
    output::note(&format!("log in as {} with this password, shown only now:", answer.user));
    output::line(answer.token.as_deref().unwrap_or_default())
}

/// Checks the key here, so that a private key that was named by mistake is not sent.
fn read_key(path: &Path) -> Result<String, Failure> {
    let failed = |error: &dyn std::fmt::Display| Failure::usage(format!("{}: {error}", path.display()));
    let bytes = read_file(&*Runtime::real().disk, path, KEY_BYTES_MAX).map_err(|error| failed(&error))?;
    let line =
        decode_text(&bytes).map_err(|error| failed(&error))?.lines().next().unwrap_or_default().to_owned();
    PublicKey::parse(&line).map_err(|error| failed(&error))?;
    Ok(line)
}

fn add_rows(table: &mut Table, answer: &Tokens) {
    let now_ms = Runtime::real().clock.unix_ms();
    for TokenRow { id, user, name, grants, expires_ms, workload, last_used_ms, .. } in
        answer.tokens.iter().cloned()
    {
        let mut grants = GrantArg::list(&grants);
        if let Some(workload) = workload {
            grants.push_str(&format!(", for {workload}"));
        }
        let expires = match expires_ms {
            None => "never".to_owned(),
            Some(end_ms) if end_ms <= now_ms => format!("expired {}", output::date(end_ms)),
            Some(end_ms) => output::date(end_ms),
        };
        let grants = if grants.is_empty() { "all that the user may".to_owned() } else { grants };
        table.row(vec![id, user, name, expires, accounts::last_use(last_used_ms), grants]);
    }
}
