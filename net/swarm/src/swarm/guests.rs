//! The swarm and guests: a member passes their connections on, and a guest runs a swarm of guests.

use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::Digest;
use dockless_rest::guests::{GuestStatus, KnownGuest, KnownMember};
use dockless_runtime::Backoff;
use dockless_transport::{Contact, GuestStream, Incoming, Issuer, Member};
use futures_util::future::join_all;
use http::Method;
use tokio::sync::mpsc;

use super::{Running, Swarm};
use crate::guest::{Guest, PERMIT_PATH, PermitRequest, PermitResponse};
use crate::message::{Request, Response};

/// How often a guest greets the members: soon after its start or after it has lost all of them, then once a minute.
const GREETING_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

impl Swarm {
    /// Sends the connections of guests to `queue`. Must be called once before the node joins a swarm.
    pub fn admit_guests(&self, queue: mpsc::Sender<GuestStream>) {
        let _ = self.guests.set(queue);
    }

    /// The queue of [`Swarm::admit_guests`].
    #[must_use]
    pub fn guest_queue(&self) -> Option<mpsc::Sender<GuestStream>> {
        self.guests.get().cloned()
    }

    /// The issuer for the current secret.
    #[must_use]
    pub fn issuer(&self) -> Option<Issuer> {
        self.running().map(|running| Issuer::new(&running.token.secret))
    }

    /// This member, and then the storage members at which the same logins work, nearest first.
    #[must_use]
    pub fn members_for_guests(&self) -> Vec<KnownMember> {
        let Some(running) = self.running() else { return Vec::new() };
        let (peers, has_accounts) = (&running.peers, running.peers.sharing.has_accounts());
        let mut own = Member::new(peers.discovery.id());
        (own.name, own.addresses) = (self.settings.name.clone(), peers.discovery.addresses());
        let mut others = peers.discovery.members();
        others.retain(|other| !other.is_cache && other.accounts == has_accounts);
        others.retain(|other| !has_accounts || (other.shares_accounts && self.shares_accounts()));
        peers.sort_by_nearness(&mut others);
        let known = |member: Member| KnownMember {
            id: member.node.to_string(),
            addresses: member.addresses.iter().map(ToString::to_string).collect(),
            name: member.name,
        };
        [own].into_iter().chain(others).map(known).collect()
    }

    /// Makes this node a guest, whose swarm is that of the guests. Must be called once before [`Swarm::start`].
    pub fn be_guest(&self, guest: Guest) {
        let _ = self.guest.set(Arc::new(guest));
    }

    /// The state of this node if it is a guest. With `greets`, it asks the members first.
    pub async fn guest_status(&self, greets: bool) -> Option<GuestStatus> {
        let (guest, running) = (self.guest.get()?, self.running()?);
        if greets {
            running.greet(guest).await;
        }
        Some(GuestStatus { guests: running.peers.connected().len(), ..guest.host.status() })
    }

    pub(super) fn pass_on_guests(&self, incoming: &mut Incoming) {
        let Some((mut guests, queue)) = incoming.guests().zip(self.guest_queue()) else { return };
        self.runtime.spawn("connections of guests", async move {
            while let Some(guest) = guests.recv().await {
                // The server may have been stopped.
                let _ = queue.send(guest).await;
            }
        });
    }

    /// Answers another guest, if this node is one.
    pub(crate) async fn answer_guest(&self, node: &NodeId, request: &Request) -> Option<Response> {
        let guest = self.guest.get()?;
        let Some(running) = self.running() else { return Some(Response::unknown()) };
        Some(running.answer_guest(guest, node, request).await.unwrap_or_else(Response::unknown))
    }
}

impl Running {
    async fn answer_guest(&self, guest: &Guest, node: &NodeId, request: &Request) -> Option<Response> {
        if request.path == PERMIT_PATH && request.method == Method::POST {
            let PermitRequest { permit } = serde_json::from_slice(&request.body).ok()?;
            let digest = guest.accept_permit(node, &permit)?;
            self.peers.discovery.touch(node);
            let has = self.pieces.offers(guest, node, &digest).await;
            let permit = guest.permits.own(&digest).map(|(_, own)| own.to_string());
            return Some(Response::json(&PermitResponse { has, permit }));
        }
        let digest = Digest::parse(request.path.strip_prefix("blobs/")?).ok()?;
        if request.method != Method::GET || !guest.permits.allows(node, &digest) {
            return None;
        }
        Some(Response::Blob(self.peers.repository_with(&digest)?, digest))
    }

    /// Greets the members, and connects to the guests that they name. Returns whether a member answered.
    async fn greet(&self, guest: &Guest) -> bool {
        let discovery = &self.peers.discovery;
        let Some(others) = guest.host.greet(discovery.addresses()).await else { return false };
        let contact = |KnownGuest { id, addresses }| {
            Some(Contact { node: id.parse().ok()?, addresses, uses_relay: false, zone: String::new() })
        };
        let mut contacts: Vec<Contact> = others.into_iter().filter_map(contact).collect();
        let room = dockless_overlay::ASKED_MAX.saturating_sub(self.peers.connected().len());
        contacts.retain(|other| discovery.member(&other.node).is_none_or(|known| !known.is_reachable()));
        contacts.truncate(room);
        contacts.iter().for_each(|contact| discovery.introduce(contact));
        let discovery = discovery.clone();
        self.peers.spawn("connections to other guests", async move {
            join_all(contacts.iter().map(|contact| discovery.reach(&contact.node))).await;
        });
        true
    }

    /// Keeps the members and the other guests current, until the node stops.
    pub(super) async fn run_as_guest(self: Arc<Self>, guest: Arc<Guest>) {
        let (runtime, mut backoff, mut was_answered) = (&self.peers.runtime, GREETING_BACKOFF, true);
        loop {
            let is_answered = self.greet(&guest).await;
            if was_answered && !is_answered {
                let error = guest.host.status().problem.unwrap_or_default();
                tracing::warn!(%error, "this guest reaches no member; it serves only what its users have pulled before");
                backoff = GREETING_BACKOFF;
            }
            was_answered = is_answered;
            // A guest has a new key after each start.
            self.peers.discovery.forget(|other| !other.is_reachable());
            self.peers.client.close_unused();
            self.pieces.clear().await;
            runtime.clock.sleep(backoff.next_delay(&*runtime.entropy)).await;
        }
    }
}
