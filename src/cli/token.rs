//! `dockless token`: tokens that are used as passwords, and robots.

use std::str::FromStr;

use clap::{Args, Subcommand};
use dockless_registry::access::{Pattern, Workload};
use dockless_runtime::Runtime;
use serde_json::{Value, json};

use super::NodeArgs;
use crate::config::units::Period;
use crate::failure::Failure;
use crate::output::{self, Table};

/// `dockless token`.
#[derive(Args)]
#[command(after_help = "\
A token is used as a password. A user's token is limited to the permissions that
it grants. A robot has only the permissions of its token.

  dockless --host registry.lan token add laptop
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
    Ls(Plain),
    /// Make a token and print it
    Add(Add),
    /// Delete a token; it is revoked immediately
    Rm(Named),
    /// List the issuers whose OIDC tokens a robot can accept
    Issuers(Plain),
}

#[derive(Args)]
struct Plain {
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Named {
    /// The id, as `dockless token ls` shows it
    #[arg(value_parser = super::addresses::path_segment)]
    id: String,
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
    /// How long it is valid, such as `90d`
    #[arg(long, value_name = "TIME")]
    expires: Option<Period>,
    #[command(flatten)]
    node: NodeArgs,
}

/// A permission for some repositories: `acme/**=push`.
#[derive(Clone, Debug)]
pub(super) struct GrantArg {
    repositories: Pattern,
    permission: String,
}

impl FromStr for GrantArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (repositories, permission) = text.split_once('=').unwrap_or((text, "pull"));
        if !["pull", "push", "delete"].contains(&permission) {
            return Err(format!("`{permission}` is not `pull`, `push` or `delete`"));
        }
        let repositories = repositories.parse().map_err(|error| format!("{error}"))?;
        Ok(Self { repositories, permission: permission.to_owned() })
    }
}

impl GrantArg {
    /// The permission in the format of the API.
    pub(super) fn json(&self) -> Value {
        json!({ "repositories": self.repositories.as_str(), "permission": self.permission })
    }

    /// Permissions in the notation of the command line.
    pub(super) fn list(grants: &Value) -> String {
        let word = |grant: &Value, name: &str| grant[name].as_str().unwrap_or_default().to_owned();
        let grants = grants.as_array().into_iter().flatten();
        let texts =
            grants.map(|grant| format!("{}={}", word(grant, "repositories"), word(grant, "permission")));
        texts.collect::<Vec<_>>().join(" ")
    }
}

impl Token {
    /// Sends the request and prints the result.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        match &self.action {
            Action::Ls(Plain { node }) => {
                let answer: Value = node.connect().await?.get("tokens").await?;
                if node.json { output::json(&answer) } else { output::text(&table(&answer).render()) }
            }
            Action::Issuers(Plain { node }) => {
                let answer: Value = node.connect().await?.get("issuers").await?;
                let mut table = Table::new(&["ISSUER", "URL", "AUDIENCE"]);
                for issuer in answer["issuers"].as_array().into_iter().flatten() {
                    table.row(
                        ["name", "url", "audience"]
                            .map(|name| issuer[name].as_str().unwrap_or_default().to_owned())
                            .into(),
                    );
                }
                if node.json { output::json(&answer) } else { output::text(&table.render()) }
            }
            Action::Add(add) => add.run().await,
            Action::Rm(Named { id, node }) => {
                let answer: Value = node.connect().await?.delete(&format!("tokens/{id}")).await?;
                if node.json { output::json(&answer) } else { output::line(&format!("removed {id}")) }
            }
        }
    }
}

impl Add {
    async fn run(&self) -> Result<(), Failure> {
        let now_ms = Runtime::real().clock.unix_ms();
        let expires_ms = self
            .expires
            .map(|period| now_ms.saturating_add(u64::try_from(period.0.as_millis()).unwrap_or(u64::MAX)));
        let mut body = json!({
            "owner": self.owner,
            "name": self.name,
            "robot": self.robot,
            "grants": self.grant.iter().map(GrantArg::json).collect::<Vec<_>>(),
            "expires_ms": expires_ms,
        });
        if let Some(issuer) = &self.issuer {
            let workload = Workload::parse(issuer, self.claim.iter().map(String::as_str));
            body["workload"] = json!(workload.map_err(|error| Failure::usage(error.to_string()))?);
        }
        let answer: Value = self.node.connect().await?.post("tokens", &body).await?;
        if self.node.json {
            return output::json(&answer);
        }
        let word = |name: &str| answer[name].as_str().unwrap_or_default();
        if let Some(parent) = answer["parent"].as_str() {
            output::note(&format!(
                "it ends when the token {parent}, with which you are logged in, expires or is deleted"
            ));
        }
        if let Some(secret) = answer["signing_secret"].as_str() {
            output::note(&format!(
                "for object storage: access key id {}, secret access key {secret}",
                word("id")
            ));
        }
        if let Some(issuer) = &self.issuer {
            return output::line(&format!(
                "log in as {} with an OIDC token of {issuer} as the password",
                word("user")
            ));
        }
        output::note(&format!("log in as {} with this password, shown only now:", word("user")));
        output::line(word("token"))
    }
}

fn table(answer: &Value) -> Table {
    let mut table = Table::new(&["ID", "USER", "NAME", "EXPIRES", "MAY"]);
    for token in answer["tokens"].as_array().into_iter().flatten() {
        let word = |name: &str| token[name].as_str().unwrap_or_default().to_owned();
        let mut grants = GrantArg::list(&token["grants"]);
        if let Ok(workload) = serde_json::from_value::<Workload>(token["workload"].clone()) {
            grants.push_str(&format!(", for {workload}"));
        }
        table.row(vec![
            word("id"),
            word("user"),
            word("name"),
            token["expires_ms"].as_u64().map_or_else(|| "never".to_owned(), output::date),
            if grants.is_empty() { "all that the user may".to_owned() } else { grants },
        ]);
    }
    table
}
