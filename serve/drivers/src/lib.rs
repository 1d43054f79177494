//! Volume drivers on Unix sockets: the plugin of docker and podman, and the Container Storage Interface.
//!
//! Whoever can connect may use all volumes, so only root may open the sockets.

mod csi;
mod plugin;

use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::Runtime;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Semaphore;

pub use csi::{serve_csi, serve_registration};
pub use plugin::serve_plugin;

/// Connections at a time. An engine opens one for each container that it is starting.
const CONNECTIONS_MAX: usize = 512;

/// How long to wait after an error of `accept`, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves each connection in a task of its own. Never returns.
async fn accept<F>(runtime: &Runtime, listener: UnixListener, serve: impl Fn(UnixStream) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let permit = permits.clone().acquire_owned().await;
        match listener.accept().await {
            Ok((stream, _)) => {
                let serving = serve(stream);
                runtime.spawn("connection of a volume driver", async move {
                    serving.await;
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                runtime.clock.sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
