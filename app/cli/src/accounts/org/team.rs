//! `dockless org team` and `dockless org team-member`.

use clap::Args;
use dockless_config::failure::Failure;
use dockless_registry::access::Organisation;
use dockless_rest::accounts::{Changed, NewTeam};
use dockless_rest::operations as op;

use super::find;
use crate::NodeArgs;
use crate::accounts;
use crate::accounts::token::GrantArg;
use crate::admin_client::addresses;
use crate::terminal::{self, output};

/// `dockless org team`.
#[derive(Args)]
#[command(after_help = "\
The options replace all members, groups and permissions of the team. The command
names those that it drops, and asks on a terminal. `dockless org team-member` adds
or removes one member.")]
pub(super) struct Team {
    /// The organisation
    #[arg(value_parser = addresses::path_segment)]
    organisation: String,
    /// The team
    #[arg(value_parser = addresses::path_segment)]
    team: String,
    /// A member of the team; may be given several times
    #[arg(long, value_name = "USER")]
    member: Vec<String>,
    /// A group of the OpenID provider or LDAP directory, whose users are in the team; may be given several times
    #[arg(long)]
    group: Vec<String>,
    /// A permission of the team: `pull`, `push` (includes pull) or `delete` (includes both); may be given several times
    #[arg(long, value_name = "REPOSITORIES=PERMISSION")]
    grant: Vec<GrantArg>,
    /// Remove the team
    #[arg(long, conflicts_with_all = ["member", "group", "grant"])]
    rm: bool,
    /// Do not ask on a terminal before members or permissions are dropped
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    node: NodeArgs,
}

/// `dockless org team-member`.
#[derive(Args)]
pub(super) struct TeamMember {
    /// The organisation
    #[arg(value_parser = addresses::path_segment)]
    organisation: String,
    /// The team
    #[arg(value_parser = addresses::path_segment)]
    team: String,
    /// The user, who also becomes a member of the organisation
    #[arg(value_parser = addresses::path_segment)]
    user: String,
    /// Remove the user from the team, but not from the organisation
    #[arg(long)]
    rm: bool,
    #[command(flatten)]
    node: NodeArgs,
}

impl Team {
    pub(super) async fn run(&self) -> Result<(), Failure> {
        let Self { organisation, team, node, .. } = self;
        let new = NewTeam {
            members: self.member.iter().cloned().collect(),
            groups: self.group.iter().cloned().collect(),
            grants: self.grant.iter().map(GrantArg::grant).collect(),
        };
        let dropped = find(node, organisation).await?.and_then(|before| dropped(&before, team, &new));
        if let Some(dropped) = &dropped {
            let question = if self.rm {
                format!("Remove the team {team} with {dropped}?")
            } else {
                format!("This replaces the team {team}, and drops {dropped}. Go on?")
            };
            terminal::ask_if_possible(&question, self.yes).map_err(|failure| {
                failure
                    .hint(format!("`dockless org team-member {organisation} {team} USER` changes one member"))
            })?;
        }
        if self.rm {
            accounts::remove(node, op::RemoveTeam::at(organisation, team), &format!("removed {team}"))
                .await?;
        } else {
            accounts::change(node, op::SetTeam::at(organisation, team), &new, &format!("set {team}")).await?;
        }
        if let Some(dropped) = dropped {
            output::note(&format!("dropped {dropped}"));
        }
        Ok(())
    }
}

/// What a team has and `new` lacks, in words.
fn dropped(organisation: &Organisation, name: &str, new: &NewTeam) -> Option<String> {
    let team = organisation.teams.get(name)?;
    let members = Vec::from_iter(team.members.difference(&new.members).cloned());
    let mut groups = Vec::from_iter(organisation.groups.get(name).into_iter().flatten().cloned());
    groups.retain(|group| !new.groups.contains(group));
    let grants = team.grants.iter().filter(|grant| !new.grants.contains(grant));
    let grants = Vec::from_iter(grants.map(|grant| GrantArg::list(std::slice::from_ref(grant))));
    let mut parts = Vec::new();
    for (noun, names) in [("member", members), ("group", groups), ("permission", grants)] {
        if !names.is_empty() {
            parts.push(format!("{} ({})", output::count(names.len() as u64, noun), names.join(", ")));
        }
    }
    if parts.is_empty() { None } else { Some(output::visible(&parts.join(" and "))) }
}

impl TeamMember {
    pub(super) async fn run(&self) -> Result<(), Failure> {
        let Self { organisation, team, user, node, .. } = self;
        if self.rm {
            let request = op::RemoveTeamMember::at(organisation, team, user);
            return accounts::remove(node, request, &format!("removed {user} from {team}")).await;
        }
        let answer: Changed =
            node.connect().await?.ask(op::AddTeamMember::at(organisation, team, user)).await?;
        accounts::print_change(node, &answer, &format!("{user} is in {team}"))
    }
}
