//! A simulated machine with its node, and requests to that node.

use std::cell::{Cell, RefCell};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dockless_api::{MemberStream, Peer};
use dockless_backup::backup::{Origin, destination};
use dockless_config::{Settings, Sources};
use dockless_meta::{Command, Ledger, View};
use dockless_node::embedded::Embedded;
use dockless_runtime::disk::{read_file, remove_tree, write_file_durable};
use dockless_runtime::simulation::{Random, SimDisk, SimEntropy};
use dockless_runtime::{Disk, Network as _, Runtime, ShutdownTrigger, shutdown, timeout};
use dockless_store::DataDirectory;
use dockless_testkit::{Content, Image, Response};
use futures_util::FutureExt as _;
use futures_util::future::Shared;
use http_body_util::{BodyExt as _, Full};
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};

use crate::bucket::METADATA_KEY_FILE;
use crate::network::{Interface, Wires};
use crate::process::{MachineClock, Process};
use crate::{Checked, links};

pub(crate) const DATA: &str = "/data";
pub(crate) const BACKUP: &str = "/backup";

/// Where other machines reach the registry API.
pub(crate) const PORT: u16 = 5000;

/// Longer than the 50 s for which a push waits while no member copies it.
const RESPONSE_MAX: Duration = Duration::from_secs(90);

/// What the service of systemd gives a node to stop.
const STOP_MAX: Duration = Duration::from_secs(180);

/// The status that stands for a lost or incomplete response.
pub(crate) const NO_RESPONSE: u16 = 599;

/// Who sends a request.
#[derive(Clone, Debug)]
pub(crate) enum Caller {
    /// The operator, on the admin socket.
    Owner,
    /// A client, with its header `Authorization` if any.
    Client(Option<String>),
    /// A client on the port of S3.
    OfObjects,
}

pub(crate) struct Host {
    pub(crate) interface: Interface,
    /// Further lines of its configuration file.
    pub(crate) configuration: RefCell<String>,
    /// Further words of its description, each after a space, which let it pass for another release.
    pub(crate) announces: Cell<&'static str>,
    pub(crate) disk: RefCell<Arc<SimDisk>>,
    /// The methods and targets of its requests so far.
    pub(crate) requests: RefCell<Vec<String>>,
    world: Runtime,
    clock: Arc<MachineClock>,
    node: RefCell<Option<Node>>,
    next_seed: Cell<u64>,
}

struct Node {
    process: Process,
    stop: ShutdownTrigger,
    ended: Option<oneshot::Receiver<Checked>>,
    clients: mpsc::Sender<MemberStream>,
    objects: mpsc::Sender<MemberStream>,
    owner: mpsc::Sender<MemberStream>,
    ledger: Shared<oneshot::Receiver<Arc<dyn Ledger>>>,
}

/// The operator keeps this file elsewhere too, so a new disk has it.
fn with_metadata_key(disk: Arc<SimDisk>) -> Arc<SimDisk> {
    let file = Path::new(METADATA_KEY_FILE);
    if disk.stat(file).is_err() {
        write_file_durable(&*disk, file, &[b'k'; 32], false).unwrap();
    }
    disk
}

impl Host {
    pub(crate) fn new(world: &Runtime, wires: &Wires, number: u8, seed: u64) -> Self {
        Self {
            interface: Interface { wires: wires.clone(), address: IpAddr::from([10, 0, 0, number]) },
            configuration: RefCell::default(),
            announces: Cell::default(),
            disk: with_metadata_key(SimDisk::new()).into(),
            requests: RefCell::default(),
            world: world.clone(),
            clock: Arc::new(MachineClock { right: world.clock.clone(), ahead_ms: 0.into() }),
            node: RefCell::default(),
            next_seed: Cell::new(seed ^ (u64::from(number) << 48)),
        }
    }

    fn seed(&self) -> u64 {
        self.next_seed.replace(Random::new(self.next_seed.get()).bits())
    }

    pub(crate) fn name(&self) -> IpAddr {
        self.interface.address
    }

    pub(crate) fn is_front(&self) -> bool {
        self.name() == IpAddr::from([10, 0, 0, crate::front::FRONT])
    }

