//! `dockless stop`: ends a node of this machine.

use std::time::Duration;

use clap::Args;
use dockless_config::failure::Failure;
use dockless_runtime::{Runtime, timeout};
use dockless_store::DataDirectory;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde::Serialize;
use tokio::net::UnixStream;

use super::NodeArgs;
use super::admin_client::AdminClient;
use crate::output;

/// How long a node may take, if `--wait` does not say it: running requests may go on for 30 seconds by default.
const WAIT_SECONDS: u64 = 60;

/// How often it is looked whether the node has ended.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// `dockless stop`.
#[derive(Args)]
#[command(after_help = "\
Running pushes and pulls get `http.drain_timeout` to finish. If a service manager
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
        if timeout(&*runtime.clock, Duration::from_secs(self.wait), ended).await.is_err() {
            return Err(Failure::failed(format!("the node still runs after {} seconds", self.wait)).hint(
                "transfers may go on; `--wait` waits longer, and a second `dockless stop` ends it at once",
            ));
        }
        if self.node.json { output::json(&Answer { stopped: true }) } else { output::line("stopped") }
    }
}

fn runs(process: Pid) -> bool {
    if !cfg!(target_os = "linux") {
        return test_kill_process(process).is_ok();
    }
    // A process that has ended runs no program, even if nobody has noticed its end.
    rustix::fs::readlink(format!("/proc/{}/exe", process.as_raw_nonzero()), Vec::new()).is_ok()
}
