//! Lists a member's current problems for the operator, each with its effect and remedy.

use dockless_peers::label;
use dockless_registry::WITHDRAWN_PREFIX;
use dockless_runtime::{Impact, Problem, ProblemKind};

use super::Swarm;
use crate::safety::Share;

/// The maximum number of members that a problem names.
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

const UNDER_REPLICATED: ProblemKind = ProblemKind::warning(
    "copies",
    "repositories lack replicas on members that answer",
    "the loss of a further machine may lose them",
    "switch no member off, and see `dockless swarm status`",
);

/// A new member is *filling* until it has its share: the replicas that it should hold.
const FILLING: ProblemKind = ProblemKind {
    code: "copies",
    impact: Impact::Pulls,
    summary: None,
    effect: "no other member may be switched off yet",
    remedy: "wait, or start the other members; see `dockless swarm status`",
};

/// Like `FILLING`, but with a fixed summary, because the details contain repository names.
const LACKING: ProblemKind = ProblemKind { summary: Some("this new member waits for replicas"), ..FILLING };

const EXCLUDED: ProblemKind = ProblemKind {
    summary: Some("this machine is excluded from its swarm"),
    effect: "it serves old images and accounts, and its pushes reach nobody",
    remedy: "run `dockless swarm leave --force`, and join with the current token if it may return",
    ..REFUSES_CLIENTS
};

const UNREACHED: ProblemKind = ProblemKind::warning(
    "members",
    "this node has not reached its swarm yet",
    "it lacks the images of the swarm",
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
        let mut problems =
            Vec::from_iter(self.connection.accounts.problem().map(|why| REFUSES_CLIENTS.with(why)));
        problems.extend(
            self.connection.failed_reconnection.lock().as_ref().map(|(_, why)| DISCONNECTED.with(why)),
        );
        match &*self.connection.joining.share.lock() {
            _ if !self.connection.is_filling() => {}
            Share::Arriving(count, example) => {
                let example =
                    example.as_ref().map(|example| format!(", such as {example}")).unwrap_or_default();
                problems.push(LACKING.with(format_args!("{count} repositories{example}")));
            }
            Share::Lacking(layer) => problems.push(LACKING.with(layer)),
            Share::Unknown => {
                problems.push(FILLING.with("this new member has not learned its share of the replicas yet"))
            }
            Share::Complete | Share::Unreached => {}
        }
        let Some(running) = self.connection.running() else {
            return problems;
        };
        // An agent only caches upstream registries, so the remaining problems do not apply to it.
        if self.connection.settings.is_agent {
            return problems;
        }
        let peers = &running.peers;
        if let Some(member) = running.secrets.excluded_by() {
            problems.push(EXCLUDED.with(format_args!("{} says so", label(&member))));
            return problems;
        }
        let shortage = running.safety.lasting_shortage();
        problems.extend(
            shortage.map(|(count, first)| UNDER_REPLICATED.with(format_args!("{count}, such as {first}"))),
        );
        let mut lost = peers.absent_voters();
        for node in peers.statuses.silent() {
            if peers.member(&node).connected {
                lost.push(node);
            }
        }
        if !lost.is_empty() {
            let names: Vec<_> = lost.iter().take(NAMED_MAX).map(|node| label(&peers.member(node))).collect();
            let more = if lost.len() > NAMED_MAX { " and more" } else { "" };
            problems.push(LOST.with(format_args!("{}{more}", names.join(", "))));
        }
        let knows_no_member = peers.discovery.select(|_| Some(())).is_empty();
        if knows_no_member && peers.discovery.expects_members() && !peers.is_only_member() {
            problems.push(UNREACHED.with("no address of its token or of `swarm.bootstrap` answers"));
        }
        // Withdrawn images were moved to repositories whose names begin with `WITHDRAWN_PREFIX`. Look for the first
        // one.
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
