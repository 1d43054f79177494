//! `dockless org`: organisations with their members and teams.

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::NodeArgs;
use super::token::GrantArg;
use crate::failure::Failure;
use crate::output::{self, Table};

/// `dockless org`.
#[derive(Args)]
#[command(after_help = "\
The repositories of an organisation begin with its name. Its owners may do
everything there, its members may pull, and teams may do more:

  dockless org add acme --owner alice
  dockless org member acme bob
  dockless org team acme web --member bob --grant 'acme/web/**=push'
  dockless org team acme ops --group platform --grant 'acme/**=delete'")]
pub(crate) struct Org {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// List the organisations with their members and teams
    Ls(Plain),
    /// Add an organisation
    Add(Add),
    /// Remove an organisation with its teams and robots; the repositories stay
    Rm(Named),
    /// Add a member, change the role, or remove the member
    Member(Member),
    /// Add, replace or remove a team
    Team(Team),
}

#[derive(Args)]
struct Plain {
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Named {
    /// The organisation
    #[arg(value_parser = super::addresses::path_segment)]
    name: String,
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
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Member {
    /// The organisation
    #[arg(value_parser = super::addresses::path_segment)]
    organisation: String,
    /// The user
    #[arg(value_parser = super::addresses::path_segment)]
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

#[derive(Args)]
struct Team {
    /// The organisation
    #[arg(value_parser = super::addresses::path_segment)]
    organisation: String,
    /// The team
    #[arg(value_parser = super::addresses::path_segment)]
    team: String,
    /// A member of the team; may be given several times
    #[arg(long, value_name = "USER")]
    member: Vec<String>,
    /// A group of the OpenID provider, whose users are in the team; may be given several times
    #[arg(long)]
    group: Vec<String>,
    /// A permission of the team: `pull`, `push` (includes pull) or `delete` (includes both); may be given several times
    #[arg(long, value_name = "REPOSITORIES=PERMISSION")]
    grant: Vec<GrantArg>,
    /// Remove the team
    #[arg(long, conflicts_with_all = ["member", "group", "grant"])]
    rm: bool,
    #[command(flatten)]
    node: NodeArgs,
}

impl Org {
    /// Sends the request and prints the result.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let (node, path, body, done) = match &self.action {
            Action::Ls(Plain { node }) => {
                let answer: Value = node.connect().await?.get("organisations").await?;
                return if node.json {
                    output::json(&answer)
                } else {
                    output::text(&table(&answer).render())
                };
            }
            Action::Add(Add { name, owner, node }) => {
                let body = json!({ "name": name, "owner": owner });
                (node, "organisations".to_owned(), Some(body), format!("added {name}"))
            }
            Action::Rm(Named { name, node }) => {
                (node, format!("organisations/{name}"), None, format!("removed {name}"))
            }
            Action::Member(Member { organisation, user, owner, rm, node }) => {
                let role = if *owner { "owner" } else { "member" };
                let body = (!rm).then(|| json!({ "role": role }));
                let done = if *rm { format!("removed {user}") } else { format!("{user} is {role}") };
                (node, format!("organisations/{organisation}/members/{user}"), body, done)
            }
            Action::Team(Team { organisation, team, member, group, grant, rm, node }) => {
                let grants: Vec<_> = grant.iter().map(GrantArg::json).collect();
                let mut body = json!({ "members": member, "grants": grants });
                // Older nodes refuse the field.
                if !group.is_empty() {
                    body["groups"] = json!(group);
                }
                let body = (!rm).then_some(body);
                let done = if *rm { format!("removed {team}") } else { format!("set {team}") };
                (node, format!("organisations/{organisation}/teams/{team}"), body, done)
            }
        };
        let mut client = node.connect().await?;
        let answer: Value = match body {
            Some(body) => client.post(&path, &body).await?,
            None => client.delete(&path).await?,
        };
        if node.json { output::json(&answer) } else { output::line(&done) }
    }
}

fn table(answer: &Value) -> Table {
    let mut table = Table::new(&["ORGANISATION", "TEAM", "MEMBERS", "MAY"]);
    for organisation in answer["organisations"].as_array().into_iter().flatten() {
        let name = organisation["name"].as_str().unwrap_or_default();
        let members = organisation["members"].as_object().into_iter().flatten();
        let members = members.map(|(member, role)| match role.as_str() {
            Some("owner") => format!("{member} (owner)"),
            _ => member.clone(),
        });
        table.row(vec![name.to_owned(), "-".into(), members.collect::<Vec<_>>().join(", "), "pull".into()]);
        for (team, of_team) in organisation["teams"].as_object().into_iter().flatten() {
            let members = of_team["members"].as_array().into_iter().flatten().filter_map(Value::as_str);
            let groups =
                organisation["groups"][team].as_array().into_iter().flatten().filter_map(Value::as_str);
            let members = members.map(str::to_owned).chain(groups.map(|group| format!("{group} (group)")));
            table.row(vec![
                name.to_owned(),
                team.clone(),
                members.collect::<Vec<_>>().join(", "),
                GrantArg::list(&of_team["grants"]),
            ]);
        }
    }
    table
}
