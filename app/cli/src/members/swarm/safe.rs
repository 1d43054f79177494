//! `dockless swarm safe`: whether this machine may be switched off.

use std::fmt::Write as _;
use std::time::Duration;

use clap::Args;
use dockless_config::units::Period;
use dockless_rest::nodes::SwarmSafety;
use dockless_rest::operations as op;
use dockless_runtime::Runtime;

use super::{print, unshared, volumes};
use crate::admin_client::Received;
use crate::terminal::output;
use crate::terminal::progress::CopyBar;
use crate::{Failure, NodeArgs};

const POLL_EVERY: Duration = Duration::from_secs(1);

#[derive(Args)]
#[command(after_help = "\
Exits with 0 if members that answer now have all images, deletions and accounts
of this node, with all replicas but its own. It fails while the node has a volume,
or a repository that it does not share. Check and switch off one machine at a time.

Example:
  dockless swarm safe --wait 10m && poweroff")]
pub(super) struct Safe {
    /// Wait up to this long for the replicas, such as 10m
    #[arg(long, value_name = "TIME")]
    wait: Option<Period>,
    #[command(flatten)]
    node: NodeArgs,
}

impl Safe {
    pub(super) async fn run(&self) -> Result<(), Failure> {
        let (clock, progress) = (Runtime::real().clock, CopyBar::of_text());
        let until = clock.monotonic().saturating_add(self.wait.map_or(Duration::ZERO, |wait| wait.0));
        let answer = loop {
            let answer: Received<SwarmSafety> =
                self.node.connect().await?.ask(op::ShowSwarmSafety::at()).await?;
            if answer.safe || remedy_besides_waiting(&answer).is_some() || clock.monotonic() >= until {
                break answer;
            }
            progress.begin(format!("waiting for replicas of {}", repositories(answer.waiting)));
            clock.sleep(POLL_EVERY).await;
        };
        drop(progress);
        print(&self.node, &answer, &text(&answer))?;
        if answer.safe {
            return Ok(());
        }
        let hint = remedy_besides_waiting(&answer).unwrap_or(
            "`--wait` waits for the replicas; start the members that `dockless swarm status` shows as away, or forget them",
        );
        Err(Failure::failed("this machine must not be switched off").hint(hint))
    }
}

/// What to do about content that no other member will ever get; `None` if there is none.
fn remedy_besides_waiting(answer: &SwarmSafety) -> Option<&'static str> {
    if !answer.volumes.is_empty() {
        Some(
            "move each volume: `dockless volume snapshot` here, `volume clone` on another member, and `volume rm` here",
        )
    } else if answer.unshared > 0 {
        Some("add the repositories to `swarm.share`, or copy them elsewhere and remove them here")
    } else if answer.unreplicated > 0 {
        Some(
            "with `swarm.copies = 1`, `dockless swarm leave` hands the images over; private ones need `dockless swarm merge` \
             or `swarm.private`",
        )
    } else {
        None
    }
}

/// A number of repositories in words.
pub(crate) fn repositories(count: usize) -> String {
    format!("{count} {}", if count == 1 { "repository" } else { "repositories" })
}

fn text(answer: &SwarmSafety) -> String {
    let mut text = String::new();
    if answer.safe {
        text.push_str("this machine may be switched off\n");
    }
    if answer.waiting > 0 {
        let _ = writeln!(text, "too few other members have {}:", repositories(answer.waiting));
    }
    for one in &answer.repositories {
        let problem =
            one.problem.as_ref().map(|problem| format!(": {}", output::visible(problem))).unwrap_or_default();
        let _ = writeln!(text, "  {} ({}){problem}", one.name, one.copies);
    }
    if !answer.accounts_copied {
        text.push_str("too few other members have the accounts and settings of this node\n");
    }
    if answer.unreplicated > 0 {
        let _ = writeln!(text, "no other member gets a replica of {}", repositories(answer.unreplicated));
    }
    text + &unshared(answer.unshared) + &volumes(&answer.volumes)
}
