//! `dockless swarm`: nodes that serve each other's images.

mod top;

use std::time::Duration;

use clap::{Args, Subcommand};
use dockless_runtime::Runtime;
use serde_json::{Value, json};

use super::admin_client::AdminClient;
use super::output::{self, Table};
use super::{Failure, NodeArgs};

/// How long `join` waits for a member. Multicast DNS may need five seconds.
const JOIN_MAX: Duration = Duration::from_secs(15);

const POLL_EVERY: Duration = Duration::from_millis(100);

/// `dockless swarm`.
#[derive(Args)]
#[command(after_help = "\
Two machines that serve each other's images:
  a$ dockless swarm create               prints the command for the others
  b$ dockless swarm join dls1-...@a
  a$ docker push 127.0.0.1:5000/you/app:1
  b$ docker pull 127.0.0.1:5000/you/app:1

A node that is started with --swarm-token, DOCKLESS_SWARM_TOKEN or
`swarm.token_file` joins automatically. Anyone with the token can join.")]
pub(crate) struct Swarm {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Create a swarm and print the join command
    Create(Plain),
    /// Join the swarm of a token
    Join(Join),
    /// Show the members and the under-replicated repositories
    Status(Plain),
    /// Print the command with which other nodes join
    Token(Plain),
    /// Replace the secret: all members learn the new one, except those that you name
    Rotate(Rotate),
    /// Hand this node's images over to other members, then leave the swarm
    Leave(Leave),
    /// Remove a permanently lost member from all member lists
    Forget(Forget),
    /// Show which members have a repository, or a manifest or blob by its digest
    Lookup(Lookup),
    /// Show running transfers of large layers, with their rates, senders and receivers
    Top(top::Top),
}

