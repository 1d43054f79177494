//! Starts and stops the background jobs of the settings.

use std::path::Path;
use std::sync::Arc;

use dockless_cluster::Cluster;
use dockless_config::Settings;
use dockless_config::sync::Sync;
use dockless_meta::Ledger;
use dockless_registry::{InternalRegistry, Selection};
use dockless_runtime::{Runtime, ShutdownTrigger, shutdown};
use dockless_scan::Scanner;
use dockless_sync::Replication;
use dockless_webhooks::{Webhook, Webhooks};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{Context, drill};

/// The running webhooks, sync jobs and replication rules.
pub(super) struct Workers {
    runtime: Runtime,
    registry: InternalRegistry,
    pub(super) webhooks: Arc<Webhooks>,
    pub(super) replication: Arc<Replication>,
    /// Whether the node has joined its swarm and serves.
    is_serving: watch::Sender<bool>,
    /// False in a restored copy that may be a drill.
    pub(super) is_live: watch::Receiver<bool>,
    running: Mutex<Running>,
}

/// Each job ends when its trigger is dropped.
#[derive(Default)]
struct Running {
    webhooks: Vec<(Arc<dockless_webhooks::Settings>, ShutdownTrigger)>,
    syncs: Vec<(Sync, ShutdownTrigger)>,
}

impl Workers {
    pub(super) fn new(
        context: &Context<'_>,
        registry: InternalRegistry,
        ledger: Arc<dyn Ledger>,
        cluster: &Cluster,
    ) -> Self {
        let (runtime, is_serving) = (context.runtime.clone(), watch::Sender::new(false));
        let is_live = drill::is_live(&runtime, &context.data);
        let replication = Replication::start(
            runtime.clone(),
            registry.clone(),
            ledger,
            &context.metrics,
            is_serving.subscribe(),
            is_live.clone(),
        );
        let mirror = registry.for_clients();
        let is_mirrored = Box::new(move |repository: &_| mirror.is_mirrored(repository));
        let since_ms = context.old_storage.as_ref().map_or(0, |old| old.record.began_ms);
        let webhooks = Webhooks::start(
            runtime.clone(),
            cluster.ledger(),
            registry.jobs().clone(),
            Arc::downgrade(registry.authors()),
            is_mirrored,
            since_ms,
        );
        Self { runtime, registry, webhooks, replication, is_serving, is_live, running: Mutex::default() }
    }

    /// Lets the sync jobs begin.
    pub(super) fn begin_syncs(&self) {
        self.is_serving.send_replace(true);
    }

    /// Stops the jobs that are not among these, and starts the new ones. The others go on undisturbed.
    pub(super) fn replace(&self, webhooks: &[Arc<dockless_webhooks::Settings>], syncs: &[Sync]) {
        let mut running = self.running.lock();
        running.webhooks.retain(|(known, _)| webhooks.iter().any(|webhook| Arc::ptr_eq(webhook, known)));
        running.syncs.retain(|(known, _)| syncs.contains(known));
        for webhook in webhooks {
            if !running.webhooks.iter().any(|(known, _)| Arc::ptr_eq(webhook, known)) {
                running.webhooks.extend(self.start_webhook(webhook).map(|stop| (webhook.clone(), stop)));
            }
        }
        for sync in syncs {
            if !running.syncs.iter().any(|(known, _)| known == sync) {
                running.syncs.push((sync.clone(), self.start_sync(sync)));
            }
        }
    }

    fn start_webhook(&self, settings: &dockless_webhooks::Settings) -> Option<ShutdownTrigger> {
        let webhook = Webhook::new(&self.webhooks, settings.clone());
        let webhook = webhook.map_err(|error| tracing::error!(%error, "cannot start a webhook")).ok()?;
        let mut is_live = self.is_live.clone();
        Some(self.spawn("webhook", async move {
            if is_live.wait_for(|is_live| *is_live).await.is_ok() {
                webhook.run().await;
            }
        }))
    }

    fn start_sync(&self, sync: &Sync) -> ShutdownTrigger {
        let selection = Selection { platforms: sync.platforms.clone(), referrers: sync.referrers };
        let images = sync.patterns().unwrap_or_default();
        let syncing = dockless_sync::run(
            self.registry.for_clients(),
            self.runtime.clone(),
            images,
            selection,
            sync.every.0,
        );
        let mut is_serving = self.is_serving.subscribe();
        self.spawn("sync images", async move {
            if is_serving.wait_for(|is_serving| *is_serving).await.is_ok() {
                syncing.await;
            }
        })
    }

    fn spawn(&self, name: &'static str, job: impl Future<Output = ()> + Send + 'static) -> ShutdownTrigger {
        let ((stop, stopping), job) = (shutdown(), Box::pin(job));
        self.runtime.spawn(name, async move {
            tokio::select! {
                biased;
                () = stopping.requested() => {}
                () = job => {}
            }
        });
        stop
    }
}

/// Starts the job that scans images; it ends with the node.
pub(super) fn start(runtime: &Runtime, settings: &Settings, registry: &InternalRegistry, data: &Path) {
    if !settings.read_only {
        let scans = settings.scan.iter().flat_map(|scan| scan.by_pattern()).collect();
        // The trust policy depends on the scans.
        let scanner = Scanner::new(runtime.clone(), registry.clone(), scans, data.join("scan"));
        runtime.spawn("scan pushed images", scanner.run());
    }
}