    pub(crate) fn set_clock_ahead(&self, milliseconds: i64) {
        self.clock.ahead_ms.store(milliseconds, Ordering::Relaxed);
    }

    pub(crate) fn process(&self) -> Option<Process> {
        self.node.borrow().as_ref().map(|node| node.process.clone())
    }

    /// Whether its node runs and is not paused.
    pub(crate) fn is_up(&self) -> bool {
        self.process().is_some_and(|process| !process.is_paused())
    }

    fn settings(&self) -> Settings {
        let (ip, disk, file) = (self.name(), SimDisk::new(), Path::new("/dockless.toml"));
        let text = format!(
            "access.trusted_network = true\nhttp.plain_http = true\nstorage.reserve = '256KiB'\nswarm.listen = ['{ip}:5001']\n\
             cluster.listen = ['{ip}:5002']\n{}",
            self.configuration.borrow()
        );
        write_file_durable(&*disk, file, text.as_bytes(), false).unwrap();
        Settings::load(
            &*disk,
            Sources { distribution: None, file: Some(file), environment: &[], flags: Default::default() },
        )
        .unwrap()
    }

    /// Starts the node unless it runs, and waits until it answers.
    pub(crate) async fn start(&self) -> Checked {
        if self.process().is_some() {
            return Ok(());
        }
        self.interface.wires.change(|obstacles| obstacles.off.retain(|other| *other != self.name()));
        let machine = Runtime {
            clock: self.clock.clone(),
            entropy: Arc::new(SimEntropy::new(self.seed())),
            spawn: self.world.spawn.clone(),
            disk: self.disk.borrow().clone(),
            network: Arc::new(self.interface.clone()),
            budget: Arc::default(),
            disk_watch: Arc::default(),
            jobs: Arc::default(),
            problems: Arc::default(),
        };
        let ((process, runtime), (stop, stopping)) =
            (Process::start(machine, self.name(), self.seed()), shutdown());
        let [(clients, of_clients), (objects, of_objects), (owner, of_owner)] =
            [(); 3].map(|()| mpsc::channel(64));
        let (links, (opened, ledger)) =
            (links::on(self.interface.clone(), self.announces.get()), oneshot::channel());
        let embedded = Embedded {
            runtime,
            settings: self.settings(),
            data: DATA.into(),
            links,
            clients: of_clients,
            objects: of_objects,
            owner: of_owner,
            ledger: opened,
        };
        let (end, ended) = oneshot::channel();
        process.spawn_local(Box::pin(async move {
            let _ = end.send(embedded.run(stopping).await.map_err(|failure| failure.message));
        }));
        let (listener, queue) =
            (self.interface.listen(SocketAddr::new(self.name(), PORT)).unwrap(), clients.clone());
        process.spawn_local(Box::pin(async move {
            while let Ok((stream, address)) = listener.accept().await {
                // A full queue closes the connection.
                let _ = queue.try_send(MemberStream { peer: Peer::Tcp(address), stream });
            }
        }));
        let (ended, ledger) = (Some(ended), ledger.shared());
        *self.node.borrow_mut() = Some(Node { process, stop, ended, clients, objects, owner, ledger });
        if self.send(&Caller::Owner, "GET", "/healthz", &[], Bytes::new()).await.status == 200 {
            return Ok(());
        }
        let failure = self.node.borrow_mut().as_mut().and_then(|node| node.ended.as_mut()?.try_recv().ok());
        self.kill();
        Err(format!("a node does not start: {}: {failure:?}", self.name()))
    }

    /// Stops the node as a signal does.
    pub(crate) async fn stop(&self) -> Checked {
        let ended = self.node.borrow_mut().as_mut().and_then(|node| {
            node.process.resume();
            node.stop.trigger();
            node.ended.take()
        });
        let Some(ended) = ended else { return Ok(()) };
        let ended = timeout(&*self.world.clock, STOP_MAX, ended).await;
        self.kill();
        match ended {
            Ok(Ok(Ok(()))) => Ok(()),
            other => Err(format!("a node does not stop cleanly: {}: {other:?}", self.name())),
        }
    }

