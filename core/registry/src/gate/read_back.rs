//! The exceptions from the trust policy that let a pusher read an image before it is signed or scanned.
//!
//! The trust policy refuses, for example, unsigned images. A `Gate` applies the policy to the reads of one caller.

use std::time::Duration;

use dockless_access::Action;
use dockless_contents::ClientInfo;
use dockless_fetch::RequestContext;
use dockless_oci::Digest;

use super::{Gate, Part};
use crate::recent_pushes::Push;
use crate::registry::Registry;
use crate::session::Session;

/// How long a container engine may read the manifest that it has pushed. buildx asks the engine for the digest right
/// after the push.
const READ_BACK_WITHIN: Duration = Duration::from_secs(60);

/// The key under which a push is recorded in its `Session` (short-lived state that the nodes of a registry share).
const PUSHED: &str = "pushed";

/// The parts of a refused image that a caller with push permission may read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadBack {
    /// The manifests, to tag the image or to list it in an index. No engine can complete a pull with them alone.
    Manifests,
    /// The manifests and configs, to inspect the image.
    Configs,
    /// All parts, to sign or export the image, or to copy it within the registry.
    Everything,
}

impl ReadBack {
    pub(super) fn includes(self, part: Part) -> bool {
        match self {
            Self::Manifests => part == Part::Manifest,
            Self::Configs => part != Part::Layer,
            Self::Everything => true,
        }
    }
}

impl Push {
    /// Identifies a push. `None` if the client sent no `User-Agent`, which is needed to recognise the client later.
    fn new(context: &RequestContext, digest: &Digest, client: &ClientInfo) -> Option<Self> {
        Some(Self {
            agent: client.agent.clone()?,
            repository: context.repository.clone(),
            digest: digest.clone(),
            principal: context.principal.clone(),
            address: client.address,
        })
    }

    /// Opens the session that shares this push with the other nodes, because a load balancer may send the client's next
    /// request to any node.
    fn session<'a>(&self, registry: &'a Registry) -> Session<'a> {
        let Self { repository, digest, principal, address, agent } = self;
        let client = format!("{principal:?} {address:?} {agent}");
        registry.sessions().open(
            dockless_runtime::pool::Consumer::at(*address),
            "read-back",
            &[repository.as_str(), digest.as_str(), &client],
            READ_BACK_WITHIN,
        )
    }
}

impl Gate<'_> {
    /// Lets an engine read the manifest that it has just pushed, but no blob. That read looks like any other pull, so
    /// the engine is recognised by its user, address and `User-Agent`.
    pub async fn allow_read_back(self, context: &RequestContext, digest: &Digest, client: &ClientInfo) {
        if !self.registry.policy.policy_rules(&context.repository).is_empty()
            && let Some(push) = Push::new(context, digest, client)
        {
            let until = self.registry.local.runtime.clock.monotonic() + READ_BACK_WITHIN;
            self.registry.shared.recent_pushes.0.insert(push.clone(), until);
            if self.registry.views.jobs.workers().own.shares_state
                && let Err(error) = push.session(self.registry).set(PUSHED, &true).await
            {
                tracing::debug!(%digest, %error, "cannot share a push; only this member lets the engine read it back");
            }
        }
    }

    /// Whether this client has just pushed the manifest, to this node or another one, and still has push permission.
    pub(super) fn has_just_pushed(
        self,
        context: &RequestContext,
        digest: &Digest,
        client: &ClientInfo,
    ) -> bool {
        let Some(push) = Push::new(context, digest, client) else { return false };
        let until = self.registry.shared.recent_pushes.0.get(&push);
        let was_pushed_here =
            until.is_some_and(|until| self.registry.local.runtime.clock.monotonic() < until);
        let was_pushed = was_pushed_here || push.session(self.registry).get(PUSHED) == Ok(Some(true));
        was_pushed && self.caller.is_entitled(&context.repository, Action::Push)
    }
}
