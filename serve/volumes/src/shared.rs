//! Shared volumes: the client on each host, and the server on the one with the lease.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dockless_fuse::{Errno, Held, MountOptions};
use dockless_runtime::{async_trait, timeout};
use dockless_sharing::{Client, Link};
use dockless_volume::Error;

use crate::ext4::FILES;
use crate::local::{CONNECTION_PREFIX, Local, create_directory, on_disk};

/// The server's socket in the volume's directory.
pub(crate) const SOCKET: &str = "server.sock";
/// What the name of a client's connection begins with. The ids of the volume and of the client follow.
const CLIENT_PREFIX: &str = "client-";

/// How long a mount waits for a holder that is just starting or ending its server.
const CONNECT_PATIENCE: Duration = Duration::from_secs(30);
/// The polling interval while a server starts or a client ends.
const POLL: Duration = Duration::from_millis(10);

/// The way to the holder of the lease.
#[derive(Clone)]
struct ToHolder {
    local: Arc<Local>,
    /// The client must not reach a later volume of the same name.
    volume_id: String,
    token: Arc<AtomicU64>,
}

impl ToHolder {
    fn new(local: &Arc<Local>, volume_id: &str) -> Self {
        Self { local: local.clone(), volume_id: volume_id.to_owned(), token: Arc::default() }
    }

    fn client(&self, id: u64) -> Client {
        Client::new(self.local.host.runtime.clock.clone(), id, Box::new(self.clone()))
    }

    /// Learns of a new holder, or else tries to become one.
    async fn find(&self) -> Result<(), Error> {
        let (local, volumes) = (&self.local, &self.local.host.volumes);
        let inspect = || async {
            match volumes.inspect(&local.name).await? {
                volume if volume.id == self.volume_id => Ok(volume),
                _ => Err(Error::Unknown(local.name.clone())),
            }
        };
        let mut volume = inspect().await?;
        if volume.holder.as_ref().is_none_or(|holder| holder.token == self.token.load(Ordering::Relaxed)) {
            local.attach(&volume).await?;
            volume = inspect().await?;
        }
        self.token.store(volume.holder.map_or(0, |holder| holder.token), Ordering::Relaxed);
        Ok(())
    }
}

#[async_trait]
impl Link for ToHolder {
    async fn send(&self, message: Bytes) -> Option<Bytes> {
        let token = self.token.load(Ordering::Relaxed);
        self.local.host.volumes.call_holder(&self.local.name, token, message).await.ok()
    }

    async fn recover(&self) {
        // A task of its own, so that an unmount does not cancel it halfway.
        let (link, (done, found)) = (self.clone(), tokio::sync::oneshot::channel());
        self.local
            .host
            .runtime
            .spawn("find the holder of a volume", async move { drop(done.send(link.find().await)) });
        if let Ok(Err(error)) = found.await {
            tracing::debug!(volume = %self.local.name, %error, "a shared volume has no server");
        }
    }
}

/// Mounts a new client, once a server answers.
pub(crate) async fn mount(local: &Arc<Local>, volume_id: &str) -> Result<(), Error> {
    let (runtime, link) = (&local.host.runtime, ToHolder::new(local, volume_id));
    let mut id = [0; 8];
    runtime.entropy.fill(&mut id);
    let id = u64::from_ne_bytes(id);
    let (client, deadline) = (link.client(id), runtime.clock.monotonic() + CONNECT_PATIENCE);
    loop {
        match link.find().await {
            Ok(()) | Err(Error::Held { .. }) if client.connect().await => break,
            Ok(()) | Err(Error::Held { .. }) if runtime.clock.monotonic() < deadline => {
                runtime.clock.sleep(POLL).await
            }
            Ok(()) => {
                return Err(Error::Unavailable(format!(
                    "the lease holder of {} does not answer: try again",
                    local.name
                )));
            }
            Err(error) => return Err(error),
        }
    }
    let mount = async {
        let point = local.shared();
        dockless_fuse::detach(&point);
        create_directory(runtime, &point).await?;
        let options = MountOptions { source: "volume", read_only: false, trusted: false };
        let fuse =
            on_disk(runtime, "mount the volume".to_owned(), move || dockless_fuse::mount(&point, options));
        let name = format!("{CONNECTION_PREFIX}{}/{CLIENT_PREFIX}{volume_id}-{id}", local.name);
        local.host.daemon.hold(&name, fuse.await?).await.map_err(|error| Error::Failed(error.to_string()))
    };
    match mount.await {
        Ok(held) => serve(local, client, held),
        Err(error) => {
            client.disconnect().await;
            return Err(error);
        }
    }
    Ok(())
}

/// Continues the client of an earlier node, if `name` is that of one. Else the connection is closed.
pub(crate) async fn resume(local: &Arc<Local>, name: &str, held: Held) {
    let ids = name.strip_prefix(CLIENT_PREFIX).and_then(|ids| ids.split_once('-'));
    match ids.and_then(|(volume_id, id)| Some((volume_id, id.parse().ok()?))) {
        Some((volume_id, id)) => serve(local, ToHolder::new(local, volume_id).client(id), held),
        None => held.close().await,
    }
}

fn serve(local: &Arc<Local>, client: Client, held: Held) {
    local.clients.fetch_add(1, Ordering::Relaxed);
    let local = local.clone();
    local.host.clone().runtime.spawn("forward file operations", async move {
        let connection = held.connection();
        tokio::select! {
            () = held.serve(&client) => {}
            () = client.keep_releasing(&local.host.runtime, connection) => {}
            () = client.keep_connected() => {}
        }
        client.disconnect().await;
        local.clients.fetch_sub(1, Ordering::Relaxed);
    });
}

/// Removes the mount point, and waits for the clients to end. One ends when no process has its file system.
pub(crate) async fn unmount(local: &Local, patience: Duration) {
    dockless_fuse::detach(&local.shared());
    // This also removes the copies of the mount in other namespaces.
    let _: Result<(), Errno> = rustix::fs::rmdir(local.shared());
    let clock = &*local.host.runtime.clock;
    let ended = async {
        while local.clients.load(Ordering::Relaxed) > 0 {
            clock.sleep(POLL).await;
        }
    };
    let _: Result<(), _> = timeout(clock, patience, ended).await;
}

/// Starts the server on the mounted ext4, unless it runs.
pub(crate) async fn start_server(local: &Local) -> Result<(), Error> {
    if local.server.runs().await {
        return Ok(());
    }
    let (programs, files, socket) =
        (local.host.programs.clone(), local.ext4().join(FILES), local.directory.join(SOCKET));
    let (ended, mut result) = tokio::sync::oneshot::channel();
    local.host.runtime.spawn("wait for the server of a volume", async move {
        drop(ended.send(programs.run_own("share-volume", &[&files, &socket]).await));
    });
    while !local.server.runs().await {
        if let Ok(result) = result.try_recv() {
            return result;
        }
        local.host.runtime.clock.sleep(POLL).await;
    }
    Ok(())
}
