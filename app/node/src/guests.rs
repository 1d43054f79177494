//! Connects guests and members: what a member does for guests, and how a guest uses the members.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dockless_api::{Guest, GuestApi, SwarmAnswer};
use dockless_cluster::Cluster;
use dockless_config::failure::Failure;
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::Registry;
use dockless_rest::guests::{Greeting, GuestStatus, KnownGuest, KnownMember, Welcome};
use dockless_runtime::{Runtime, StateFile, async_trait};
use dockless_swarm::{Host, Swarm};
use dockless_transport::{GuestToken, Issuer, NodeKey, Permit};
use dockless_upstream::Members;
use http::StatusCode;
use parking_lot::Mutex;

use super::cluster::{invalid_body, json, refusal};

/// The file in which a guest remembers the members.
pub const FILE: &str = "guest.json";

/// The file with the issuer of the last guest token that was replaced.
const REPLACED_FILE: &str = "guest.replaced";

/// The number of other members that a guest is told of.
const MEMBERS_MAX: usize = 15;

/// The number of other members whose addresses are in a token.
const OTHERS_IN_TOKEN_MAX: usize = 2;

/// The number of other guests that a guest is told of. It finds more through these.
const GUESTS_MAX: usize = 16;

/// The number of addresses of a guest that are passed on.
const ADDRESSES_MAX: usize = 8;

/// How long a guest is named to others after its last greeting. It greets once a minute.
const GUEST_HOLDS: Duration = Duration::from_secs(150);

/// Makes the node a guest. Returns its members.
pub(super) async fn join(
    runtime: &Runtime,
    token: GuestToken,
    swarm: &Swarm,
    data: &Path,
) -> Result<Arc<Members>, Failure> {
    // Permits are bound to the key, and build machines are often clones of one disk.
    let mut seed = [0; 32];
    runtime.entropy.fill(&mut seed);
    let key = NodeKey::from_seed(seed);
    let issuer = token.issuer.to_string();
    let file = StateFile::<String>::text(data.join(REPLACED_FILE), issuer.len()).public();
    let was_replaced = file.load(&*runtime.disk).is_ok_and(|known| known.as_ref() == Some(&issuer));
    let is_replaced = Arc::new(AtomicBool::new(was_replaced));
    let tls = token.tls(&key, is_replaced.clone()).map_err(|error| Failure::failed(error.to_string()))?;
    let members = Members::open(runtime.clone(), tls, token.addresses, data.join(FILE), is_replaced.clone())
        .await
        .map_err(|error| {
            Failure::usage(format!("cannot use the guest token: {error}"))
                .hint("copy all that `dockless swarm token --guest` prints, with the addresses after `@`")
        })?;
    let host = Arc::new(MembersOfGuest {
        runtime: runtime.clone(),
        members: members.clone(),
        is_replaced,
        is_saved: was_replaced.into(),
        file,
        issuer,
    });
    swarm.be_guest(dockless_swarm::Guest::new(runtime.clock.clone(), key, token.issuer, host));
    Ok(members)
}

struct MembersOfGuest {
    runtime: Runtime,
    members: Arc<Members>,
    is_replaced: Arc<AtomicBool>,
    /// Whether `file` has `issuer`. After a restart, only an excluded machine may be in reach.
    is_saved: AtomicBool,
    file: StateFile<String>,
    issuer: String,
}

#[async_trait]
impl Host for MembersOfGuest {
    async fn permit(&self, repository: &RepositoryName, digest: &Digest) -> Option<String> {
        self.members.permit(repository, digest).await
    }

    async fn greet(&self, addresses: Vec<SocketAddr>) -> Option<Vec<KnownGuest>> {
        let guests = self.members.greet(addresses).await;
        if self.is_token_replaced() && !self.is_saved.load(Ordering::SeqCst) {
            // The next greeting tries again.
            let written = self.file.save_async(&self.runtime, &self.issuer).await;
            self.is_saved.store(written.is_ok(), Ordering::SeqCst);
        }
        guests
    }