    fn end_process(&self) {
        self.disk.borrow().fail_from(0);
        if let Some(node) = self.node.take() {
            node.process.kill();
        }
        self.interface.wires.close_all(self.name());
    }

    pub(crate) fn kill(&self) {
        self.end_process();
        self.disk.borrow().kill();
    }

    /// The reasons of the unconfirmed answers that `dockless pulls` lists, newest first.
    pub(crate) async fn unconfirmed(&self) -> Checked<Vec<String>> {
        let pulls = self.must("GET", "pulls?n=1000", Value::Null).await?;
        let rows = pulls["unconfirmed"].as_array().unwrap().iter();
        Ok(rows.map(|row| row["reason"].as_str().unwrap().to_owned()).collect())
    }

    /// Its connections stay silent until the next start, and its disk loses some of what was not synced.
    pub(crate) fn cut_power(&self) {
        self.interface.wires.change(|obstacles| obstacles.off.extend([self.name()]));
        self.end_process();
        self.disk.borrow().crash(self.seed());
    }

    pub(crate) fn replace_disk(&self, disk: Arc<SimDisk>) {
        self.kill();
        *self.disk.borrow_mut() = with_metadata_key(disk);
    }

    /// Kills the node, and removes the file of a blob.
    pub(crate) fn kill_and_lose(&self, blob: &dockless_oci::Digest) {
        self.kill();
        dockless_runtime::disk::remove_durable(&**self.disk.borrow(), &file_of(blob)).unwrap();
    }

    /// Overwrites the file of a blob. Only the scrub notices damage that leaves a verified file's time as it is.
    pub(crate) fn damage(&self, blob: &Content) {
        let mut bytes = blob.bytes.to_vec();
        bytes[500] ^= 1;
        write_file_durable(&**self.disk.borrow(), &file_of(&blob.digest), &bytes, false).unwrap();
    }

    pub(crate) fn has_intact(&self, blob: &Content) -> bool {
        read_file(&**self.disk.borrow(), &file_of(&blob.digest), usize::MAX)
            .is_ok_and(|bytes| bytes == blob.bytes)
    }

    /// Looks at a copy of its disk, because a read would use up a planned failure.
    pub(crate) fn has_files_of(&self, image: &Image) -> bool {
        const KEEP_ALL_WRITES: u64 = 1;
        let copy = self.disk.borrow().fork();
        copy.crash(KEEP_ALL_WRITES);
        image.blobs().all(|blob| {
            read_file(&*copy, &file_of(&blob.digest), usize::MAX).is_ok_and(|bytes| bytes == blob.bytes)
        })
    }

    /// Its disk has room, and neither hangs nor fails.
    pub(crate) fn repair_disk(&self) {
        let disk = self.disk.borrow();
        disk.set_capacity(u64::MAX);
        // That operation is past.
        disk.fail_with(0, dockless_runtime::simulation::Fault::ShortWrite);
        self.process().iter().for_each(|process| process.set_disk_hung(false));
    }

    /// The tables of its node, if that runs.
    pub(crate) fn view(&self) -> Option<View> {
        self.node.borrow().as_ref()?.ledger.clone().now_or_never()?.ok()?.view().ok()
    }

    /// Changes the ledger of its running node directly.
    pub(crate) async fn submit(&self, command: Command) {
        let ledger = self.node.borrow().as_ref().unwrap().ledger.clone();
        ledger.await.unwrap().submit(command).await.unwrap().outcome.unwrap();
    }

    /// Leaves so many bytes free.
    pub(crate) fn fill_disk(&self, free: u64) {
        const LARGE: u64 = 1 << 40;
        let disk = self.disk.borrow();
        disk.set_capacity(LARGE);
        disk.set_capacity(LARGE - disk.free_bytes(Path::new("/")).unwrap() + free);
    }

    /// The names of the blobs on its disk.
    pub(crate) fn blobs(&self) -> Vec<String> {
        let disk = self.disk.borrow();
        let files = dockless_backup::backup::blob_files(&**disk, &Path::new(DATA).join("store"));
        files.into_iter().flatten().map(|digest| digest.unwrap().to_string()).collect()
    }

