//! Starts the background jobs of the settings.

use std::path::Path;
use std::sync::Arc;

use dockless_cluster::Cluster;
use dockless_registry::{InternalRegistry, Selection};
use dockless_runtime::Runtime;
use dockless_scan::Scanner;
use dockless_webhooks::{Webhook, Webhooks};

use crate::config::Settings;
use crate::failure::Failure;

/// Starts the webhooks; they end with the ledger.
pub(super) fn start_webhooks(
    runtime: &Runtime,
    settings: &Settings,
    registry: &InternalRegistry,
    cluster: &Arc<Cluster>,
) -> Result<(), Failure> {
    let mirror = registry.for_clients();
    let is_mirrored = Box::new(move |repository: &_| mirror.is_mirrored(repository));
    let webhooks = Webhooks::start(runtime.clone(), cluster.ledger(), registry.jobs().clone(), is_mirrored);
    for settings in settings.webhooks(&*runtime.disk)? {
        let webhook = Webhook::new(&webhooks, settings)
            .map_err(|error| Failure::usage(format!("`webhook`: {error}")))?;
        runtime.spawn("webhook", webhook.run());
    }
    Ok(())
}

/// Starts the jobs that fetch and scan images; they end with the node.
pub(super) fn start(runtime: &Runtime, settings: &Settings, registry: &InternalRegistry, data: &Path) {
    for sync in &settings.sync {
        let selection = Selection { platforms: sync.platforms.clone(), referrers: sync.referrers };
        let images = sync.patterns().unwrap_or_default();
        let syncing =
            dockless_sync::run(registry.for_clients(), runtime.clone(), images, selection, sync.every.0);
        runtime.spawn("sync images", syncing);
    }
    if !settings.read_only {
        let scans = settings.scan.iter().cloned().map(Into::into).collect();
        // The trust policy depends on the scans.
        let scanner = Scanner::new(runtime.clone(), registry.clone(), scans, data.join("scan"));
        runtime.spawn("scan pushed images", scanner.run());
    }
}
