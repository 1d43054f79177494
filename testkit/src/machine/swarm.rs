//! Machines of a swarm.

use dockless_rest::nodes::{JoinToken, Membership, SwarmStatus};
use dockless_swarm::Token;
use dockless_transport::Secret;

use super::{Kind, Machine};
use crate::admin;
use crate::wait::{eventually, until};

const TOKEN: &str = "DOCKLESS_SWARM_TOKEN";

/// The token of the swarm whose secret repeats one byte, with the port of at most one member.
#[must_use]
pub fn token(secret: u8, knows: Option<u16>) -> String {
    let addresses = knows.map(|port| format!("127.0.0.1:{port}")).into_iter().collect();
    Token::new(Secret([secret; 32]), addresses).to_string()
}

/// A stopped machine that has a [`token`] in its configuration.
#[must_use]
pub fn machine(secret: u8, knows: Option<u16>, settings: &[(&str, &str)]) -> Machine {
    Machine::new(Kind::Swarm).with(&[(TOKEN, &token(secret, knows))]).with(settings)
}

/// Starts a [`machine`] with further arguments.
#[must_use]
pub fn member(secret: u8, knows: Option<u16>, settings: &[(&str, &str)], arguments: &[&str]) -> Machine {
    let mut machine = machine(secret, knows, settings);
    machine.options.arguments = arguments.iter().map(|argument| (*argument).to_owned()).collect();
    machine.started()
}

/// Starts members that are connected to each other.
pub async fn swarm_of<const N: usize>(secret: u8, settings: &[(&str, &str)]) -> [Machine; N] {
    let mut first = None;
    let members = [(); N].map(|()| {
        let member = member(secret, first, settings, &[]);
        first.get_or_insert(member.port());
        member
    });
    meet(&members).await;
    members
}

/// Waits until each of these members is connected to all the others, and to no further one.
pub async fn meet(members: &[Machine]) {
    for member in members {
        member.knows(members.len() - 1).await;
    }
}

/// The number of other members that a node is connected to.
#[must_use]
pub fn connected(status: &Membership) -> usize {
    status.members.iter().filter(|member| member.connected).count()
}

impl Machine {
    /// Starts a stopped member with only these settings. Its token loses its addresses, so it must remember the others.
    pub fn start_again(&mut self, settings: &[(&str, &str)]) {
        let before = std::mem::take(&mut self.options);
        if let Some((_, token)) = before.environment.iter().find(|(name, _)| name == TOKEN) {
            self.set(TOKEN, without_addresses(token));
        }
        settings.iter().for_each(|(name, value)| self.set(name, value));
        self.start();
    }

    /// What `dockless swarm status` shows; `None` outside a swarm.
    #[must_use]
    #[track_caller]
    pub fn membership(&self) -> Option<Membership> {
        let status: SwarmStatus = admin::get(&self.data(), "swarm");
        assert_eq!(status.joined, status.membership.is_some(), "the status lacks fields");
        status.membership
    }

    /// The [`Self::membership`] of a member.
    #[must_use]
    #[track_caller]
    pub fn swarm(&self) -> Membership {
        self.membership().expect("the node is in a swarm")
    }

    /// Its id in the swarm.
    #[must_use]
    #[track_caller]
    pub fn id(&self) -> String {
        self.swarm().id
    }

    /// The token that the node uses, without addresses. Empty while it reconnects.
    #[must_use]
    pub fn secret(&self) -> String {
        let response = admin::try_get::<JoinToken>(&self.data(), "swarm/token");
        response.map(|response| without_addresses(&response.token).to_owned()).unwrap_or_default()
    }

    /// Waits until the node is in a swarm for which `holds` is true.
    pub async fn wait_for(&self, what: &str, holds: impl Fn(&Membership) -> bool) {
        eventually(async || match self.membership() {
            Some(status) if holds(&status) => Ok(()),
            status => Err(format!("{what}: {status:#?}")),
        })
        .await;
    }

    /// Waits until the node is connected to exactly this many members.
    pub async fn knows(&self, others: usize) {
        self.wait_for(&format!("{others} members are connected"), |status| connected(status) == others).await;
    }

    /// Waits until the node has saved this many members, which it does shortly after they connect.
    pub async fn remembers(&self, others: usize) {
        let file = self.data().join("swarm/members");
        let is_saved =
            async || std::fs::read_to_string(&file).is_ok_and(|text| text.lines().count() == others);
        until("the others are not remembered", is_saved).await;
    }

    /// Waits until the node reports no repository with too few replicas.
    pub async fn has_enough_copies(&self) {
        self.wait_for("there are enough copies", |status| status.too_few_copies == 0).await;
    }
}

fn without_addresses(token: &str) -> &str {
    token.split_once('@').map_or(token, |(secret, _)| secret)
}