    fn status(&self) -> GuestStatus {
        self.members.status()
    }

    fn is_token_replaced(&self) -> bool {
        self.is_replaced.load(Ordering::SeqCst)
    }
}

/// The guests of a member.
pub(super) struct Guests {
    runtime: Runtime,
    /// `None` on an agent or guest, whose swarm is not a registry.
    swarm: Option<Arc<Swarm>>,
    cluster: Arc<Cluster>,
    registry: Registry,
    zone: String,
    /// Those that have greeted last, the latest first, each with the time.
    recent: Mutex<Vec<(Duration, KnownGuest)>>,
}

impl Guests {
    pub(super) fn new(
        runtime: Runtime,
        swarm: Option<Arc<Swarm>>,
        cluster: Arc<Cluster>,
        registry: Registry,
        zone: String,
    ) -> Arc<Self> {
        Arc::new(Self { runtime, swarm, cluster, registry, zone, recent: Mutex::default() })
    }

    /// The token for guests; `None` if the node is no member.
    pub(super) fn token(&self) -> Option<GuestToken> {
        let mut members = self.members().into_iter();
        let mut addresses = members.next()?.addresses;
        // A stored token then also starts new guests after this member is lost.
        addresses
            .extend(members.filter_map(|other| other.addresses.into_iter().next()).take(OTHERS_IN_TOKEN_MAX));
        Some(self.issuer()?.token(addresses))
    }

    fn issuer(&self) -> Option<Issuer> {
        match self.cluster.token() {
            Ok(_) if self.cluster.is_removed() => None,
            Ok(token) => Some(Issuer::new(&token.secret)),
            Err(_) => self.swarm.as_ref()?.issuer(),
        }
    }

    /// This member, and then the others.
    fn members(&self) -> Vec<KnownMember> {
        match &self.swarm {
            Some(swarm) if !self.cluster.is_joined() => swarm.members_for_guests(),
            _ => self.cluster.members_for_guests(),
        }
    }

    /// Records a guest, and returns the others.
    fn meet(&self, guest: &Guest, mut addresses: Vec<SocketAddr>) -> Vec<KnownGuest> {
        addresses.truncate(ADDRESSES_MAX);
        let (id, now) = (guest.node.to_string(), self.runtime.clock.monotonic());
        let mut recent = self.recent.lock();
        recent.retain(|(at, other)| other.id != id && now < *at + GUEST_HOLDS);
        recent.truncate(GUESTS_MAX);
        let others = recent.iter().map(|(_, other)| other.clone()).collect();
        recent.insert(0, (now, KnownGuest { id, addresses }));
        others
    }
}

impl GuestApi for Guests {
    fn admits(&self, guest: &Guest) -> bool {
        self.issuer().is_some_and(|issuer| issuer.id() == guest.issuer)
    }

    fn permit(&self, guest: &Guest, digest: Digest) -> Option<String> {
        let expires_ms = self.runtime.clock.unix_ms() + Permit::LIFETIME.as_secs() * 1000;
        Some(self.issuer()?.permit(guest.node, digest, expires_ms).to_string())
    }

    fn receipt(&self, repository: &RepositoryName) -> Option<String> {
        Some(self.issuer()?.receipt(repository.as_str()))
    }

    fn welcome(&self, guest: &Guest, greeting: &[u8]) -> SwarmAnswer {
        let Greeting { addresses } = match serde_json::from_slice(greeting) {
            Ok(greeting) => greeting,
            Err(error) => return invalid_body(&error),
        };
        let mut members = self.members().into_iter();
        let Some(own) = members.next() else {
            return refusal(StatusCode::SERVICE_UNAVAILABLE, "this node is no member now");
        };
        json(&Welcome {
            own: KnownMember { upstreams: self.registry.upstream_names(), zone: self.zone.clone(), ..own },
            members: members.take(MEMBERS_MAX).collect(),
            guests: self.meet(guest, addresses),
        })
    }
}
