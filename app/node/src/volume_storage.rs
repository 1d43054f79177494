//! Connects the storage of volumes with the registry, the swarm and the cluster.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dockless_cluster::Cluster;
use dockless_config::failure::Failure;
use dockless_registry::InternalRegistry;
use dockless_runtime::disk::read_file;
use dockless_swarm::Swarm;
use dockless_volume::{Engine, SwarmKeys};

use super::{Context, failed};
use crate::notify::{Notifier, State};

/// The length of a `machine-id(5)` that is initialised.
const MACHINE_ID_DIGITS: usize = 32;

/// How long a host that had no volume mounted delays its container engines for a quorum.
const QUORUM_WAIT: Duration = Duration::from_secs(600);

/// The pause between two attempts to reach it.
const QUORUM_RETRY: Duration = Duration::from_millis(500);

/// Opens the volumes. It must come before the node joins or founds a cluster.
pub(super) async fn open(
    context: &Context<'_>,
    registry: &InternalRegistry,
    swarm: &Arc<Swarm>,
    cluster: &Arc<Cluster>,
) -> Result<Arc<Engine>, Failure> {
    let Context { runtime, settings, metrics, directory, .. } = context;
    let mut of_volumes = settings.volume_storage(&directory.path().join(dockless_volume::DIRECTORY));
    let machine = read_file(&*runtime.disk, Path::new("/etc/machine-id"), 1024).unwrap_or_default();
    of_volumes.machine = String::from_utf8(machine).ok().filter(|id| id.trim().len() == MACHINE_ID_DIGITS);
    let engine = Engine::open(runtime.clone(), of_volumes, cluster.is_joined())
        .await
        .map_err(failed("cannot open the volumes"))?;
    if settings.volumes.csi().is_some() {
        // The kubelet refuses a driver whose topology has changed.
        engine.keep_identity().await.map_err(failed("cannot store the id of the CSI driver"))?;
    }
    engine.attach(registry, Arc::new(Members(swarm.clone())));
    engine.register(metrics);
    cluster.attach_volumes(engine.clone()).await.map_err(failed("cannot open the volumes of the cluster"))?;
    Ok(engine)
}

/// Reports to the service manager that the node is ready once its volume plugin can mount. docker starts after that,
/// and tries only once to start a container whose volume is refused.
pub(super) async fn report_ready(context: &Context<'_>, engine: &Engine, notifier: &Notifier) {
    let (clock, mut has_waited) = (&context.runtime.clock, false);
    let until = clock.monotonic() + QUORUM_WAIT;
    while context.settings.volumes.is_plugin(&context.data)
        && (clock.monotonic() < until || engine.has_interrupted_lease())
        && engine.lacks_first_quorum().await
    {
        if !std::mem::replace(&mut has_waited, true) {
            tracing::info!(
                "volumes need a quorum: the start of container engines waits for the other members"
            );
        }
        notifier.tell(State::WaitingForQuorum);
        clock.sleep(QUORUM_RETRY).await;
    }
    notifier.tell(State::Ready);
    if has_waited {
        notifier.tell(State::NoLongerWaiting);
    }
}

struct Members(Arc<Swarm>);

impl SwarmKeys for Members {
    fn sign(&self, message: &[u8]) -> Option<([u8; 32], [u8; 64])> {
        self.0.sign(message)
    }

    fn is_joined(&self) -> bool {
        self.0.token().is_ok()
    }

    fn is_member(&self, key: &[u8; 32]) -> bool {
        self.0.has_member(key)
    }
}
