//! `dockless swarm`: nodes that serve each other's images.

mod accounts;
pub(crate) mod safe;
mod top;

use std::time::Duration;

use clap::{Args, Subcommand};
use dockless_config::failure::Failure;
use dockless_oci::RepositoryName;
use dockless_rest::nodes::{
    self, Forgotten, JoinToken, Left, Membership, Provider, Providers, Rotated, SwarmMember, SwarmStatus,
};
use dockless_rest::operations as op;
use dockless_runtime::Runtime;
use serde::Serialize;

use super::join::{Join, print_command};
use crate::NodeArgs;
use crate::admin_client::{AdminClient, Received};
use crate::terminal::output::{self, Table};

/// How long `join` waits for a member. Multicast DNS may need five seconds.
const JOIN_MAX: Duration = Duration::from_secs(15);

const POLL_EVERY: Duration = Duration::from_millis(100);

/// `dockless swarm`.
#[derive(Args)]
#[command(after_help = "\
Two machines that serve each other's images:
  a$ dockless swarm create               prints the command for the others
  b$ dockless join dls1-...@a
  a$ docker push 127.0.0.1:5000/you/app:1
  b$ docker pull 127.0.0.1:5000/you/app:1

Anyone with the token can join, and read and change everything: give laptops
the token of `dockless swarm token --guest`.")]
pub(crate) struct Swarm {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Create a swarm and print the join command
    Create(NodeArgs),
    /// The same as `dockless join`
    #[command(hide = true)]
    Join(Join),
    /// Show the members and the under-replicated repositories
    Status(NodeArgs),
    /// Say whether this machine may be switched off, or wait until it may
    Safe(safe::Safe),
    /// Print the command with which other nodes join
    Token(Token),
    /// Replace the secret: all members learn the new one, except those that you name
    Rotate(Rotate),
    /// Hand this node's images over to other members, then leave the swarm
    Leave(Leave),
    /// Remove a permanently lost member from all member lists
    Forget(Forget),
    /// Make members with separate accounts and settings share them, after showing the conflicts
    Merge(accounts::Merge),
    /// Remove an account that has lost its name, and give its repositories to the one that has the name
    Resolve(accounts::Resolve),
    /// Show which members have a repository, or a manifest or blob by its digest
    Lookup(Lookup),
    /// Show running transfers of large layers, with their rates, senders and receivers
    Top(top::Top),
}

