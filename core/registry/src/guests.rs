//! The messages between guests and members, and the status of a guest.
//!
//! A *swarm* is a group of nodes, its *members*, that form one registry. A *guest* is a node that pulls through the
//! members without being a member itself.

use std::net::SocketAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The path to which a guest posts its [`Greeting`].
pub const GREETING_PATH: &str = "/guest/v1/greeting";

/// The response header in which a member sends a *permit* to a guest. The permit shows that the guest's client may read
/// a blob.
pub const PERMIT_HEADER: &str = "dockless-permit";

/// The response header in which a member sends a *receipt* to a guest. The receipt shows that the guest was allowed to
/// pull from a repository, and so may learn what was purged there.
pub const RECEIPT_HEADER: &str = "dockless-receipt";

/// What a guest regularly tells each member.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Greeting {
    /// The addresses on which the guest listens for other guests.
    pub addresses: Vec<SocketAddr>,
}

/// The response to a [`Greeting`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Welcome {
    /// The member that responds.
    pub own: KnownMember,
    /// The other members that have the same user accounts as the responding member.
    pub members: Vec<KnownMember>,
    /// Some other guests.
    pub guests: Vec<KnownGuest>,
}

/// A member that guests may use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KnownMember {
    /// Its id.
    pub id: String,
    /// Its host name.
    pub name: String,
    /// Its names or addresses, with ports.
    pub addresses: Vec<String>,
    /// Its `swarm.zone`; empty without one.
    #[serde(default)]
    pub zone: String,
    /// The registries that it mirrors, as their repositories begin.
    #[serde(default)]
    pub upstreams: Vec<String>,
}

/// Another guest.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KnownGuest {
    /// Its id.
    pub id: String,
    /// Where it listens.
    pub addresses: Vec<SocketAddr>,
}

/// The state of a node that is a guest.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct GuestStatus {
    /// The members that it knows.
    pub members: Vec<MemberOfGuest>,
    /// Why it reaches none of them.
    pub problem: Option<String>,
    /// The number of other guests that it reaches.
    pub guests: usize,
    /// The addresses on which it listens. Commands use the login for one of them.
    pub listeners: Vec<String>,
}

/// A member as a guest sees it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MemberOfGuest {
    /// The member. The address at which it last answered comes first.
    #[serde(flatten)]
    pub member: KnownMember,
    /// Whether it answered the last time.
    pub reached: bool,
}
