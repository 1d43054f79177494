//! The mirrored registries of an agent. Those of other nodes are settings of the registry.

use std::path::Path;
use std::sync::Arc;

use dockless_agent::Agent;
use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_registry::Source;
use dockless_runtime::{MetricRegistry, Runtime};
use dockless_upstream::{UpstreamMetrics, UpstreamRegistry};

/// Creates the sources, and the agent in front of them, if the node is one. They do not connect yet. `via` is sent in the
/// header of that name.
pub(super) async fn open(
    runtime: &Runtime,
    settings: &Settings,
    metrics: &MetricRegistry,
    via: &str,
    swarm: &dockless_swarm::Swarm,
    data: &Path,
) -> Result<(Vec<Arc<dyn Source>>, Option<Arc<Agent>>), Failure> {
    if !settings.agent.is_on() {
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
