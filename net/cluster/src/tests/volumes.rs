//! Volumes over a real raft: leases, elections, changes of members and recovery.

use std::collections::BTreeMap;

use bytes::Bytes;
use dockless_runtime::async_trait;
use dockless_volume::{
    AccessClass, Device, Engine, Error, HolderService, NewVolume, VolumeName, Volumes as _,
};

use super::*;

const MIB: u64 = 1 << 20;

struct Host {
    node: Node,
    volumes: Arc<Engine>,
    tasks: Tasks,
}

/// Runs the tasks of an engine, which end only with their process.
struct Tasks(Option<tokio::runtime::Runtime>);

impl Drop for Tasks {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

impl Host {
    async fn of(node: Node) -> Self {
        let directory = node.directory.path().join("volumes");
        let settings = dockless_volume::Settings {
            name: node.address.port().to_string(),
            ..dockless_volume::Settings::new(directory)
        };
        let tasks =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let runtime = Runtime::on(tasks.handle().clone());
        let tasks = Tasks(Some(tasks));
        let volumes = Engine::open(runtime, settings, node.cluster.is_joined()).await.unwrap();
        node.cluster.attach_volumes(volumes.clone()).await.unwrap();
        Self { node, volumes, tasks }
    }

    async fn restart(self) -> Self {
        drop(self.tasks);
        Self::of(self.node.restart().await).await
    }

    async fn start() -> Self {
        Self::of(Node::start().await).await
    }

    async fn joining(first: &Self) -> Self {
        let host = Self::start().await;
        host.node.cluster.join(first.node.cluster.token().unwrap()).await.unwrap();
        host
    }

    fn id(&self) -> u64 {
        self.node.cluster.member().unwrap().id
    }

    async fn stop(&self) {
        self.node.cluster.ledger().stop().await.unwrap();
    }

    async fn create(&self) -> Result<(), Error> {
        let options = BTreeMap::new();
        let labels = BTreeMap::new();
        let volume = NewVolume {
            name: name(),
            size: 256 * MIB,
            access: AccessClass::Single,
            options,
            labels,
            from: None,
        };
        self.volumes.create(volume).await.map(drop)
    }

