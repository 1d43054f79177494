//! Retries the writes of a raft group while the disk is full.

use std::io;
use std::sync::Arc;

use dockless_runtime::Runtime;

use crate::log::FULL_RETRY;

/// Runs blocking work, and retries it for as long as the disk is full. Returning that error instead would stop raft on
/// this node.
pub(crate) async fn until_room<T: Send + 'static, E: std::error::Error + Send + Sync + 'static>(
    runtime: &Runtime,
    name: &'static str,
    is_full: fn(&E) -> bool,
    work: impl Fn() -> Result<T, E> + Send + Sync + 'static,
) -> io::Result<T> {
    let work = Arc::new(work);
    loop {
        let work = work.clone();
        match runtime.blocking(name, move || work()).await.map_err(io::Error::other)? {
            Err(error) if is_full(&error) => runtime.clock.sleep(FULL_RETRY).await,
            done => return done.map_err(io::Error::other),
        }
    }
}
