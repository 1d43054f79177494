//! The problems of a member of a swarm.

use dockless_registry::WITHDRAWN_PREFIX;
use dockless_runtime::{Impact, Problem, ProblemKind};

use super::Swarm;
use crate::lock;
use crate::peers::label;

/// The most members that a problem names.
const NAMED_MAX: usize = 10;

const REFUSES_CLIENTS: ProblemKind = ProblemKind {
    code: "swarm",
    impact: Impact::Pulls,
    summary: None,
    effect: "clients get 503",
    remedy: "see `dockless swarm status`",
};

const DISCONNECTED: ProblemKind = ProblemKind {
    summary: Some("this node cannot connect to its swarm again"),
    remedy: "remove the cause; the node keeps trying",
    ..REFUSES_CLIENTS
};

const LOST: ProblemKind = ProblemKind::warning(
    "members",
    "storage members of the swarm do not answer",
    "images have fewer replicas until others have copied them",
    "start them again, or run `dockless swarm forget` for those that are gone for good",
);

const UNREACHED: ProblemKind = ProblemKind::warning(
    "members",
    "this node has not reached its swarm yet",
    "what is pushed here without a login is withdrawn if the swarm needs one",
    "start another member, or check the addresses in the token and the firewall",
);

const WITHDRAWN: ProblemKind = ProblemKind::warning(
    "swarm",
    "images were pushed without a login, or to an excluded machine, before this node knew better",
    "only this node has them, under other names",
    "copy those that you trust to their real names, and remove the rest with `dockless rm`",
);

impl Swarm {
    /// What is wrong now.
    #[must_use]
    pub fn problems(&self) -> Vec<Problem> {
        let mut problems = Vec::from_iter(self.accounts_problem().map(|why| REFUSES_CLIENTS.with(why)));
        problems.extend(lock(&self.failed_reconnection).as_ref().map(|(_, why)| DISCONNECTED.with(why)));
        let Some(running) = self.running().filter(|_| !self.settings.is_agent) else { return problems };
        let peers = &running.peers;
        let lost = peers.lost_members();
        if !lost.is_empty() {
            let names: Vec<_> =
                lost.iter().take(NAMED_MAX).map(|(node, _)| label(&peers.member(node))).collect();
            let more = if lost.len() > NAMED_MAX { " and more" } else { "" };
            problems.push(LOST.with(format_args!("{}{more}", names.join(", "))));
        }
        if peers.discovery.select(|_| Some(())).is_empty()
            && peers.discovery.expects_members()
            && !peers.is_only_member()
        {
            problems.push(UNREACHED.with("no address of its token or of `swarm.bootstrap` answers"));
        }
        let first = peers
            .registry
            .stored()
            .view()
            .ok()
            .and_then(|view| view.repositories(Some(WITHDRAWN_PREFIX), 1).ok()?.pop());
        let withdrawn = first.filter(|name| name.as_str().starts_with(WITHDRAWN_PREFIX));
        problems.extend(withdrawn.map(|name| WITHDRAWN.with(format_args!("the first is {name}"))));
        problems
    }
}
