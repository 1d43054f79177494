//! A complete node in the test process, with plain HTTP on a free loopback port.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use dockless_api::{
    BoundListener, Handler, HandlerParts, ListenerSocket, NodeFacts, Served, Telemetry, serve,
};
use dockless_meta::{Ledger, LocalLedger, MemoryLedger, Totals};
use dockless_oci::RepositoryName;
use dockless_registry::{Access, Parts, Registry, Rule};
use dockless_runtime::{MetricRegistry, Runtime, ShutdownTrigger, shutdown};
use dockless_store::{BlobStore, DataDirectory, FilesystemStore, MemoryStore};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::oneshot;

use crate::client::Client;

/// The maximum number of tags that `state` lists for each repository.
const STATE_ITEMS_MAX: usize = 1000;

/// Where a node stores its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backing {
    /// In memory.
    Memory,
    /// With the real drivers, in a temporary directory.
    Disk,
}

/// Users and their permissions.
#[derive(Clone, Debug)]
pub struct Users {
    /// The lines of a password file.
    pub htpasswd: String,
    /// The permissions. If empty, all users may do everything.
    pub rules: Vec<Rule>,
    /// The settings for tokens and logins.
    pub settings: dockless_registry::access::Settings,
}

/// A running node.
pub struct TestNode {
    address: SocketAddr,
    registry: Registry,
    ledger: Arc<dyn Ledger>,
    blobs: Arc<dyn BlobStore>,
    trigger: ShutdownTrigger,
    served: oneshot::Receiver<Served>,
    /// Dropped last, because the other fields use the directories and the lock.
    _files: NodeFiles,
}

/// The files of a node on the disk.
#[derive(Default)]
struct NodeFiles {
    _lock: Option<DataDirectory>,
    _directory: Option<TempDir>,
    /// Holds the password file.
    _users: Option<TempDir>,
}

impl TestNode {
    /// Starts an empty node without access control.
    ///
    /// # Panics
    /// If there is no free port or temporary directory, or the node does not start.
    pub async fn start(backing: Backing) -> Self {
        Self::open(backing, None).await
    }

    /// Starts an empty node in memory with access control.
    ///
    /// # Panics
    /// As `start`, and if the users are invalid.
    pub async fn start_locked(users: Users) -> Self {
        Self::open(Backing::Memory, Some(users)).await
    }

    async fn open(backing: Backing, users: Option<Users>) -> Self {
        let runtime = Runtime::real();
        let (ledger, blobs, mut files) = match backing {
            Backing::Memory => {
                let ledger: Arc<dyn Ledger> = MemoryLedger::new();
                let settings = dockless_store::Settings::default();
                let blobs: Arc<dyn BlobStore> = MemoryStore::new(runtime.clone(), settings);
                (ledger, blobs, NodeFiles::default())
            }
            Backing::Disk => open_disk(&runtime).await,
        };
        let metrics = Arc::new(MetricRegistry::new());
        let parts = Parts {
            ledger: Arc::clone(&ledger),
            blobs: Arc::clone(&blobs),
            runtime: runtime.clone(),
            settings: dockless_registry::Settings::default(),
            sources: Vec::new(),
            names: None,
            metrics: &metrics,
        };
        let registry = Registry::new(parts);
        let (access, users) = access(&runtime, users);
        files._users = users;
        let listener =
            TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("the loopback has a free port");
        let address = listener.local_addr().expect("a bound socket has an address");
        let handler = Handler::new(HandlerParts {
            registry: registry.clone(),
            access: Arc::new(access),
            runtime: runtime.clone(),
            settings: dockless_api::Settings { open_to: dockless_api::OpenTo::Network, ..Default::default() },
            metrics,
            tls: None,
            facts: NodeFacts { version: "test".to_owned(), ..NodeFacts::default() },
            swarm: None,
            keys: None,
            telemetry: Telemetry::default(),
        });
        let handler = handler.expect("the settings of the test are valid");
        let socket = ListenerSocket::Tcp(listener);
        let listener =
            BoundListener { socket, plain: true, tls: false, admin: false, debug: false, objects: None };
        let (trigger, requested) = shutdown();
        let (done, served) = oneshot::channel();
        runtime.spawn("test-node", async move {
            // The receiver is gone if the node was dropped without being stopped.
            let _ = done.send(serve(handler, vec![listener], requested).await);
        });
        Self { address, registry, ledger, blobs, trigger, served, _files: files }
    }

