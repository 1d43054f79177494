//! A node without ports, which runs on the volume of a stopped registry for the time of one command.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use dockless_config::failure::Failure;
use dockless_runtime::Runtime;
use dockless_runtime::entropy::hex_id;
use rustix::process::{Pid, Signal, kill_process};

use crate::admin_client::AdminClient;

const CHECK_EVERY: Duration = Duration::from_millis(50);

/// It is stopped when this is dropped.
pub(super) struct BriefNode {
    runtime: Runtime,
    process: Child,
}

impl BriefNode {
    /// Starts it with distribution's `configuration`, and connects to it.
    pub(super) async fn start(
        configuration: Option<&Path>,
        data: &Path,
    ) -> Result<(Self, AdminClient), Failure> {
        let runtime = Runtime::real();
        let socket = std::env::temp_dir().join(format!("dockless-{}.sock", hex_id(&*runtime.entropy, 8)));
        let mut command = Command::new(std::env::current_exe().map_err(not_started)?);
        command.arg("serve").args(configuration).arg("--listen").arg(format!("unix:{}", socket.display()));
        // The jobs of distribution make the registry read-only for their time.
        command.env("DOCKLESS_READ_ONLY", "false").env("DOCKLESS_LOG_LEVEL", "error");
        let process = command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().map_err(not_started)?;
        let mut node = Self { runtime, process };
        loop {
            if let Some(status) = node.process.try_wait().map_err(not_started)? {
                return Err(not_started(format!("it ended with {status}")));
            }
            // The socket opens before the node has its images, so only an answer counts.
            if let Ok(mut client) = AdminClient::connect(data).await {
                client.wait_for_jobs();
                if client.repositories_of_node().await.is_ok() {
                    return Ok((node, client));
                }
            }
            node.runtime.clock.sleep(CHECK_EVERY).await;
        }
    }

    /// Waits until it has stopped, and so has saved everything.
    pub(super) async fn stop(mut self) -> Result<(), Failure> {
        self.ask_to_stop();
        loop {
            match self.process.try_wait() {
                Ok(None) => self.runtime.clock.sleep(CHECK_EVERY).await,
                Ok(Some(status)) if status.success() => return Ok(()),
                _ => return Err(Failure::failed("the node for this command has not stopped cleanly")),
            }
        }
    }

    fn ask_to_stop(&mut self) {
        if matches!(self.process.try_wait(), Ok(None)) {
            let _has_ended = kill_process(Pid::from_child(&self.process), Signal::TERM);
        }
    }
}

impl Drop for BriefNode {
    fn drop(&mut self) {
        self.ask_to_stop();
    }
}

fn not_started(why: impl std::fmt::Display) -> Failure {
    Failure::failed(format!("cannot start a node for this command: {why}"))
        .hint("run the command in the registry's running container; it need not be stopped")
}
