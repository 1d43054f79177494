//! `dockless org`: organisations with their members and teams.

mod rule;
mod team;

use super as accounts;
use clap::{Args, Subcommand};
use dockless_config::failure::Failure;
use dockless_registry::access::{Organisation, Role};
use dockless_rest::accounts::{NewMember, NewOrganisation, OrganisationRow, Organisations};
use dockless_rest::operations as op;

use super::token::GrantArg;
use crate::NodeArgs;
use crate::admin_client::addresses;
use crate::admin_client::pages::{PAGE_ITEMS, Pages};
use crate::terminal;
use crate::terminal::output::{self, Table};

/// `dockless org`.
#[derive(Args)]
#[command(after_help = "\
The repositories of an organisation begin with its name. Its owners may do
everything there, its members may pull, and teams may do more:

  dockless org add acme --owner alice
  dockless org member acme bob
  dockless org team acme web --member bob --grant 'acme/web/**=push'
  dockless org team-member acme web carol
  dockless org team acme ops --group platform --grant 'acme/**=delete'")]
pub(crate) struct Org {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// List the organisations with their members and teams
    Ls(NodeArgs),
    /// Add an organisation
    Add(Add),
    /// Remove an organisation with its teams and robots; the repositories stay
    Rm(Rm),
    /// Add a member, change the role, or remove the member
    Member(Member),
    /// Add, replace or remove a team
    Team(team::Team),
    /// Add one user to a team, or remove the user from it
    TeamMember(team::TeamMember),
    /// List, set or remove the rules for retention, immutable tags and signatures
    Rule(rule::Rule),
}

#[derive(Args)]
struct Rm {
    /// The organisation
    #[arg(value_parser = addresses::path_segment)]
    name: String,
    /// Do not ask on a terminal
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Add {
    /// The name, which is also the namespace of its repositories
    name: String,
    /// The first owner
    #[arg(long, value_name = "USER")]
    owner: Option<String>,
    /// Hand over a reserved name, with its repositories and the rules that name it
    #[arg(long)]
    take_over: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Member {
    /// The organisation
    #[arg(value_parser = addresses::path_segment)]
    organisation: String,
    /// The user
    #[arg(value_parser = addresses::path_segment)]
    user: String,
    /// The member may do everything in the organisation
    #[arg(long)]
    owner: bool,
    /// Remove the member, also from all teams
    #[arg(long, conflicts_with = "owner")]
    rm: bool,
    #[command(flatten)]
    node: NodeArgs,
}

impl Org {
    /// Sends the request and prints the result.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        match &self.action {
            Action::Rule(rule) => Box::pin(rule.run()).await,
            Action::Ls(node) => {
                let titles = &["ORGANISATION", "TEAM", "MEMBERS", "MAY"];
                super::list(node, op::ListOrganisations::at(), "organisations", titles, add_rows).await
            }
            Action::Add(Add { name, owner, take_over, node }) => {
                let body =
                    NewOrganisation { name: name.clone(), owner: owner.clone(), take_over: *take_over };
                accounts::change(node, op::AddOrganisation::at(), &body, &format!("added {name}")).await
            }
            Action::Rm(Rm { name, yes, node }) => {
                if terminal::will_ask(*yes)
                    && let Some(Organisation { members, teams, .. }) = find(node, name).await?
                {
                    let members = output::count(members.len() as u64, "member");
                    let teams = output::count(teams.len() as u64, "team");
                    let robots = accounts::tokens_of(node, name).await?;
                    terminal::ask_if_possible(
                        &format!("Remove {name} with {members}, {teams} and {robots}?"),
                        *yes,
                    )?;
                }
                accounts::remove(node, op::RemoveOrganisation::at(name), &format!("removed {name}")).await
            }
            Action::Member(Member { organisation, user, owner, rm, node }) => {
                if *rm {
                    return accounts::remove(
                        node,
                        op::RemoveMember::at(organisation, user),
                        &format!("removed {user}"),
                    )
                    .await;
                }
                let (role, word) = if *owner { (Role::Owner, "owner") } else { (Role::Member, "member") };
                accounts::change(
                    node,
                    op::SetMember::at(organisation, user),
                    &NewMember { role },
                    &format!("{user} is {word}"),
                )
                .await
            }
            Action::Team(team) => Box::pin(team.run()).await,
            Action::TeamMember(member) => member.run().await,
        }
    }
}

/// An organisation, if it exists and the caller may see it.
async fn find(node: &NodeArgs, name: &str) -> Result<Option<Organisation>, Failure> {
    let mut client = node.connect().await?;
    let mut pages = Pages::of(op::ListOrganisations::at().with("n", PAGE_ITEMS));
    while let Some(page) = pages.next_optional(&mut client).await? {
        if let Some(row) = page.organisations.into_iter().find(|row| row.name == name) {
            return Ok(Some(row.organisation));
        }
    }
    Ok(None)
}

fn add_rows(table: &mut Table, answer: &Organisations) {
    for OrganisationRow { name, organisation } in &answer.organisations {
        let members = organisation.members.iter().map(|(member, role)| match role {
            Role::Owner => format!("{member} (owner)"),
            Role::Member => member.clone(),
        });
        table.row(vec![name.clone(), "-".into(), members.collect::<Vec<_>>().join(", "), "pull".into()]);
        for (team_name, team) in &organisation.teams {
            let groups = organisation.groups.get(team_name).into_iter().flatten();
            let members = team.members.iter().cloned().chain(groups.map(|group| format!("{group} (group)")));
            let members = members.collect::<Vec<_>>().join(", ");
            table.row(vec![name.clone(), team_name.clone(), members, GrantArg::list(&team.grants)]);
        }
    }
}
