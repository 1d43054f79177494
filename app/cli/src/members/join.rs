//! `dockless join`: makes the node what its token says, and prints such commands.

use std::io::IsTerminal as _;
use std::time::Duration;

use clap::Args;
use dockless_config::failure::{Exit, Failure};
use dockless_config::join::Role;
use dockless_rest::agents::AgentTokens;
use dockless_rest::caches::Subscription;
use dockless_rest::guests::GuestStatus;
use dockless_rest::node::Status;
use dockless_rest::nodes::{self, JoinToken, SwarmStatus};
use dockless_rest::operations as op;
use dockless_runtime::Runtime;

use super::{cluster, swarm};
use crate::NodeArgs;
use crate::admin_client::{AdminClient, Received};
use crate::terminal::output;

/// How long a node may take to start again: running requests get 30 seconds by default.
const RESTART_MAX: Duration = Duration::from_secs(60);

const POLL_EVERY: Duration = Duration::from_millis(100);

/// `dockless join`.
#[derive(Args)]
#[command(after_help = "\
The token says what the node becomes. A member prints the whole command:
  dockless swarm token             a member of the swarm
  dockless cluster token           a member of the cluster; the node must be empty
  dockless swarm token --guest     a guest: a cache with the logins of its users
  dockless cluster token --guest   the same for a cluster
  dockless cluster token --agent   an agent: a cache that may read every image

The node keeps its role after a restart. To become a guest or an agent it must
have no images and no logins, and it starts again by itself.
`dockless serve --join TOKEN` starts a node and joins in one step.")]
pub(crate) struct Join {
    /// What a member has printed
    #[arg(value_name = "TOKEN")]
    token: String,
    /// For a guest or an agent: fetch these images as they are pushed, and never evict them; may be given several times
    ///
    /// Such as 'prod/**' for all tags of these repositories, or 'prod/**:v*'. They replace the node's earlier patterns.
    #[arg(long, value_name = "PATTERN")]
    keep: Vec<String>,
    /// End the subscription of an earlier --keep
    #[arg(long, conflicts_with = "keep")]
    keep_nothing: bool,
    /// For a guest with --keep: the token of a user or robot that may pull these images
    #[arg(long, value_name = "TOKEN", requires = "keep")]
    pull_token: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
}

