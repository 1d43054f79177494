//! `dockless stop`: ends a node of this machine.

use std::path::Path;
use std::time::Duration;

use clap::Args;
use dockless_config::failure::Failure;
use dockless_node::LEFT_BEHIND_FILE;
use dockless_rest::operations as op;
use dockless_runtime::{Runtime, StateFile, timeout};
use dockless_store::DataDirectory;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde::Serialize;
use tokio::net::UnixStream;

use crate::NodeArgs;
use crate::admin_client::AdminClient;
use crate::members::swarm::safe;
use crate::terminal::output;
use crate::terminal::progress::CopyBar;

/// How long a node may take, if `--wait` does not say it: 30 seconds for running requests by default, and two minutes to
/// hand over.
const WAIT_SECONDS: u64 = 180;

/// How often a member of a swarm is asked what it still hands over.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// The maximum size of the list of what it has left behind.
const LIST_BYTES_MAX: usize = 1 << 20;

/// How often it is looked whether the node has ended.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// `dockless stop`.
#[derive(Args)]
#[command(after_help = "\
Running pushes and pulls get `http.drain_timeout` to finish. A member of a swarm
then waits up to two minutes while others copy what only it has. If a service manager
such as systemd runs the node, stop the service instead: it may restart the node.")]
pub(crate) struct Stop {
    /// How many seconds to wait for the node to exit
    #[arg(long, value_name = "SECONDS", default_value_t = WAIT_SECONDS)]
    wait: u64,
    #[command(flatten)]
    node: NodeArgs,
}

/// What `--json` prints.
#[derive(Serialize)]
struct Answer {
    stopped: bool,
    /// The number of repositories that no other member of its swarm has confirmed, and the first hundred.
    #[serde(skip_serializing_if = "Option::is_none")]
    uncopied: Option<usize>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    repositories: Vec<String>,
}

impl Stop {
    /// Asks the node to stop, and waits until it has.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let data = self.node.data()?;
        // It says what is wrong when no node runs here.
        drop(AdminClient::connect(&data).await?);
        let runtime = Runtime::real();
        let socket = DataDirectory::find_admin_socket(&*runtime.disk, &data);
        let not_found = |error| Failure::failed(format!("cannot find the process of the node: {error}"));
        let connection = UnixStream::connect(&socket).await.map_err(not_found)?;
        let process = connection.peer_cred().map_err(not_found)?.pid().and_then(Pid::from_raw);
        let process = process.ok_or_else(|| {
            Failure::failed("the node runs in another namespace of processes")
                .hint("stop its container or service")
        })?;
        kill_process(process, Signal::TERM).map_err(|error| {
            Failure::failed(format!("cannot send the stop signal to the node, so it keeps running: {error}"))
        })?;
        // The kernel closes the connection at the latest when the process is gone.
        let ended = async {
            while connection.readable().await.is_ok() {
                match connection.try_read(&mut [0; 64]) {
                    Ok(0) | Err(_) if UnixStream::connect(&socket).await.is_err() => break,
                    _ => runtime.clock.sleep(LOOK_EVERY).await,
                }
            }
            // It still closes its ledger.
            while runs(process) {
                runtime.clock.sleep(LOOK_EVERY).await;
            }
        };
        let ended = async {
            tokio::select! {
                () = ended => {}
                () = Box::pin(show_hand_over(&runtime, &data)) => {}
            }
        };
        if timeout(&*runtime.clock, Duration::from_secs(self.wait), ended).await.is_err() {
            return Err(Failure::failed(format!("the node still runs after {} seconds", self.wait)).hint(format!(
                "transfers may go on, or its disk hangs; `--wait` waits longer, and `kill {}` ends it at once",
                process.as_raw_nonzero()
            )));
        }
        let file = StateFile::<(usize, Vec<String>)>::json(
            data.join("swarm").join(LEFT_BEHIND_FILE),
            LIST_BYTES_MAX,
        );
        let list = file.load(&*runtime.disk).ok().flatten();
        let (uncopied, repositories) =
            list.map_or_else(Default::default, |(count, names)| (Some(count), names));
        if self.node.json {
            return output::json(&Answer { stopped: true, uncopied, repositories });
        }
        if let Some(count) = uncopied {
            output::note(&format!(
                "no other member has confirmed {}: {}",
                safe::repositories(count),
                repositories.join(", ")
            ));
            output::note("start this node again while another member runs, and keep its disk until then");
        }
        output::line("stopped")
    }
}

/// Shows what a member of a swarm still hands over. It never returns.
async fn show_hand_over(runtime: &Runtime, data: &Path) {
    let progress = CopyBar::of_text();
    loop {
        runtime.clock.sleep(ASK_EVERY).await;
        let Ok(mut client) = AdminClient::connect(data).await else { continue };
        let Ok(Some(safety)) = client.ask_optional(op::ShowSwarmSafety::at()).await else { continue };
        let only_here = Vec::from_iter(safety.repositories.iter().filter(|one| one.copies == 0));
        if let Some(first) = only_here.first() {
            progress.begin(format!(
                "other members are copying {}, such as {}",
                safe::repositories(only_here.len()),
                first.name
            ));
        }
    }
}

fn runs(process: Pid) -> bool {
    if !cfg!(target_os = "linux") {
        return test_kill_process(process).is_ok();
    }
    // A process that has ended runs no program, even if nobody has noticed its end.
    rustix::fs::readlink(format!("/proc/{}/exe", process.as_raw_nonzero()), Vec::new()).is_ok()
}
