//! `dockless swarm merge` and `resolve`, and the accounts in `swarm status`.

use clap::Args;
use dockless_rest::nodes::{self, Membership, MergePlan, SwarmMember};
use dockless_rest::operations as op;

use super::print;
use crate::terminal::{consent, output};
use crate::{Failure, NodeArgs};

/// The number of names that one line lists.
const NAMED_MAX: usize = 10;

#[derive(Args)]
#[command(after_help = "\
This node is merged, and each member that has `swarm.private = \"members\"` or no logins. On other members, run the
command too. Of two accounts with one name, the one that is shared already stays. The other is disabled, and only
administrators reach its repositories until `dockless swarm resolve NAME`.

Afterwards, whoever has the swarm's token can read everything and administer all members.")]
pub(super) struct Merge {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Show what would happen, and change nothing
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Args)]
pub(super) struct Resolve {
    /// A name that `dockless swarm status` lists as a conflict
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    #[command(flatten)]
    node: NodeArgs,
}

impl Merge {
    pub(super) async fn run(&self) -> Result<(), Failure> {
        let plan: MergePlan =
            self.node.connect().await?.tell(op::MergeSwarm::at(), &nodes::Merge::default()).await?;
        if self.dry_run || plan.members.is_empty() {
            return print(&self.node, &plan, &described(&plan));
        }
        if self.node.json {
            described(&plan).lines().for_each(output::note);
        } else {
            output::text(&described(&plan))?;
        }
        consent("Merge these accounts and settings?", self.yes, "--yes")?;
        let confirmed = nodes::Merge { plan: Some(plan.id) };
        let done: MergePlan = self.node.connect().await?.tell(op::MergeSwarm::at(), &confirmed).await?;
        let failed =
            done.members.iter().filter_map(|one| Some(format!("{}: {}", one.name, one.problem.as_ref()?)));
        let failed: Vec<_> = failed.collect();
        let merged = output::count((done.members.len() - failed.len()) as u64, "member");
        print(&self.node, &done, &format!("merged the accounts and settings of {merged}\n"))?;
        if failed.is_empty() {
            return Ok(());
        }
        Err(Failure::failed(format!("merging failed for {}", failed.join("; ")))
            .hint("see the log there, and run `dockless swarm merge` again"))
    }
}

impl Resolve {
    pub(super) async fn run(&self) -> Result<(), Failure> {
        let asked = nodes::Resolve { names: self.names.clone() };
        let done: nodes::Resolve =
            self.node.connect().await?.tell(op::ResolveConflicts::at(), &asked).await?;
        let line = |name: &String| {
            if name.contains('/') {
                return format!("removed the second team {name}\n");
            }
            format!("removed the disabled account {name}; all below {name}/ goes with the name\n")
        };
        print(&self.node, &done, &done.names.iter().map(line).collect::<String>())
    }
}

fn described(plan: &MergePlan) -> String {
    let mut lines = Vec::new();
    if plan.members.is_empty() {
        lines.push(
            "this node shares its accounts and settings already, and no other member can be merged from here"
                .into(),
        );
    }
    for member in &plan.members {
        lines.push(format!("{} will share its accounts, settings and private repositories", member.name));
        lines.extend(member.additions.iter().map(|addition| format!("  adds {addition}")));
        lines.extend(member.conflicts.iter().map(|conflict| format!("  conflict: {conflict}")));
    }
    lines.extend(plan.effects.iter().map(|effect| format!("effect: {}", effect.description)));
    lines.extend(plan.left_out.iter().map(|member| format!("not merged: {member}")));
    lines.iter().map(|line| output::visible(line) + "\n").collect()
}

/// What `swarm status` says about accounts.
pub(super) fn status(swarm: &Membership) -> String {
    if swarm.agent {
        return "this node is an agent, and has no accounts of its own\n".to_owned();
    }
    let is_separate =
        |member: &&SwarmMember| !member.shares_accounts && (member.protocol.is_some() || !member.connected);
    let separate: Vec<_> =
        swarm.members.iter().filter(is_separate).map(|one| format!("{} {:.8}", one.name, one.id)).collect();
    let mut lines = vec![match (swarm.shares_accounts, separate.is_empty()) {
        (true, true) => "all members share their accounts and settings".to_owned(),
        (true, false) => format!(
            "these members have separate accounts and settings, until they run `dockless swarm merge`: {}",
            listed(&separate)
        ),
        (false, _) => {
            "this node has separate accounts and settings; `dockless swarm merge` shares them".to_owned()
        }
    }];
    lines.extend(swarm.accounts_problem.clone());
    for conflict in &swarm.name_conflicts {
        let (kind, name) = (&conflict.kind, &conflict.name);
        if kind == "team" {
            lines.push(format!("conflict: two teams {name} were made at once, and only the members and grants of the first count"));
            lines.push(format!(
                "  `dockless swarm resolve {name}` forgets the second; then add what is missing"
            ));
            continue;
        }
        lines.push(format!(
            "conflict: a second {kind} {name} is disabled, because another account had the name first"
        ));
        if !conflict.repositories.is_empty() {
            lines.push(format!(
                "  only administrators reach its repositories: {}",
                listed(&conflict.repositories)
            ));
        }
        lines.push(format!(
            "  `dockless swarm resolve {name}` removes it, and leaves all below {name}/ to the other"
        ));
    }
    format!("\n{}\n", Vec::from_iter(lines.iter().map(|line| output::visible(line))).join("\n"))
}

fn listed(names: &[String]) -> String {
    let more = if names.len() > NAMED_MAX {
        format!(" and {} more", names.len() - NAMED_MAX)
    } else {
        String::new()
    };
    names[..names.len().min(NAMED_MAX)].join(", ") + &more
}
