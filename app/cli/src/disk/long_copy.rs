//! What `backup` and `restore` share: they wait for each other, work on another thread, and stop at Ctrl-C.

use std::path::Path;
use std::time::Duration;

use dockless_config::failure::{Exit, Failure};
use dockless_runtime::Runtime;
use futures_util::future::LocalBoxFuture;
use tokio::signal::unix::{SignalKind, signal};

use crate::terminal::{exit, output};

/// How often a command tries the lock of a backup.
const LOCK_EVERY: Duration = Duration::from_millis(100);

/// Repeats `try_lock` until it has the lock of a backup.
pub(super) async fn wait_for_lock<T>(
    backup: &Path,
    try_lock: impl Fn() -> Result<Option<T>, Failure>,
) -> Result<T, Failure> {
    let (clock, mut has_waited) = (Runtime::real().clock, false);
    loop {
        if let Some(lock) = try_lock()? {
            return Ok(lock);
        }
        if !has_waited {
            output::note(&format!(
                "waiting for another backup, restore or check that uses `{}`",
                backup.display()
            ));
            has_waited = true;
        }
        clock.sleep(LOCK_EVERY).await;
    }
}

/// Runs `work` on another thread, so that this one can serve connections and signals.
pub(super) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    Runtime::real().blocking("copy files", work).await.map_err(|lost| Failure::failed(lost.to_string()))?
}

/// Runs `work`, which must survive a crash at any point. Ctrl-C or SIGTERM ends the process with `stopped`.
pub(super) async fn until_interrupted(
    work: LocalBoxFuture<'_, Result<(), Failure>>,
    stopped: impl FnOnce() -> Failure,
) -> Result<(), Failure> {
    let listen =
        |kind| signal(kind).map_err(|error| Failure::failed(format!("cannot listen for signals: {error}")));
    let (mut interrupt, mut terminate) = (listen(SignalKind::interrupt())?, listen(SignalKind::terminate())?);
    // Borrowed, so that it keeps its locks while its threads run.
    let mut work = work;
    tokio::select! {
        done = &mut work => return done,
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    output::failure(&stopped());
    exit::immediately(Exit::Failed as u8)
}