    /// Backs up and restores what this member stores, as the commands do, and returns the disk of the restored node.
    pub(crate) async fn back_up_and_restore(&self) -> Checked<Arc<SimDisk>> {
        let snapshot = self.must("POST", "backup", json!({})).await?;
        let (copy, [data, backup]) = (self.disk.borrow().fork(), [DATA, BACKUP].map(Path::new));
        let disk: Arc<dyn Disk> = copy.clone();
        let directory = Path::new(snapshot["directory"].as_str().unwrap());
        let origin = Origin::new(&*disk, data, directory, snapshot["snapshot"].as_u64().unwrap()).unwrap();
        let to = destination::open(&*disk, backup, &origin).unwrap();
        let copied = origin.back_up(&disk, &origin.blobs(&*disk, backup).unwrap(), &to, false, drop).unwrap();
        if let Some(first) = copied.left_out.first() {
            return Err(format!("a backup leaves out {}: {}", first.item, first.error));
        }
        drop((origin, to));
        remove_tree(&*disk, data).unwrap();
        let (origin, to) =
            (Origin::of_backup(&*disk, backup, false).unwrap(), DataDirectory::open(&*disk, data).unwrap());
        origin.copy(&disk, &origin.blobs(&*disk, data).unwrap(), &to, false, drop).unwrap();
        remove_tree(&*disk, backup).unwrap();
        Ok(copy.fork())
    }

    pub(crate) async fn send(
        &self,
        caller: &Caller,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Response {
        self.requests.borrow_mut().push(format!("{method} {target}"));
        let mut request = http::Request::builder().method(method).uri(target).header("host", "localhost");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        if let Caller::Client(Some(login)) = caller {
            request = request.header("authorization", login);
        }
        let exchange = async {
            let mut sender = dockless_http::handshake(&self.world, self.connect(caller)?).await.ok()?;
            let (head, body) =
                sender.send_request(request.body(Full::new(body)).unwrap()).await.ok()?.into_parts();
            Some(Response {
                status: head.status.as_u16(),
                headers: head.headers,
                body: body.collect().await.ok()?.to_bytes(),
            })
        };
        let response = timeout(&*self.world.clock, RESPONSE_MAX, exchange).await.ok().flatten();
        response.unwrap_or_else(no_response)
    }

    fn connect(&self, caller: &Caller) -> Option<tokio::io::DuplexStream> {
        let ((own, other), node) = (tokio::io::duplex(256 << 10), self.node.borrow());
        let client = Peer::Tcp(SocketAddr::from(([127, 0, 0, 1], 1)));
        let (queue, peer) = match caller {
            Caller::Owner => (&node.as_ref()?.owner, Peer::Unix),
            Caller::Client(_) => (&node.as_ref()?.clients, client),
            Caller::OfObjects => (&node.as_ref()?.objects, client),
        };
        queue.try_send(MemberStream { peer, stream: Box::new(other) }).ok().map(|()| own)
    }

    /// A request of a command, for a path below `/admin/v1/`.
    pub(crate) async fn admin(&self, method: &str, path: &str, body: Value) -> Response {
        let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        self.send(
            &Caller::Owner,
            method,
            &format!("/admin/v1/{path}"),
            &[("content-type", "application/json")],
            body,
        )
        .await
    }

    /// The same for one that must succeed.
    pub(crate) async fn must(&self, method: &str, path: &str, body: Value) -> Checked<Value> {
        let response = self.admin(method, path, body).await;
        if response.status == 200 {
            Ok(response.json())
        } else {
            Err(format!("{method} {path} fails: {}", shown(&response)))
        }
    }
}

fn file_of(blob: &dockless_oci::Digest) -> std::path::PathBuf {
    dockless_store::blob_path(&Path::new(DATA).join("store"), blob)
}

pub(crate) fn no_response() -> Response {
    Response { status: NO_RESPONSE, headers: http::HeaderMap::new(), body: Bytes::new() }
}

/// The status and the beginning of the body.
pub(crate) fn shown(response: &Response) -> String {
    format!("{} {:.300}", response.status, String::from_utf8_lossy(&response.body))
}
