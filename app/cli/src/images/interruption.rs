//! Notices Ctrl-C during an operation that the node would go on with, so that the command can say what becomes of it.

use dockless_config::failure::Failure;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// While the process lives, Ctrl-C no longer ends it.
pub(super) struct Interruptions(Signal);

impl Interruptions {
    pub(super) fn catch() -> Result<Self, Failure> {
        let caught = signal(SignalKind::interrupt());
        caught.map(Self).map_err(|error| Failure::failed(format!("cannot listen for signals: {error}")))
    }

    /// Runs `work`; `None` if Ctrl-C comes first.
    pub(super) async fn during<T>(&mut self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            _ = self.0.recv() => None,
        }
    }
}