#[derive(Args)]
struct Token {
    /// Print the command for guests instead: laptops and build machines, which may do only what their users may
    #[arg(long)]
    guest: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Rotate {
    /// A member to exclude, by its name or at least eight digits of its id; may be given several times
    #[arg(long, value_name = "NODE")]
    without: Vec<String>,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Leave {
    /// Leave even if only this node has some images or volumes
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
struct Forget {
    /// The member, by its name or at least eight digits of its id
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
        match &self.action {
            Action::Top(top) => top.run().await,
            Action::Safe(safe) => safe.run().await,
            Action::Merge(merge) => merge.run().await,
            Action::Resolve(resolve) => resolve.run().await,
            Action::Join(join) => join.run_for_swarm().await,
            Action::Lookup(lookup) => lookup.run().await,
            Action::Create(node) => {
                print_command(node, &node.connect_once_started().await?.ask(op::CreateSwarm::at()).await?)
            }
            Action::Token(Token { guest: true, node }) => print_guest_token(node).await,
            Action::Token(Token { node, .. }) => {
                print_command(node, &node.connect().await?.ask(op::ShowSwarmToken::at()).await?)
            }
            Action::Rotate(Rotate { without, node }) => {
                let body = nodes::Rotate { without: without.clone() };
                let answer: Received<Rotated> =
                    node.connect().await?.tell(op::RotateSwarm::at(), &body).await?;
                if node.json {
                    return output::json(&answer);
                }
                for member in &answer.excluded {
                    output::note(format!("excluded {} {:.8}", member.name, member.id).trim());
                }
                print_command(node, &JoinToken { token: answer.token.clone() })
            }
            Action::Status(node) => {
                let answer: Received<SwarmStatus> = node.connect().await?.ask(op::ShowSwarm::at()).await?;
                print(node, &answer, &status(&answer))
            }
            Action::Leave(Leave { force, node }) => {
                let body = nodes::Leave { force: *force };
                let answer: Received<Left> = node.connect().await?.tell(op::LeaveSwarm::at(), &body).await?;
                let warning = unshared(answer.unshared) + &volumes(&answer.volumes);
                print(node, &answer, &format!("left the swarm; the images of this node stay here\n{warning}"))
            }
            Action::Forget(Forget { member, node }) => {
                let body = nodes::Forget { member: member.clone() };
                let answer: Forgotten = node.connect().await?.tell(op::ForgetMember::at(), &body).await?;
                print(node, &answer, &format!("forgot {member}\n"))
            }
        }
    }
}

fn print(node: &NodeArgs, answer: &impl Serialize, text: &str) -> Result<(), Failure> {
    if node.json { output::json(answer) } else { output::text(text) }
}

/// Prints the command with which a guest of the node's swarm or cluster joins.
pub(super) async fn print_guest_token(node: &NodeArgs) -> Result<(), Failure> {
    print_command(node, &node.connect().await?.ask(op::ShowGuestToken::at()).await?)
}

impl Lookup {
    async fn run(&self) -> Result<(), Failure> {
        let mut client = self.node.connect().await?;
        let answer: Received<Providers> = match self.what.contains(':') {
            true => client.ask(op::LocateInSwarm::at(&self.what)).await?,
            false => client.ask(op::LocateRepository::at(&self.what)).await?,
        };
        if answer.providers.is_empty() && !self.node.json {
            output::note(&format!("no member that answers has {}", self.what));
            return Ok(());
        }
        print(&self.node, &answer, &members(answer.providers.iter().cloned()))
    }
}

/// Joins, and waits for a member. Without one the node leaves again, so that a corrected token can be given.
pub(super) async fn join(node: &NodeArgs, mut client: AdminClient, token: &str) -> Result<(), Failure> {
    let was_joined = client.ask::<_, SwarmStatus>(op::ShowSwarm::at()).await?.joined;
    let request = nodes::Join { token: token.to_owned(), keep: None, pull_token: None };
    let mut answer: Received<SwarmStatus> = client.tell(op::JoinSwarm::at(), &request).await?;
    // The token of this node names no other member.
    if !was_joined || client.ask::<_, JoinToken>(op::ShowSwarmToken::at()).await?.token != token.trim() {
        let Some(reached) = wait_for_member(&mut client).await? else {
            if !was_joined {
                client.tell::<_, Left>(op::LeaveSwarm::at(), &nodes::Leave { force: true }).await?;
            }
            let place =
                token.split_once('@').map_or("on this network".to_owned(), |(_, at)| format!("at {at}"));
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
    print(node, &answer, &status(&answer))
}

/// The state of the swarm, once the node has reached another member, has its accounts, and has compared its tags.
async fn wait_for_member(client: &mut AdminClient) -> Result<Option<Received<SwarmStatus>>, Failure> {
    let clock = Runtime::real().clock;
    let (mut until, mut reached, mut uncompared) = (clock.monotonic() + JOIN_MAX, None, usize::MAX);
    while clock.monotonic() < until {
        let answer: Received<SwarmStatus> = client.ask(op::ShowSwarm::at()).await?;
        let is_reached = |member: &SwarmMember| member.connected || member.idle;
        if let Some(swarm) = answer.membership.as_ref().filter(|swarm| swarm.members.iter().any(is_reached)) {
            if !swarm.catching_up && swarm.uncompared == 0 {
                return Ok(Some(answer));
            }
            if swarm.uncompared > 0 && std::mem::replace(&mut uncompared, swarm.uncompared) > swarm.uncompared
            {
                until = clock.monotonic() + JOIN_MAX;
            }
            reached = Some(answer);
        }
        clock.sleep(POLL_EVERY).await;
    }
    Ok(reached)
}

/// The state of the swarm as text.
fn status(answer: &SwarmStatus) -> String {
    let swarm = match &answer.membership {
        Some(swarm) => swarm,
        None if answer.joined => {
            return "this node is in a swarm; only `--json` shows the status of its release\n".to_owned();
        }
        None => return "this node is in no swarm; `dockless swarm create` creates one\n".to_owned(),
    };
    if swarm.role == "guest" {
        let guest = "this node is a guest; `dockless status` shows its members";
        if swarm.members.is_empty() {
            return format!("{guest}\n");
        }
        let others = members(swarm.members.iter().cloned().map(Provider::Member));
        return format!("{guest}, and these are other guests:\n\n{others}");
    }
    let own = format!("this node is {} {:.8} at {}", swarm.name, swarm.id, swarm.addresses.join(" "));
    let mut text = output::visible(&own) + "\n";
    if swarm.members.is_empty() {
        text.push_str("no other member yet; `dockless swarm token` prints the command for others\n");
    } else {
        text.push('\n');
        text.push_str(&members(swarm.members.iter().cloned().map(Provider::Member)));
    }
    text.push_str(&accounts::status(swarm));
    text.push_str(&joining(swarm));
    if !swarm.repositories.is_empty() {
        text.push_str(&format!(
            "\n{} {} fewer than {} replicas:\n",
            swarm.too_few_copies,
            if swarm.too_few_copies == 1 { "repository has" } else { "repositories have" },
            swarm.copies
        ));
        for one in &swarm.repositories {
            let problem = one.problem.as_ref().map(|problem| format!(": {problem}")).unwrap_or_default();
            text.push_str(&format!("  {} ({}){}\n", one.name, one.copies, output::visible(&problem)));
        }
    }
    if let count @ 1.. = swarm.copies_away {
        text.push_str(&format!("\n{count} repositories rely on replicas on members that are away\n"));
    }
    if swarm.copied && swarm.too_few_copies > 0 && !swarm.members.is_empty() {
        text.push_str("\neach storage member has them; further replicas need further members\n");
    }
    if !swarm.tag_conflicts.is_empty() {
        text.push_str("\nimmutable tags that another member has changed:\n");
    }
    for one in &swarm.tag_conflicts {
        text.push_str(&format!("  {}:{} stays {}\n", one.repository, one.tag, one.kept));
        for image in &one.rejected {
            text.push_str(&format!("    a later push has no tag: {}@{image}\n", one.repository));
        }
    }
    text + &unshared(swarm.unshared)
}

/// What the last join or an exclusion means for the node; empty if there is nothing to say.
fn joining(swarm: &Membership) -> String {
    let mut text = String::new();
    if swarm.excluded {
        text.push_str("\nthe other members have excluded this machine\n");
    }
    if swarm.filling && !swarm.members.is_empty() {
        text.push_str("\nthis node is ready once it has its share of the replicas\n");
    }
    if swarm.uncompared > 0 {
        let count = safe::repositories(swarm.uncompared);
        text.push_str(&format!(
            "\nnot yet compared with the swarm: {count}; `dockless swarm status` will name changed tags\n"
        ));
    }
    if swarm.replaced > 0 {
        text.push_str(&format!("\nthe join has changed {}:\n", output::count(swarm.replaced as u64, "tag")));
        swarm.replaced_tags.iter().for_each(|one| text.push_str(&format!("  {one}\n")));
    }
    if swarm.replaced > swarm.replaced_tags.len() {
        text.push_str("  the log of the node names the rest\n");
    }
    text
}

/// A warning about the volumes of a node; empty if there are none.
fn volumes(repositories: &[RepositoryName]) -> String {
    if repositories.is_empty() {
        return String::new();
    }
    let names = Vec::from_iter(repositories.iter().map(RepositoryName::as_str)).join(", ");
    format!("\nthese volumes stay on this machine, and other members have only their snapshots: {names}\n")
}

/// A warning about repositories that are never replicated; empty if there are none.
fn unshared(count: usize) -> String {
    if count == 0 {
        return String::new();
    }
    format!(
        "\n{count} repositories are not replicated, because they are private (`swarm.private`) or not in \
         `swarm.share`: keep this node's disk or a backup\n"
    )
}

/// A table of members.
fn members(nodes: impl Iterator<Item = Provider>) -> String {
    let members = nodes.map(|node| match node {
        Provider::Node { id, name, own } => (SwarmMember { id, name, ..SwarmMember::default() }, own),
        Provider::Member(member) => (member, false),
    });
    let members: Vec<_> = members.collect();
    let has_zones = members.iter().any(|(member, _)| !member.zone.is_empty());
    let columns = ["NODE", "ID", "STATE", ">PING", "ADDRESS", "ZONE"];
    let mut table = Table::new(&columns[..if has_zones { 6 } else { 5 }]);
    for (member, is_own) in members {
        let state = match (member.connected, member.relayed) {
            _ if is_own => "this node",
            (true, true) => "relayed",
            (true, false) => "connected",
            _ if member.idle => "idle",
            _ => "away",
        };
        let ping = member.round_trip_ms.map_or_else(|| "-".to_owned(), |time| format!("{time:.1} ms"));
        let address = member.addresses.first().map_or("-", String::as_str).to_owned();
        let state = if member.role == "cache" { format!("{state} (cache)") } else { state.to_owned() };
        let mut row = vec![member.name, format!("{:.8}", member.id), state, ping, address];
        row.extend(has_zones.then_some(member.zone));
        table.row(row);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn the_status_lists_members_and_missing_replicas() {
        let member = json!({
            "id": "abcdef012345", "name": "b", "accounts": false, "shares_accounts": false, "role": "storage", "zone": "",
            "connected": true, "idle": false, "relayed": false, "seen_ms": 0, "round_trip_ms": 0.53,
            "addresses": ["192.0.2.2:5001"],
        });
        let swarm = Membership {
            id: "0123456789".to_owned(),
            name: "a".to_owned(),
            addresses: vec!["192.0.2.1:5001".to_owned()],
            copies: 3,
            too_few_copies: 1,
            repositories: from_value(json!([{ "name": "you/app", "copies": 1 }])).unwrap(),
            members: vec![from_value(member).unwrap()],
            ..Membership::default()
        };
        let text = status(&SwarmStatus { joined: true, membership: Some(swarm) });
        assert!(text.starts_with("this node is a 01234567 at 192.0.2.1:5001\n"), "{text}");
        let row: Vec<&str> = text.lines().nth(3).unwrap().split_whitespace().collect();
        assert_eq!(row, ["b", "abcdef01", "connected", "0.5", "ms", "192.0.2.2:5001"]);
        assert!(text.ends_with("1 repository has fewer than 3 replicas:\n  you/app (1)\n"), "{text}");
        let east = SwarmMember { zone: "east".to_owned(), ..SwarmMember::default() };
        let zones = members([east, SwarmMember::default()].into_iter().map(Provider::Member));
        assert!(zones.lines().nth(1).unwrap().ends_with(" east"), "{zones}");
        assert!(status(&from_value(json!({ "joined": false })).unwrap()).contains("in no swarm"));
    }
}
