//! The tasks of a guest, a node that pulls from the swarm without being a member. A guest greets the members to learn
//! of other guests, and serves blobs to guests that show a permit. A permit is the proof that a guest may read one
//! blob.

use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::Digest;
use dockless_peers::calls::{self, Call};
use dockless_peers::wire::{PermitRequest, PermitResponse};
use dockless_peers::{Guest, Request, Response};
use dockless_rest::guests::KnownGuest;
use dockless_runtime::{Backoff, Worker};
use dockless_transport::Contact;
use futures_util::future::join_all;

use super::Running;

/// How often a guest greets the members: soon after its start or after it has lost all of them, then once a minute.
const GREETING_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

impl Running {
    /// Answers another guest, which takes a ticket, shows its permit for a blob, or downloads that blob. Returns `None`
    /// if the request is invalid or not permitted.
    pub(crate) async fn answer_guest(
        &self,
        guest: &Guest,
        node: &NodeId,
        call: Call,
        request: &Request,
    ) -> Option<Response> {
        if call == Call::TakeImageTicket {
            return self.answer_image_ticket(node, request);
        }
        if matches!(call, Call::ShowPermit | Call::FetchPermitted) {
            let PermitRequest { permit } = calls::ShowPermit::read(&request.body)?;
            let digest = guest.accept_permit(node, &permit)?;
            self.peers.discovery.touch(node);
            let has = if call == Call::FetchPermitted {
                self.pieces.offers_as_head(&digest).await
            } else {
                self.pieces.offers(guest, node, &digest).await
            };
            let permit = guest.permits.own(&digest).map(|(_, own)| own.to_string());
            return Some(calls::ShowPermit::respond(&PermitResponse { has, permit }));
        }
        let digest = Digest::parse(request.path_argument()).ok()?;
        if call != Call::ReadBlob || !guest.permits.allows(node, &digest) {
            return None;
        }
        Some(Response::Blob(self.peers.repository_with(&digest)?, digest))
    }

    /// Greets the members, and connects to the guests that they name. Returns whether a member answered.
    pub(crate) async fn greet(&self, guest: &Guest) -> bool {
        let discovery = &self.peers.discovery;
        let Some(others) = guest.host.greet(discovery.addresses()).await else { return false };
        let contact = |KnownGuest { id, addresses }| {
            Some(Contact { node: id.parse().ok()?, addresses, uses_relay: false, zone: String::new() })
        };
        let mut contacts: Vec<Contact> = others.into_iter().filter_map(contact).collect();
        // Connect only to guests that are not reachable yet, and limit the total number of connections.
        let room = dockless_overlay::ASKED_MAX.saturating_sub(self.peers.connected().len());
        contacts.retain(|other| discovery.member(&other.node).is_none_or(|known| !known.is_reachable()));
        contacts.truncate(room);
        for contact in &contacts {
            discovery.introduce(contact);
        }
        let discovery = discovery.clone();
        self.peers.spawn("connections to other guests", async move {
            join_all(contacts.iter().map(|contact| discovery.reach(&contact.node))).await;
        });
        true
    }

    /// Keeps the members and the other guests current, until the node stops.
    pub(crate) async fn run_as_guest(self: Arc<Self>, guest: Arc<Guest>) {
        let runtime = &self.peers.runtime;
        let mut backoff = GREETING_BACKOFF;
        let mut was_answered = true;
        let mut worker = Worker::every(runtime, "greeting the members", Duration::ZERO);
        while worker.next_round().await {
            let is_answered = self.greet(&guest).await;
            if was_answered && !is_answered {
                let error = guest.host.status().problem.unwrap_or_default();
                tracing::warn!(%error, "this guest reaches no member; it serves only what its users have pulled before");
                backoff = GREETING_BACKOFF;
            }
            was_answered = is_answered;
            // Forget the unreachable guests, because a guest that restarts comes back with a new key and id.
            self.peers.discovery.forget(|other| !other.is_reachable());
            self.peers.client.close_unused();
            // Delete the files of interrupted downloads that were never resumed.
            self.pieces.clear().await;
            worker.set_period(backoff.next_delay(&*runtime.entropy));
        }
    }
}