    /// The address on which it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// A client without credentials.
    #[must_use]
    pub fn client(&self) -> Client {
        Client::new(self.address)
    }

    /// A description of all visible content, for comparisons: totals, all uploads with their sizes, and the usage and
    /// tags of each of `repositories`.
    ///
    /// # Panics
    /// If the ledger or the store fails.
    pub async fn state(&self, repositories: &[&str]) -> String {
        let view = self.ledger.view().expect("the ledger can be read");
        // Orphaned files are not counted: finishing an upload announces its digest before the bytes are compared with
        // it, so a wrong digest leaves a row for the garbage collector.
        let totals = Totals { orphans: 0, ..view.totals().expect("the ledger can be read") };
        let mut lines = vec![format!("{totals:?}")];
        for name in repositories {
            let repository: RepositoryName = name.parse().expect("the test uses a valid name");
            let tags = view.tags(&repository, None, STATE_ITEMS_MAX).expect("the ledger can be read");
            let usage = view.usage(&repository).expect("the ledger can be read");
            lines.push(format!("{name}: {usage:?} {tags:?}"));
        }
        for upload in self.blobs.uploads().await.expect("the store can be read") {
            lines.push(format!("upload {} of {}: {}", upload.id, upload.repository, upload.offset));
        }
        lines.join("\n")
    }

    /// Stops the node gracefully.
    ///
    /// # Panics
    /// If a request is still running after the drain time, or if the ledger cannot be closed.
    pub async fn stop(self) {
        self.trigger.trigger();
        let served = self.served.await.expect("the server task ends by itself");
        assert_eq!(served.cut, 0, "requests were still running");
        self.registry.stop().await.expect("the registry stops");
    }
}

fn temporary_directory() -> TempDir {
    TempDir::with_prefix("dockless-test-").expect("the temporary directory can be written")
}

async fn open_disk(runtime: &Runtime) -> (Arc<dyn Ledger>, Arc<dyn BlobStore>, NodeFiles) {
    let directory = temporary_directory();
    let path = directory.path().join("data");
    let disk = Arc::clone(&runtime.disk);
    let opened = runtime.blocking("test-data", move || DataDirectory::open(&*disk, &path)).await;
    let data = opened.expect("opening does not panic").expect("the data directory can be opened");
    let ledger = LocalLedger::open(runtime.clone(), data.ledger(), dockless_meta::Settings::default()).await;
    let blobs =
        FilesystemStore::open(runtime.clone(), data.store(), dockless_store::Settings::default()).await;
    let files = NodeFiles { _lock: Some(data), _directory: Some(directory), _users: None };
    (ledger.expect("the ledger can be opened"), blobs.expect("the store can be opened"), files)
}

fn access(runtime: &Runtime, users: Option<Users>) -> (Access, Option<TempDir>) {
    let Some(users) = users else { return (Access::anonymous(), None) };
    let directory = temporary_directory();
    let path = directory.path().join("htpasswd");
    dockless_runtime::disk::write_file_durable(&*runtime.disk, &path, users.htpasswd.as_bytes(), true)
        .expect("the temporary directory can be written");
    let key = *b"the key of the tests, 32 bytes..";
    let access = Access::from_htpasswd(runtime.clone(), path, users.rules, key, users.settings);
    (access.expect("the users of the test are valid"), Some(directory))
}
