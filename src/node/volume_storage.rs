//! Connects the storage of volumes with the registry, the swarm and the cluster.

use std::sync::Arc;

use dockless_cluster::Cluster;
use dockless_registry::InternalRegistry;
use dockless_swarm::Swarm;
use dockless_volume::{Engine, SwarmKeys, Volumes};

use super::{Context, failed};
use crate::failure::Failure;

/// Opens the volumes. It must come before the node joins or founds a cluster.
pub(super) async fn open(
    context: &Context<'_>,
    registry: &InternalRegistry,
    swarm: &Arc<Swarm>,
    cluster: &Arc<Cluster>,
) -> Result<Arc<dyn Volumes>, Failure> {
    let Context { runtime, settings, metrics, directory, .. } = context;
    let settings = settings.volume_storage(&directory.path().join(dockless_volume::DIRECTORY));
    let engine = Engine::open(runtime.clone(), settings, cluster.is_joined())
        .await
        .map_err(failed("cannot open the volumes"))?;
    engine.attach(registry, Arc::new(Members(swarm.clone())));
    engine.register(metrics);
    cluster.attach_volumes(engine.clone()).await.map_err(failed("cannot open the volumes of the cluster"))?;
    Ok(engine)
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
