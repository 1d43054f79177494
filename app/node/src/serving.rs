//! Accepts the connections of a node, and ends them in the order that lets a member of a swarm hand over its pushes.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use dockless_api::{BoundListener, Handler};
use dockless_runtime::{Runtime, Shutdown, ShutdownTrigger, Worker, shutdown};
use dockless_swarm::Swarm;

const PROBLEMS_CHECKED_EVERY: Duration = Duration::from_secs(5);

/// The listeners of a running node.
pub(super) struct Serving {
    clients: Listeners,
    /// Those for its owner and for other members.
    own: Listeners,
}

struct Listeners {
    stop: ShutdownTrigger,
    ended: Shutdown,
}

impl Listeners {
    fn start(runtime: &Runtime, handler: &Arc<Handler>, listeners: Vec<BoundListener>) -> Self {
        let ((stop, stopping), (end, ended)) = (shutdown(), shutdown());
        let serving = dockless_api::serve(handler.clone(), listeners, stopping);
        runtime.spawn("serve", async move {
            serving.await;
            end.trigger();
        });
        Self { stop, ended }
    }
}

impl Serving {
    pub(super) fn start(
        runtime: &Runtime,
        handler: &Arc<Handler>,
        clients: Vec<BoundListener>,
        own: Vec<BoundListener>,
    ) -> Self {
        Worker::every(runtime, "checking for problems", PROBLEMS_CHECKED_EVERY)
            .first_after(PROBLEMS_CHECKED_EVERY)
            .spawn(handler, |handler| async move {
                handler.check_problems().await;
                Ok::<_, Infallible>(())
            });
        Self {
            clients: Listeners::start(runtime, handler, clients),
            own: Listeners::start(runtime, handler, own),
        }
    }

    /// Closes the sockets. Other members can fetch the last pushes before that.
    pub(super) async fn stop(&self, swarm: &Swarm) {
        self.clients.stop.trigger();
        if swarm.may_hand_over() {
            self.clients.ended.requested().await;
            Box::pin(swarm.hand_over()).await;
        }
        self.own.stop.trigger();
    }

    /// Waits until the last connection has ended.
    pub(super) async fn ended(&self) {
        self.clients.ended.requested().await;
        self.own.ended.requested().await;
    }
}
