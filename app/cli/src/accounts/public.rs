//! `dockless public`: repositories that everybody may list and pull.

use super as accounts;
use clap::{Args, Subcommand};
use dockless_config::failure::Failure;
use dockless_registry::access::Pattern;
use dockless_rest::accounts::{NewVisibility, PublicRepositories};
use dockless_rest::operations as op;

use crate::NodeArgs;
use crate::admin_client::pages::{PAGE_ITEMS, Pages};
use crate::terminal::output::{self, JsonList};

/// `dockless public`.
#[derive(Args)]
#[command(after_help = "\
Repositories are private unless they match an entry of this list or a rule of
the configuration.

  dockless public add acme/app
  dockless public add 'acme/open/**'")]
pub(crate) struct Public {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// List what is public
    Ls(NodeArgs),
    /// Let everybody list and pull repositories
    Add(Named),
    /// Make them private again
    Rm(Named),
}

#[derive(Args)]
struct Named {
    /// A repository, or a pattern such as `acme/**`
    repositories: Pattern,
    #[command(flatten)]
    node: NodeArgs,
}

impl Public {
    /// Sends the request and prints the result.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let (Named { repositories, node }, public) = match &self.action {
            Action::Ls(node) => return list(node).await,
            Action::Add(named) => (named, true),
            Action::Rm(named) => (named, false),
        };
        let done = format!("{repositories} is {}", if public { "public" } else { "private" });
        accounts::change(
            node,
            op::SetPublic::at(),
            &NewVisibility { repositories: repositories.clone(), public },
            &done,
        )
        .await
    }
}

async fn list(node: &NodeArgs) -> Result<(), Failure> {
    let mut client = node.connect().await?;
    let mut pages = Pages::of(op::ListPublic::at().with("n", PAGE_ITEMS));
    let mut json = JsonList::new("repositories");
    while let Some(page) = pages.next(&mut client).await? {
        if node.json {
            json.extend(page.repositories)?;
        } else {
            output::text(&String::from_iter(page.repositories.into_iter().map(|name| name + "\n")))?;
        }
    }
    if node.json { json.finish(&PublicRepositories { repositories: Vec::new(), next: None }) } else { Ok(()) }
}
