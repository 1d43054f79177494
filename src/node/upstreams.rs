//! The mirrored registries, as sources of this node.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dockless_agent::Agent;
use dockless_registry::{Registry, Source};
use dockless_runtime::{MetricRegistry, Runtime};
use dockless_upstream::{UpstreamMetrics, UpstreamRegistry};

use crate::config::Settings;
use crate::failure::Failure;

/// How often the disk usage of copies is checked. The disk reserve `storage.reserve` covers the time in between.
const LOOK_EVERY: Duration = Duration::from_secs(60);

/// Creates the sources, and the agent in front of them if the node is one. They do not connect yet. `via` is sent in the
/// header of that name.
pub(super) async fn open(
    runtime: &Runtime,
    settings: &Settings,
    metrics: &MetricRegistry,
    via: &str,
    swarm: &dockless_swarm::Swarm,
    data: &Path,
) -> Result<(Vec<Arc<dyn Source>>, Option<Arc<Agent>>), Failure> {
    if !has_copies(settings) {
        return Ok((Vec::new(), None));
    }
    let metrics = UpstreamMetrics::new(metrics);
    let open = |upstream: dockless_upstream::Settings| {
        let name = upstream.address.name().to_owned();
        let upstream = dockless_upstream::Settings { via: Some(via.to_owned()), ..upstream };
        let opened = UpstreamRegistry::new(runtime.clone(), upstream.clone(), &metrics);
        let opened = opened.map(|registry| (registry, upstream));
        opened.map_err(|error| Failure::usage(format!("cannot use the upstream `{name}`: {error}")))
    };
    let mirrored =
        settings.upstreams(&*runtime.disk)?.into_iter().map(open).collect::<Result<Vec<_>, _>>()?;
    let mut sources = mirrored.iter().map(|(registry, _)| registry.clone() as Arc<dyn Source>).collect();
    let agent = super::agent::open(runtime, settings, mirrored, &metrics, &mut sources, swarm, data).await?;
    Ok((sources, agent))
}

fn has_copies(settings: &Settings) -> bool {
    !settings.upstream.is_empty() || settings.agent.is_on()
}

/// Regularly removes copies while they use too much space.
pub(super) fn make_room(runtime: &Runtime, settings: &Settings, registry: &Registry, data: &Path) {
    if !has_copies(settings) {
        return;
    }
    let bytes_max = settings.limits.copies_bytes_max.map_or(u64::MAX, |size| size.0);
    let free_wanted = settings.reserve().0.saturating_mul(2);
    let (within, registry, data) = (runtime.clone(), registry.clone(), data.to_owned());
    runtime.spawn("room for copies", async move {
        loop {
            within.clock.sleep(LOOK_EVERY).await;
            let (disk, data) = (within.disk.clone(), data.clone());
            let free = within.blocking("free space", move || disk.free_bytes(&data)).await;
            let Ok(Ok(free)) = free else { continue };
            match registry.evict_copies(bytes_max, free_wanted.saturating_sub(free)).await {
                Ok(0) => {}
                Ok(bytes) => {
                    tracing::info!(bytes, "evicted cached images of mirrored registries to free space")
                }
                Err(error) => tracing::warn!(%error, "cannot evict cached images of mirrored registries"),
            }
        }
    });
}