    /// Acquires the volume. A busy machine may look like one without a quorum.
    async fn acquire(&self) -> Result<Arc<dyn Device>, Error> {
        for _ in 0..20 {
            match self.volumes.acquire(&name()).await {
                Err(Error::Unavailable(_)) => {}
                acquired => return acquired,
            }
        }
        self.volumes.acquire(&name()).await
    }
}

fn name() -> VolumeName {
    VolumeName::parse("v").unwrap()
}

async fn write(device: &dyn Device, mib: u8, length: u64) {
    device.write(u64::from(mib) * MIB, vec![mib + 1; length as usize].into()).await.unwrap();
}

async fn assert_has(device: &dyn Device, mibs: std::ops::Range<u8>) {
    for mib in mibs {
        assert_eq!(device.read(u64::from(mib) * MIB, 4096).await.unwrap(), vec![mib + 1; 4096], "MiB {mib}");
    }
}

/// Three hosts, of which the first had the volume in use before it founded the cluster.
async fn three_hosts() -> ([Host; 3], Arc<dyn Device>) {
    let first = Host::start().await;
    first.create().await.unwrap();
    let device = first.acquire().await.unwrap();
    write(&*device, 0, 4096).await;
    device.sync().await.unwrap();
    first.node.cluster.create().await.unwrap();
    let second = Host::joining(&first).await;
    let third = Host::joining(&first).await;
    let hosts = [first, second, third];
    let votes_everywhere = |host: &Host| host.node.cluster.member().unwrap().volume_raft.volume_voters() == 3;
    until("the group of volumes lacks a member", || hosts.iter().all(votes_everywhere)).await;
    (hosts, device)
}

struct Echo;

#[async_trait]
impl HolderService for Echo {
    async fn call(&self, _: &VolumeName, _: u64, request: Bytes) -> Bytes {
        request
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_volume_moves_between_members_and_outlives_its_holder() {
    let ([first, second, third], device) = three_hosts().await;
    let ledger = first.node.cluster.ledger().view().unwrap().index();
    assert!(matches!(second.acquire().await, Err(Error::Held { .. })));
    first.volumes.serve_calls(Arc::new(Echo));
    assert_eq!(third.volumes.call_holder(&name(), device.token(), "hello".into()).await.unwrap(), "hello");
    // In bulk, so that the chunks are replicated instead of the records.
    for mib in 1..18 {
        write(&*device, mib, MIB).await;
    }
    device.release().await.unwrap();
    let former = third.volumes.call_holder(&name(), device.token(), "hello".into()).await;
    assert_eq!(former, Err(Error::LeaseLost(name())));

    let device = second.acquire().await.unwrap();
    assert_has(&*device, 0..18).await;
    // The log is cut meanwhile, so the first gets the whole state when it returns.
    first.stop().await;
    for mib in 18..38 {
        write(&*device, mib, MIB).await;
        device.sync().await.unwrap();
    }
    let applied = second.node.cluster.member().unwrap().volumes.applied();
    assert!(
        second.node.cluster.ledger().view().unwrap().index() < ledger + 10,
        "writes went through the ledger"
    );
    let first = first.restart().await;
    until("the first does not catch up", || {
        first.node.cluster.member().unwrap().volumes.applied() >= applied
    })
    .await;
    second.stop().await;
    assert_has(&*first.acquire().await.unwrap(), 0..38).await;

    let token = device.token();
    drop(device);
    let second = second.restart().await;
    if let Ok(stale) = second.volumes.resume(&name(), token).await {
        assert_eq!(stale.lost().await, Error::LeaseLost(name()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_syncs_wait_and_changes_are_refused_until_a_recovery() {
    let ([first, second, third], device) = three_hosts().await;
    second.stop().await;
    third.stop().await;
    assert_eq!(first.volumes.list().await.unwrap().len(), 1);
    let refused = first.volumes.resize(&name(), 512 * MIB).await;
    assert!(matches!(&refused, Err(Error::Unavailable(why)) if why.contains("has no quorum")), "{refused:?}");
    write(&*device, 1, 4096).await;
    let runtime = Runtime::real();
    assert!(timeout(&*runtime.clock, Duration::from_secs(2), device.sync()).await.is_err());
    first.node.cluster.recover().await.unwrap();
    device.release().await.unwrap();
    assert_has(&*Host::joining(&first).await.acquire().await.unwrap(), 0..2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn volumes_stay_with_the_cluster_when_members_are_removed() {
    let ([first, second, third], device) = three_hosts().await;
    let refused = third.node.cluster.remove(&first.id().to_string(), false).await;
    assert!(refused.unwrap_err().to_string().contains("the volume v is in use"));
    device.release().await.unwrap();
    for host in [&first, &second] {
        third.node.cluster.remove(&host.id().to_string(), true).await.unwrap();
        until("a removed node keeps its volumes", || {
            !host.node.cluster.is_joined() && !host.volumes.has_volumes()
        })
        .await;
        let device = third.acquire().await.unwrap();
        third.volumes.hold_all().await.unwrap();
        assert_has(&*device, 0..1).await;
        device.release().await.unwrap();
    }
    first.create().await.unwrap();
    let refused = first.node.cluster.join(third.node.cluster.token().unwrap()).await;
    assert!(matches!(refused, Err(ClusterError::HasVolumes)));
    first.node.cluster.create().await.unwrap();
    first.acquire().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_nothing_to_copy_has_the_volume_after_a_restart_without_a_quorum() {
    let first = Host::start().await;
    first.create().await.unwrap();
    let device = first.acquire().await.unwrap();
    write(&*device, 0, MIB).await;
    device.release().await.unwrap();
    first.node.cluster.create().await.unwrap();
    // As on a clone of the first machine.
    let node = Node::start().await;
    let disk = Runtime::real().disk;
    let [from, to] = [&first.node, &node].map(|node| node.directory.path().join("volumes"));
    disk.create_dir_all(&to).unwrap();
    let key = dockless_volume::KEY_FILE;
    dockless_runtime::disk::link_file(&from.join(key), &to.join(key)).unwrap();
    let second = Host::of(node).await;
    assert_eq!(second.volumes.node().id, first.volumes.node().id);
    second.node.cluster.join(first.node.cluster.token().unwrap()).await.unwrap();
    assert_ne!(second.volumes.node().id, first.volumes.node().id);

    let clock = Runtime::real().clock;
    let is_copied = async {
        while first.node.cluster.status().await.members.iter().any(|member| member.missing_blobs != Some(0)) {
            clock.sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(&*clock, Duration::from_secs(60), is_copied).await.unwrap();
    first.stop().await;
    let second = second.restart().await;
    assert!(second.volumes.lacks_first_quorum().await);
    let frozen = dockless_registry::VolumeStorage::freeze_all(&*second.volumes).await.unwrap();
    let checked = dockless_volume::check(&disk, &frozen.directory.unwrap(), None, false).unwrap();
    assert!(frozen.left_out.len() == 1 && checked.findings.is_empty() && checked.files == 2, "{checked:?}");
}
