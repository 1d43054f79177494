//! What an agent or guest checks by itself: its servers and upstreams, the files with its secrets, and its disk.

use std::sync::Arc;
use std::time::Duration;

use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_runtime::{ProblemKind, Runtime, Worker};
use dockless_swarm::Swarm;
use dockless_upstream::{Follower, Following};
use tokio::sync::Notify;

use super::hosts::MachineHosts;
use super::upstreams::Upstreams;
use crate::Context;
use crate::renewed_certificates::RenewedCertificates;

/// How often files are read, and failing servers are asked.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// How often servers that answer are asked for the others.
const FOLLOW_EVERY: Duration = Duration::from_secs(30);

/// How often a failing upstream is asked. It is somebody else's, and the whole fleet asks.
const LOOK_EVERY: Duration = Duration::from_secs(15);

/// How long an agent may look for the others. The DNS of Kubernetes remembers for 30 seconds that a name was unknown.
const ALONE_MAX: Duration = Duration::from_secs(40);

const ISOLATED: ProblemKind = ProblemKind::warning(
    "agent",
    "this agent does not reach other agents",
    "it shares no layers with them, also while a registry is down",
    "open the port of `swarm.listen` between the machines, and give all agents the same token",
);

const REFUSED: ProblemKind = ProblemKind::warning(
    "agent",
    "the cluster does not accept the token of this agent",
    "it passes all pulls on, and shares no layers",
    "give it the token of `dockless cluster token --agent`",
);

const NOT_RELOADED: ProblemKind = ProblemKind::warning(
    "secret",
    "cannot reload a token or certificate",
    "the previous one stays in use",
    "correct the file",
);

const NO_ROOM: ProblemKind = ProblemKind::warning(
    "disk",
    "the cache has no room",
    "other machines get only the layers that a shared containerd has",
    "free space on this disk, or lower `storage.reserve`",
);

pub(super) fn start(
    context: &Context<'_>,
    upstreams: Arc<Upstreams>,
    swarm: Arc<Swarm>,
    follower: Option<Follower>,
) {
    let (runtime, settings) = (&context.runtime, Arc::new(context.settings.clone()));
    if let Some(follower) = follower {
        runtime.spawn("follow the cluster", follow(runtime.clone(), settings.clone(), follower));
    }
    if settings.agent.file_of_token().is_some() {
        runtime.spawn(
            "the token's file",
            watch_token(runtime.clone(), settings.clone(), context.restart.clone()),
        );
    }
    if !settings.upstream.is_empty() {
        runtime.spawn(
            "certificates of upstreams",
            reload_upstreams(runtime.clone(), settings, upstreams.clone()),
        );
        let mut worker = Worker::every(runtime, "checking failing upstreams", LOOK_EVERY);
        runtime.spawn("look at upstreams", async move {
            while worker.next_round().await {
                upstreams.look().await;
            }
        });
    }
    runtime.spawn("reach of other agents", watch_peers(runtime.clone(), swarm));
    runtime.spawn("room for the cache", watch_room(runtime.clone()));
}

/// Reads files of the configuration. The error is for the list of problems.
async fn read<T: Send + 'static>(
    runtime: &Runtime,
    settings: &Arc<Settings>,
    read: fn(&Settings, &Runtime) -> Result<T, Failure>,
) -> Result<T, String> {
    let (within, settings) = (runtime.clone(), settings.clone());
    let read = runtime.blocking("read secrets", move || read(&settings, &within)).await;
    read.map_err(|lost| lost.to_string())?.map_err(|failure| failure.message)
}