#[derive(Args)]
struct Plain {
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Join {
    /// What `dockless swarm create` or `dockless swarm token` printed on another machine
    #[arg(value_name = "TOKEN")]
    token: String,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Rotate {
    /// A member to exclude, by its name or a prefix of its id; may be given several times
    #[arg(long, value_name = "NODE")]
    without: Vec<String>,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Leave {
    /// Leave even if some content of this node is not replicated to other members
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Forget {
    /// The member, by its name or a prefix of its id
    #[arg(value_name = "NODE")]
    member: String,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Lookup {
    /// The name of a repository, or a digest
    #[arg(value_name = "REPOSITORY|DIGEST")]
    what: String,
    #[command(flatten)]
    node: NodeArgs,
}

impl Swarm {
    /// Sends the request and prints the result.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let (node, method, path, body) = match &self.action {
            Action::Top(top) => return top.run().await,
            Action::Create(plain) => (&plain.node, "POST", "swarm/create".to_owned(), json!({})),
            Action::Join(join) => return join.run().await,
            Action::Status(plain) => (&plain.node, "GET", "swarm".to_owned(), Value::Null),
            Action::Token(plain) => (&plain.node, "GET", "swarm/token".to_owned(), Value::Null),
            Action::Rotate(rotate) => {
                (&rotate.node, "POST", "swarm/rotate".to_owned(), json!({ "without": rotate.without }))
            }
            Action::Leave(leave) => {
                (&leave.node, "POST", "swarm/leave".to_owned(), json!({ "force": leave.force }))
            }
            Action::Forget(forget) => {
                (&forget.node, "POST", "swarm/forget".to_owned(), json!({ "member": forget.member }))
            }
            Action::Lookup(lookup) => {
                let kind = if lookup.what.contains(':') { "providers" } else { "repositories" };
                (&lookup.node, "GET", format!("swarm/{kind}/{}", lookup.what), Value::Null)
            }
        };
        let mut client = node.connect().await?;
        let answer: Value =
            if method == "POST" { client.post(&path, &body).await? } else { client.get(&path).await? };
        if node.json {
            return output::json(&answer);
        }
        match &self.action {
            Action::Create(_) | Action::Token(_) | Action::Rotate(_) => output::text(&format!(
                "dockless swarm join {}\n",
                answer["token"].as_str().unwrap_or_default()
            )),
            Action::Leave(_) => output::text(&format!(
                "left the swarm; the images of this node stay here\n{}",
                unshared(&answer)
            )),
            Action::Status(_) => output::text(&status(&answer)),
            Action::Forget(forget) => output::text(&format!("forgot {}\n", forget.member)),
            Action::Top(_) | Action::Join(_) => Ok(()),
            Action::Lookup(lookup) => {
                let providers = answer["providers"].as_array().map(Vec::as_slice).unwrap_or_default();
                if providers.is_empty() {
                    output::note(&format!("no member that answers has {}", lookup.what));
                    return Ok(());
                }
                output::text(&members(providers))
            }
        }
    }
}

impl Join {
    /// Joins, and waits for a member. Without one the node leaves again, so that a corrected token can be given.
    async fn run(&self) -> Result<(), Failure> {
        let mut client = self.node.connect().await?;
        let was_joined = client.get::<Value>("swarm").await?["joined"] == true;
        let mut answer: Value = client.post("swarm/join", &json!({ "token": self.token })).await?;
        // The token of this node names no other member.
        if !was_joined || client.get::<Value>("swarm/token").await?["token"] != self.token.trim() {
            let Some(reached) = wait_for_member(&mut client).await? else {
                if !was_joined {
                    client.post::<Value>("swarm/leave", &json!({ "force": true })).await?;
                }
                let place = self
                    .token
                    .split_once('@')
                    .map_or("on this network".to_owned(), |(_, at)| format!("at {at}"));
                let result = if was_joined {
                    "this node stays in the swarm and keeps trying"
                } else {
                    "this node has not joined"
                };
                let seconds = JOIN_MAX.as_secs();
                return Err(Failure::failed(format!("no member was reached {place} within {seconds} s; {result}"))
                    .hint("check that a member runs, that its port is open, and that `dockless swarm token` there prints this token"));
            };
            answer = reached;
        }
        if self.node.json { output::json(&answer) } else { output::text(&status(&answer)) }
    }
}

/// The state of the swarm, once the node has reached another member.
async fn wait_for_member(client: &mut AdminClient) -> Result<Option<Value>, Failure> {
    let clock = Runtime::real().clock;
    let until = clock.monotonic() + JOIN_MAX;
    while clock.monotonic() < until {
        let answer: Value = client.get("swarm").await?;
        let is_reached = |member: &Value| member["connected"] == true || member["idle"] == true;
        if answer["members"].as_array().is_some_and(|members| members.iter().any(is_reached)) {
            return Ok(Some(answer));
        }
        clock.sleep(POLL_EVERY).await;
    }
    Ok(None)
}

/// The state of the swarm as text.
fn status(answer: &Value) -> String {
    if answer["joined"] != Value::Bool(true) {
        return "this node is in no swarm; `dockless swarm create` begins one\n".to_owned();
    }
    let word = |name: &str| answer[name].as_str().unwrap_or_default();
    let addresses = answer["addresses"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let addresses = addresses.collect::<Vec<_>>().join(" ");
    let id = &word("id")[..word("id").len().min(8)];
    let mut text = format!("this node is {} {id} at {addresses}\n", word("name"));
    let others = answer["members"].as_array().map(Vec::as_slice).unwrap_or_default();
    if others.is_empty() {
        text.push_str("no other member yet; `dockless swarm token` prints the command for others\n");
    } else {
        text.push('\n');
        text.push_str(&members(others));
    }
    let repositories = answer["repositories"].as_array().map(Vec::as_slice).unwrap_or_default();
    if !repositories.is_empty() {
        let wanted = answer["copies"].as_u64().unwrap_or_default();
        text.push_str(&format!(
            "\n{} repositories have fewer than {wanted} copies:\n",
            answer["too_few_copies"]
        ));
        for one in repositories {
            let name = one["name"].as_str().unwrap_or_default();
            let problem = one["problem"].as_str().map(|problem| format!(": {problem}")).unwrap_or_default();
            text.push_str(&format!("  {name} ({}){problem}\n", one["copies"]));
        }
    }
    if let Some(count @ 1..) = answer["copies_away"].as_u64() {
        text.push_str(&format!("\n{count} repositories rely on copies on members that are away\n"));
    }
    text + &unshared(answer)
}

/// A warning about repositories that are never replicated; empty if there are none.
fn unshared(answer: &Value) -> String {
    let Some(count @ 1..) = answer["unshared"].as_u64() else { return String::new() };
    format!(
        "\n{count} repositories are not replicated, because they are private (`swarm.private`) or not in \
         `swarm.share`: keep this node's disk or a backup\n"
    )
}

/// A table of members.
fn members(members: &[Value]) -> String {
    let has_zones = members.iter().any(|member| member["zone"].as_str().is_some_and(|zone| !zone.is_empty()));
    let columns = ["NODE", "ID", "STATE", ">PING", "ADDRESS", "ZONE"];
    let mut table = Table::new(&columns[..if has_zones { 6 } else { 5 }]);
    for member in members {
        let word = |name: &str| member[name].as_str().unwrap_or_default().to_owned();
        let state = match (&member["own"], &member["connected"], &member["relayed"]) {
            (Value::Bool(true), ..) => "this node",
            (_, Value::Bool(true), Value::Bool(true)) => "relayed",
            (_, Value::Bool(true), _) => "connected",
            _ if member["idle"] == true => "idle",
            _ => "away",
        };
        let ping =
            member["round_trip_ms"].as_f64().map_or_else(|| "-".to_owned(), |time| format!("{time:.1} ms"));
        let address = member["addresses"][0].as_str().unwrap_or("-").to_owned();
        let state = if member["role"] == "cache" { format!("{state} (cache)") } else { state.to_owned() };
        let id = word("id");
        let mut row = vec![word("name"), id[..id.len().min(8)].to_owned(), state, ping, address];
        row.extend(has_zones.then(|| word("zone")));
        table.row(row);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_lists_members_and_missing_copies() {
        let answer = json!({
            "joined": true, "id": "0123456789", "name": "a", "addresses": ["192.0.2.1:5001"], "copies": 3,
            "too_few_copies": 1, "repositories": [{ "name": "you/app", "copies": 1 }],
            "members": [{ "id": "abcdef012345", "name": "b", "connected": true, "relayed": false,
                          "round_trip_ms": 0.53, "addresses": ["192.0.2.2:5001"] }],
        });
        let text = status(&answer);
        assert!(text.starts_with("this node is a 01234567 at 192.0.2.1:5001\n"), "{text}");
        let row: Vec<&str> = text.lines().nth(3).unwrap().split_whitespace().collect();
        assert_eq!(row, ["b", "abcdef01", "connected", "0.5", "ms", "192.0.2.2:5001"]);
        assert!(text.ends_with("1 repositories have fewer than 3 copies:\n  you/app (1)\n"), "{text}");
        let zones = members(&[json!({ "id": "a", "name": "b", "zone": "east" }), json!({ "id": "c" })]);
        assert!(zones.lines().nth(1).unwrap().ends_with(" east"), "{zones}");
        assert!(status(&json!({ "joined": false })).contains("in no swarm"));
    }
}