impl Join {
    /// Joins, and waits until the node has reached the others.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        self.join_as(Role::of(&self.token)?).await
    }

    /// Runs `swarm join`, which also takes the token of a guest or an agent. The node refuses any other.
    pub(super) async fn run_for_swarm(&self) -> Result<(), Failure> {
        let cache = Role::of(&self.token).ok().filter(|role| matches!(role, Role::Guest | Role::Agent));
        self.join_as(cache.unwrap_or(Role::SwarmMember)).await
    }

    /// Joins in this role; the node refuses a token for another.
    pub(super) async fn join_as(&self, role: Role) -> Result<(), Failure> {
        let Self { token, node, .. } = self;
        if !matches!(role, Role::Guest | Role::Agent) && (self.keep_nothing || !self.keep.is_empty()) {
            return Err(Failure::usage(
                "only a guest or an agent takes --keep, and this token is one for members",
            )
            .hint("use that of `dockless swarm token --guest` or `dockless cluster token --agent`"));
        }
        let client = node.connect_once_started().await.map_err(|failure| match failure.exit {
            Exit::Unreachable if node.remote.is_none() => {
                failure.hint("start a node and join in one step: dockless serve --join TOKEN")
            }
            _ => failure,
        })?;
        match role {
            Role::SwarmMember => swarm::join(node, client, token).await,
            Role::ClusterMember => cluster::join(node, client, token).await,
            Role::Guest | Role::Agent => self.become_cache(client, role).await,
        }
    }

    async fn become_cache(&self, mut client: AdminClient, role: Role) -> Result<(), Failure> {
        // Afterwards the node has no logins of its own, so only its machine can ask it.
        let (data, clock) = (self.node.data()?, Runtime::real().clock);
        let before: Status = client.ask(op::ShowStatus::at()).await?;
        let asked = clock.monotonic();
        let has_patterns = self.keep_nothing || !self.keep.is_empty();
        let request = nodes::Join {
            token: self.token.clone(),
            keep: has_patterns.then(|| self.keep.clone()),
            pull_token: self.pull_token.clone(),
        };
        client.tell::<_, SwarmStatus>(op::JoinSwarm::at(), &request).await?;
        drop(client);
        let restarted = async || {
            let waited = clock.monotonic() - asked;
            let mut client = AdminClient::connect(&data).await.ok()?;
            let status: Status = client.ask(op::ShowStatus::at()).await.ok()?;
            (u128::from(status.uptime_ms) < u128::from(before.uptime_ms) + waited.as_millis())
                .then_some(client)
        };
        let mut client = loop {
            clock.sleep(POLL_EVERY).await;
            match restarted().await {
                Some(client) => break client,
                None if clock.monotonic() < asked + RESTART_MAX => {}
                None => {
                    let message = "the node has kept the token, but has not started again";
                    return Err(Failure::failed(message).hint("its log says why"));
                }
            }
        };
        let name = if role == Role::Guest { "a guest" } else { "an agent" };
        if role == Role::Guest {
            client.ask::<_, GuestStatus>(op::RefreshGuest::at()).await?;
        }
        let status: Received<Status> = client.ask(op::ShowStatus::at()).await?;
        if let Some(problem) = problem_with_members(&status) {
            return Err(Failure::failed(format!("this node is {name} now, and keeps trying, but: {problem}"))
                .hint("check that a member runs and that its port is open; to correct the token, run this command again"));
        }
        let subscription = first_list(&mut client).await?;
        if subscription.is_none() && !self.keep.is_empty() {
            return Err(Failure::failed(format!("this node is {name} now, but its release knows no --keep"))
                .hint("upgrade it, and run this command again"));
        }
        if let Some(refused) = subscription.as_ref().filter(|subscription| subscription.tags == 0) {
            return Err(Failure::failed(format!("this node is {name} now, and keeps trying, but: {}", refused.summary()))
                .hint("check the patterns; a guest needs --pull-token for private images. This command can be repeated"));
        }
        if self.node.json {
            return output::json(&status);
        }
        let keeps = subscription.map(|subscription| format!(", and keeps {}", subscription.summary()));
        output::line(&format!("this node is {name} now{}", keeps.unwrap_or_default()))
    }
}

/// The subscription of a cache, once the servers have listed its tags or refused that.
async fn first_list(client: &mut AdminClient) -> Result<Option<Subscription>, Failure> {
    let clock = Runtime::real().clock;
    let deadline = clock.monotonic() + RESTART_MAX;
    loop {
        let caches = client.ask_optional(op::ListCaches::at()).await?.unwrap_or_default().caches;
        let subscription = caches.into_iter().next().and_then(|own| own.subscription);
        let is_waiting =
            subscription.as_ref().is_some_and(|one| one.listed_ms.is_none() && one.problem.is_none());
        if !is_waiting || clock.monotonic() > deadline {
            return Ok(subscription);
        }
        clock.sleep(POLL_EVERY).await;
    }
}

/// Why a guest reaches no member. An agent needs no such check: its node tries the token before it stores it.
fn problem_with_members(status: &Status) -> Option<&str> {
    let guest = status.guest.as_ref().filter(|guest| !guest.members.iter().any(|member| member.reached))?;
    Some(guest.problem.as_deref().unwrap_or("no member answers"))
}

/// Prints the command with which another node joins.
pub(super) fn print_command(node: &NodeArgs, answer: &JoinToken) -> Result<(), Failure> {
    if node.remote.is_none() {
        crate::container::ask_for_address(&answer.token);
    }
    if node.json { output::json(answer) } else { output::line(&format!("dockless join {}", answer.token)) }
}

/// Prints the command with which an agent joins. Scripts get the secret alone.
pub(super) async fn print_command_for_agents(
    node: &NodeArgs,
    client: &mut AdminClient,
) -> Result<(), Failure> {
    let tokens: AgentTokens = client.ask(op::ShowAgentToken::at()).await?;
    if node.json {
        return output::json(&tokens);
    }
    match tokens.join {
        Some(token) if std::io::stdout().is_terminal() => print_command(node, &JoinToken { token }),
        _ => output::line(&tokens.token),
    }
}