async fn follow(runtime: Runtime, settings: Arc<Settings>, mut follower: Follower) {
    let mut worker = Worker::every(&runtime, "following the cluster", CHECK_EVERY).reporting(&NOT_RELOADED);
    let (of_token, mut due) = (runtime.reporter(), Duration::ZERO);
    let open = |settings: &Settings, runtime: &Runtime| Ok(RenewedCertificates::open(runtime, settings));
    let mut renewed = read(&runtime, &settings, open).await.ok().flatten();
    while worker.next_round().await {
        let is_due = follower.is_failing() || runtime.clock.monotonic() >= due;
        let is_first = due == Duration::ZERO;
        if (is_first || follower.is_failing())
            && let Some(renewed) = &mut renewed
        {
            Box::pin(renewed.refresh()).await;
        }
        if settings.agent.ca.is_some() || renewed.is_some() {
            let ca =
                read(&runtime, &settings, |settings, runtime| Ok(settings.agent_ca(&*runtime.disk)?)).await;
            let reloaded = ca.and_then(|mut ca| {
                if let Some(renewed) = &renewed {
                    ca = renewed.added_to(ca);
                }
                follower.set_ca(ca).map_err(|error| format!("`agent.ca`: {error}"))
            });
            worker.record(&reloaded);
        }
        if is_due {
            let following = Box::pin(follower.look()).await;
            if following != Following::Unanswered {
                let is_refused = following == Following::Refused;
                of_token
                    .set(is_refused.then(|| REFUSED.with("it was replaced, or is that of another cluster")));
            }
            due = runtime.clock.monotonic() + FOLLOW_EVERY;
        }
    }
}

/// The token is also the key of the swarm of agents, so a new one needs a new start.
async fn watch_token(runtime: Runtime, settings: Arc<Settings>, restart: Arc<Notify>) {
    let mut worker = Worker::every(&runtime, "reloading the token", CHECK_EVERY).reporting(&NOT_RELOADED);
    let mut first = None;
    while worker.next_round().await {
        let token = read(&runtime, &settings, |settings, runtime| {
            Ok(settings.agent.read_token_file(&*runtime.disk)?)
        })
        .await;
        worker.record(&token);
        if let Ok(token) = token
            && *first.get_or_insert_with(|| token.clone()) != token
        {
            return restart.notify_one();
        }
    }
}

async fn reload_upstreams(runtime: Runtime, settings: Arc<Settings>, upstreams: Arc<Upstreams>) {
    let mut worker = Worker::every(&runtime, "reloading the upstreams", CHECK_EVERY)
        .first_after(CHECK_EVERY)
        .reporting(&NOT_RELOADED);
    while worker.next_round().await {
        let configured = read(&runtime, &settings, |settings, runtime| {
            let hosts = MachineHosts::read(&*runtime.disk, settings.agent.containerd_hosts.as_ref());
            Ok((settings.upstreams(&*runtime.disk)?, hosts))
        })
        .await;
        let reloaded = configured
            .and_then(|(all, hosts)| upstreams.configure(all, hosts).map_err(|failure| failure.message));
        worker.record(&reloaded);
    }
}

async fn watch_peers(runtime: Runtime, swarm: Arc<Swarm>) {
    let reporter = runtime.reporter();
    let mut reached_at = runtime.clock.monotonic();
    let mut worker =
        Worker::every(&runtime, "checking for other agents", CHECK_EVERY).first_after(CHECK_EVERY);
    while worker.next_round().await {
        let now = runtime.clock.monotonic();
        match swarm.isolation() {
            Some(why) if now >= reached_at + ALONE_MAX => reporter.set(Some(ISOLATED.with(why))),
            Some(_) => {}
            None => {
                reached_at = now;
                reporter.set(None);
            }
        }
    }
}

async fn watch_room(runtime: Runtime) {
    let (reporter, mut was_short) = (runtime.reporter(), false);
    let mut worker = Worker::every(&runtime, "checking the room for the cache", CHECK_EVERY);
    while worker.next_round().await {
        let budget = runtime.budget.clone();
        let is_short =
            runtime.blocking("measure the free space", move || budget.is_short()).await.unwrap_or(false);
        // An eviction may be about to make room.
        reporter.set((is_short && was_short).then(|| NO_ROOM.with("its disk is nearly full")));
        was_short = is_short;
    }
}
