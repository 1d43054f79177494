//! `dockless cluster`: nodes with one agreed state.

use clap::{Args, Subcommand};
use dockless_cluster::REMOVAL_JOB;
use dockless_config::failure::Failure;
use dockless_config::join::Role;
use dockless_meta::Replica;
use dockless_rest::nodes::{ClusterStatus, JoinToken, RemoveNode};
use dockless_rest::operations as op;

use super::join::{Join, print_command, print_command_for_agents};
use crate::NodeArgs;
use crate::admin_client::{AdminClient, Received, jobs};
use crate::terminal::output::{self, Table};

/// `dockless cluster`.
#[derive(Args)]
#[command(after_help = "\
Three machines that are one registry, each with a running node:
  a$ dockless cluster create             keeps the images of a, prints the command for the others
  b$ dockless join dlc1-...@a:5001
  c$ dockless join dlc1-...@a:5001

Any of the three may fail, and pushes and pulls continue. Anyone with the token can join.")]
pub(crate) struct Cluster {
    #[command(subcommand)]
    command: Commands,
}

#[derive(Subcommand)]
enum Commands {
    /// Create a cluster from this node and its images, and print the join command
    Create(NodeArgs),
    /// The same as `dockless join`, for the members of a cluster
    #[command(hide = true)]
    Join(Join),
    /// Show the members, the leader, and the blobs that each still has to replicate
    Status(NodeArgs),
    /// Print the command with which another node is added
    #[command(visible_alias = "add")]
    Token(Token),
    /// Remove a node; it keeps its images, and runs standalone unless its configuration names the cluster
    Remove(Remove),
    /// Replace the secret on all members, and print the new join command
    ///
    /// All members must be running. The old token admits no node afterwards, and users have to log in again unless
    /// `access.token_key` is set.
    Rotate(NodeArgs),
    /// Make this node the only member of a cluster that has permanently lost its quorum
    ///
    /// Run it on a running survivor, once the lost nodes are switched off. Changes that never reached this node are lost.
    /// Other nodes then join with empty data directories.
    Recover(NodeArgs),
}

#[derive(Args)]
struct Remove {
    /// The node, by its name or a prefix of its id
    #[arg(value_name = "NODE")]
    name: String,
    /// Remove the node even if some images are not replicated to the other members
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Token {
    /// Print the command for agents instead, which may read all images; a pipe or file gets only their secret
    #[arg(long)]
    agent: bool,
    /// Print the command for guests instead: laptops and build machines, which may do only what their users may
    #[arg(long, conflicts_with = "agent")]
    guest: bool,
    #[command(flatten)]
    node: NodeArgs,
}

impl Cluster {
    /// Asks the node and prints what it says.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let node = match &self.command {
            Commands::Create(node)
            | Commands::Status(node)
            | Commands::Rotate(node)
            | Commands::Recover(node) => node,
            Commands::Token(Token { guest: true, node, .. }) => {
                return super::swarm::print_guest_token(node).await;
            }
            Commands::Token(token) => &token.node,
            Commands::Join(join) => return join.join_as(Role::ClusterMember).await,
            Commands::Remove(remove) => &remove.node,
        };
        let mut client = match self.command {
            Commands::Create(_) => node.connect_once_started().await?,
            _ => node.connect().await?,
        };
        let join_command = |answer: JoinToken| print_command(node, &answer);
        let answer: Received<ClusterStatus> = match &self.command {
            Commands::Create(_) => {
                return join_command(client.ask(op::CreateCluster::at()).await?);
            }
            Commands::Rotate(_) => {
                return join_command(client.ask(op::RotateCluster::at()).await?);
            }
            Commands::Token(Token { agent: true, .. }) => {
                return print_command_for_agents(node, &mut client).await;
            }
            Commands::Token(_) => return join_command(client.ask(op::ShowClusterToken::at()).await?),
            Commands::Remove(remove) => {
                let body = RemoveNode { node: remove.name.clone(), force: remove.force };
                client.wait_for_jobs();
                jobs::follow(node, REMOVAL_JOB, client.tell(op::RemoveNode::at(), &body)).await?
            }
            Commands::Recover(_) => client.ask(op::RecoverCluster::at()).await?,
            Commands::Status(_) | Commands::Join(_) => client.ask(op::ShowCluster::at()).await?,
        };
        print_status(node, &answer)
    }
}

/// Joins, and shows the progress of the transfer of the state.
pub(super) async fn join(node: &NodeArgs, mut client: AdminClient, token: &str) -> Result<(), Failure> {
    let body = JoinToken { token: token.to_owned() };
    client.wait_for_jobs();
    let joining = client.tell(op::JoinCluster::at(), &body);
    print_status(node, &jobs::follow(node, Replica::INSTALL_JOB, joining).await?)
}

fn print_status(node: &NodeArgs, answer: &Received<ClusterStatus>) -> Result<(), Failure> {
    if node.json { output::json(answer) } else { output::text(&status(answer)) }
}

/// The state of the cluster for people.
fn status(answer: &ClusterStatus) -> String {
    let problems: String = answer
        .problems
        .iter()
        .map(|problem| String::from("warning: ") + &output::visible(problem) + "\n")
        .collect();
    if !answer.joined {
        if !problems.is_empty() {
            return problems;
        }
        return "this node is in no cluster; `dockless cluster create` creates one\n".to_owned();
    }
    let mut table = Table::new(&["NODE", "ID", "STATE", ">CHANGE", ">TO COPY", "ADDRESS"]);
    for member in &answer.members {
        let number = |number: Option<u64>| number.map_or_else(|| "-".to_owned(), |n| n.to_string());
        let mut state = if member.connected { member.role.clone() } else { "away".to_owned() };
        if member.connected && member.following == Some(false) && answer.writable {
            state.push_str(", behind");
        }
        if member.own {
            state.push_str(", this node");
        }
        let address = member.addresses.first().map_or("-", String::as_str).to_owned();
        let (applied, missing) = (number(member.applied), number(member.missing_blobs));
        table.row(vec![member.name.clone(), member.id.clone(), state, applied, missing, address]);
    }
    let mut text = table.render();
    if !answer.writable {
        text.push_str("\nThis node cannot reach a quorum: pushes are refused, and pulls go on.\n");
        text.push_str(
            "Start the other members. If they are gone for good, run `dockless cluster recover`.\n",
        );
    }
    text + &problems
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn the_status_names_the_leader_and_who_is_away() {
        let answer = json!({
            "joined": true, "writable": false, "problems": [], "members": [
                { "id": "1", "name": "a", "own": true, "connected": true, "role": "leader", "applied": 7,
                  "missing_blobs": 0, "addresses": ["192.0.2.1:5001"] },
                { "id": "2", "name": "b", "own": false, "connected": false, "role": "follower",
                  "applied": null, "missing_blobs": null, "addresses": ["192.0.2.2:5001"] }],
        });
        let text = status(&from_value(answer).unwrap());
        let rows: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(rows[1], ["a", "1", "leader,", "this", "node", "7", "0", "192.0.2.1:5001"]);
        assert_eq!(rows[2], ["b", "2", "away", "-", "-", "192.0.2.2:5001"]);
        assert!(text.contains("pulls go on.\n") && text.contains("cluster recover"), "{text}");
        assert!(status(&ClusterStatus::default()).contains("in no cluster"));
    }
}
