//! Support for guests, which pull from a swarm without being members. This file covers both sides: a member accepts the
//! connections of guests, and a guest forms a separate swarm with other guests.

use std::sync::Arc;

use dockless_meta::NodeId;
use dockless_peers::calls::Call;
use dockless_peers::{Guest, Request, Response};
use dockless_rest::guests::{GuestStatus, KnownMember};
use dockless_transport::{GuestStream, Issuer, Member};
use tokio::sync::mpsc;

use super::Swarm;

impl Swarm {
    /// Sends the connections of guests to `queue`. Must be called once before the node joins a swarm.
    pub fn admit_guests(&self, queue: mpsc::Sender<GuestStream>) {
        let _ = self.connection.guests.set(queue);
    }

    /// The queue of [`Swarm::admit_guests`].
    #[must_use]
    pub fn guest_queue(&self) -> Option<mpsc::Sender<GuestStream>> {
        self.connection.guests.get().cloned()
    }

    /// The issuer of guest tokens and permits, which is derived from the current secret of the swarm.
    #[must_use]
    pub fn issuer(&self) -> Option<Issuer> {
        self.connection.running().map(|running| Issuer::new(&running.token.secret))
    }

    /// The members that a guest may use: this member, and then the storage members that accept the same logins, nearest
    /// first.
    #[must_use]
    pub fn members_for_guests(&self) -> Vec<KnownMember> {
        let Some(running) = self.connection.running() else { return Vec::new() };
        let peers = &running.peers;
        let has_accounts = running.peers.sharing.has_accounts();
        let mut own = Member::new(peers.discovery.id());
        own.name.clone_from(&self.connection.settings.name);
        own.addresses = peers.discovery.addresses();
        let mut others = peers.discovery.members();
        others.retain(|other| !other.is_cache && other.accounts == has_accounts);
        others
            .retain(|other| !has_accounts || (other.shares_accounts && self.connection.accounts.is_shared()));
        peers.sort_by_nearness(&mut others);
        let known = |member: Member| KnownMember {
            id: member.node.to_string(),
            addresses: member.addresses.iter().map(ToString::to_string).collect(),
            name: member.name,
            zone: member.zone,
            upstreams: Vec::new(),
        };
        [own].into_iter().chain(others).map(known).collect()
    }

    /// Makes this node a guest, so that its swarm consists of other guests. Must be called once before
    /// [`Swarm::start`].
    pub fn be_guest(&self, guest: Guest) {
        let _ = self.connection.guest.set(Arc::new(guest));
    }

    /// The state of this node if it is a guest. If `greets` is set, the node contacts the members first to refresh it.
    pub async fn guest_status(&self, greets: bool) -> Option<GuestStatus> {
        let guest = self.connection.guest.get()?;
        let running = self.connection.running()?;
        if greets {
            running.greet(guest).await;
        }
        Some(GuestStatus { guests: running.peers.connected().len(), ..guest.host.status() })
    }

    /// Answers a request of another guest. Returns `None` if this node is not a guest.
    pub(crate) async fn answer_guest(
        &self,
        node: &NodeId,
        call: Option<Call>,
        request: &Request,
    ) -> Option<Response> {
        let guest = self.connection.guest.get()?;
        let Some(running) = self.connection.running() else { return Some(Response::unknown()) };
        let Some(call) = call.filter(|call| call.declaration().is_for_guests) else {
            return Some(Response::unknown());
        };
        Some(running.answer_guest(guest, node, call, request).await.unwrap_or_else(Response::unknown))
    }
}
