//! `dockless cluster`: nodes with one agreed state.

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::output::{self, Table};
use super::{Failure, NodeArgs};

/// `dockless cluster`.
#[derive(Args)]
#[command(after_help = "\
Three machines that are one registry, each with a running node:
  a$ dockless cluster create             keeps the images of a, prints the command for the others
  b$ dockless cluster join dlc1-...@a:5001
  c$ dockless cluster join dlc1-...@a:5001

Any of the three may fail, and pushes and pulls continue. Anyone with the token can join.")]
pub(crate) struct Cluster {
    #[command(subcommand)]
    command: Commands,
}

#[derive(Subcommand)]
enum Commands {
    /// Create a cluster from this node and its images, and print the join command
    Create(Plain),
    /// Join the cluster of a token; the node must have no images
    Join(Join),
    /// Show the members, the leader, and the blobs that each still has to replicate
    Status(Plain),
    /// Print the command with which another node is added
    #[command(visible_alias = "add")]
    Token(Token),
    /// Remove a node; it keeps its images, and runs standalone unless its configuration names the cluster
    Remove(Remove),
    /// Replace the secret on all members, and print the new join command
    ///
    /// All members must be running. The old token admits no node afterwards, and users have to log in again unless
    /// `access.token_key` is set.
    Rotate(Plain),
    /// Make this node the only member of a cluster that has permanently lost its quorum
    ///
    /// Run it on a running survivor, once the lost nodes are switched off. Changes that never reached this node are lost.
    /// Other nodes then join with empty data directories.
    Recover(Plain),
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
    /// Print the token for agents instead, which gives read-only access to all images
    #[arg(long)]
    agent: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Plain {
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Join {
    /// What `dockless cluster create` or `dockless cluster token` printed on another machine
    #[arg(value_name = "TOKEN")]
    token: String,
    #[command(flatten)]
    node: NodeArgs,
}

impl Cluster {
    /// Asks the node and prints what it says.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let node = match &self.command {
            Commands::Create(plain)
            | Commands::Status(plain)
            | Commands::Rotate(plain)
            | Commands::Recover(plain) => &plain.node,
            Commands::Token(token) => &token.node,
            Commands::Join(join) => &join.node,
            Commands::Remove(remove) => &remove.node,
        };
        let mut client = node.connect().await?;
        let answer: Value = match &self.command {
            Commands::Create(_) => client.post("cluster/create", &json!({})).await?,
            Commands::Join(join) => client.post("cluster/join", &json!({ "token": join.token })).await?,
            Commands::Remove(remove) => {
                let body = json!({ "node": remove.name, "force": remove.force });
                client.post("cluster/remove", &body).await?
            }
            Commands::Rotate(_) => client.post("cluster/rotate", &json!({})).await?,
            Commands::Recover(_) => client.post("cluster/recover", &json!({})).await?,
            Commands::Status(_) => client.get("cluster").await?,
            Commands::Token(Token { agent: true, .. }) => client.get("cluster/agent-token").await?,
            Commands::Token(_) => client.get("cluster/token").await?,
        };
        if node.json {
            return output::json(&answer);
        }
        match &self.command {
            Commands::Token(Token { agent: true, .. }) => {
                output::line(answer["token"].as_str().unwrap_or_default())
            }
            Commands::Create(_) | Commands::Token(_) | Commands::Rotate(_) => output::text(&format!(
                "dockless cluster join {}\n",
                answer["token"].as_str().unwrap_or_default()
            )),
            Commands::Join(_) | Commands::Remove(_) | Commands::Status(_) | Commands::Recover(_) => {
                output::text(&status(&answer))
            }
        }
    }
}

/// The state of the cluster for people.
fn status(answer: &Value) -> String {
    let problems = answer["problems"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let problems: String = problems.flat_map(|problem| ["warning: ", problem, "\n"]).collect();
    if answer["joined"] != Value::Bool(true) {
        if !problems.is_empty() {
            return problems;
        }
        return "this node is in no cluster; `dockless cluster create` begins one\n".to_owned();
    }
    let mut table = Table::new(&["NODE", "ID", "STATE", ">CHANGE", ">TO COPY", "ADDRESS"]);
    for member in answer["members"].as_array().into_iter().flatten() {
        let word = |name: &str| member[name].as_str().unwrap_or_default().to_owned();
        let number = |name: &str| member[name].as_u64().map_or_else(|| "-".to_owned(), |n| n.to_string());
        let mut state = if member["connected"] == true { word("role") } else { "away".to_owned() };
        if member["connected"] == true && member["following"] == false && answer["writable"] == true {
            state.push_str(", behind");
        }
        if member["own"] == true {
            state.push_str(", this node");
        }
        let address = member["addresses"][0].as_str().unwrap_or("-").to_owned();
        table.row(vec![word("name"), word("id"), state, number("applied"), number("missing_blobs"), address]);
    }
    let mut text = table.render();
    if answer["writable"] != Value::Bool(true) {
        text.push_str("\nThis node does not follow a majority: pushes are refused, and pulls go on.\n");
    }
    text + &problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_names_the_leader_and_who_is_away() {
        let answer = json!({
            "joined": true, "writable": false, "members": [
                { "id": "1", "name": "a", "own": true, "connected": true, "role": "leader", "applied": 7,
                  "missing_blobs": 0, "addresses": ["192.0.2.1:5001"] },
                { "id": "2", "name": "b", "own": false, "connected": false, "role": "follower",
                  "applied": null, "missing_blobs": null, "addresses": ["192.0.2.2:5001"] }],
        });
        let text = status(&answer);
        let rows: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(rows[1], ["a", "1", "leader,", "this", "node", "7", "0", "192.0.2.1:5001"]);
        assert_eq!(rows[2], ["b", "2", "away", "-", "-", "192.0.2.2:5001"]);
        assert!(text.ends_with("pulls go on.\n"), "{text}");
        assert!(status(&json!({ "joined": false })).contains("in no cluster"));
    }
}
