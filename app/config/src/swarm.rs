//! The node's part in a swarm, as the configuration describes it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use dockless_registry::access::Pattern;
use dockless_runtime::decode_text;
use dockless_runtime::disk::{self, Disk};
use dockless_swarm::Token;
use dockless_upstream::BesideAddress;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::secret::Secret;
use super::settings::Settings;
use super::units::{Period, Size};
use super::{ConfigError, file};

/// The port for other nodes.
const PORT: u16 = 5001;

/// The most copies that can be asked for: more nodes than this are seldom down at once.
const COPIES_MAX: usize = 16;

/// Below this, members would give up on a node that sends several layers.
const UPLOAD_LIMIT_MIN: u64 = 1 << 20;

/// Members send their zone to each other with every connection.
const ZONE_BYTES_MAX: usize = 64;

/// Many equal nodes that serve each other's images. A node is in a swarm once it has a token: from here, or by
/// `dockless swarm create` and `dockless join`.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Swarm {
    /// The token of the swarm to join, as printed by `dockless swarm create`, or 64 hexadecimal digits. Everybody who has
    /// it can join. With the token of `dockless swarm token --guest`, the node is a guest; see `docs/guides/guests.md`.
    pub token: Option<Secret>,
    /// A file with the value of `swarm.token`.
    pub token_file: Option<PathBuf>,
    /// The address to listen on for other nodes: `ADDR:PORT`. Only members can complete the TLS handshake. If empty:
    /// port 5001 on all addresses.
    pub listen: Vec<SocketAddr>,
    /// Additional addresses by which members can reach this node, such as a forwarded port: `ADDR:PORT`.
    pub advertise: Vec<SocketAddr>,
    /// Host names or addresses of members, with ports unless they are 5001. One reachable member is enough. A name may
    /// resolve to several nodes, like that of a headless service.
    pub(crate) bootstrap: Vec<String>,
    /// Find members in the same LAN with multicast DNS.
    pub(crate) mdns: bool,
    /// What this node does for the swarm: `storage` keeps replicas; `cache` only caches what it pulls and serves it
    /// to other members, and can join or leave without rebalancing. A push to a cache returns when a storage member
    /// has it.
    pub role: Role,
    /// The number of replicas of each pushed repository; 1 stores it only where it was pushed.
    pub copies: usize,
    /// How many nodes must have a push before it is acknowledged. The push waits while a member is copying, and fails
    /// with 503 after 50 seconds in which none is. If it is not set, a push needs a second copy whenever another storage
    /// member is connected.
    pub(crate) acknowledge: Option<usize>,
    /// How long a node may be unreachable before its replicas are recreated on other nodes.
    pub(crate) absent_after: Period,
    /// How long a node caches a repository for which it is not a replica, after the last pull or push on this node.
    /// It is evicted only after all replicas confirm that they have it.
    pub(crate) surplus_after: Period,
    /// The size above which the layers of a repository, or the objects of a bucket, are spread over up to 16 members.
    /// Each still has `copies` replicas.
    pub(crate) spread_above: Size,
    /// Patterns of the repositories that other members may read.
    #[schemars(with = "Vec<String>")]
    #[serde(deserialize_with = "super::patterns::repositories")]
    pub share: Vec<Pattern>,
    /// Which members may pull repositories that require a login on this node: `shared` for those that share their
    /// accounts with it, `members` for all that require logins, or `nobody`.
    pub private: Private,
    /// Patterns of the images of container engines that other members may pull; `**` matches all. None by default,
    /// because a developer's docker may have images that are not meant for others.
    #[schemars(with = "Vec<String>")]
    #[serde(deserialize_with = "super::patterns::repositories")]
    pub engines: Vec<Pattern>,
    /// Where this node is, such as a site or a rack. Members in the same zone are preferred as sources, also by agents
    /// and guests. One member fetches content from other zones on behalf of its whole zone. Replicas are placed in
    /// different zones. Letters, digits, `-`, `.` and `_`.
    pub zone: String,
    /// The limit on bytes per second that this node sends to other members, for example `20MiB`; at least 1 MiB.
    /// Its own clients are not limited.
    pub(crate) upload_limit: Option<Size>,
    /// A registry of another kind next to this node, on this machine or in a private network, such as
    /// `http://127.0.0.1:8000`. Its images are served to other members and to this node's clients, unless the same tag
    /// was pushed to the swarm. The host must be an IP address or `localhost`, and the registry must allow anonymous
    /// pulls.
    pub beside: Option<String>,
    /// A PEM file with the certificate of an HTTPS registry in `swarm.beside`, or of the authority that signed it.
    pub beside_ca: Option<PathBuf>,
    /// A node that requires logins ignores pushes from members that do not, except from those whose ids begin with one
    /// of these prefixes.
    pub(crate) writers: Vec<String>,
}

/// What a node does for its swarm.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// It keeps replicas.
    #[default]
    Storage,
    /// It keeps none.
    Cache,
}

/// Who gets private repositories.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Private {
    /// Members with the same accounts.
    #[default]
    Shared,
    /// Nobody.
    Nobody,
    /// Members whose users log in.
    Members,
}

impl Default for Swarm {
    fn default() -> Self {
        let everything = Pattern::parse("**").expect("two stars are a pattern");
        Self {
            token: None,
            token_file: None,
            listen: Vec::new(),
            advertise: Vec::new(),
            bootstrap: Vec::new(),
            mdns: true,
            role: Role::default(),
            copies: 3,
            acknowledge: None,
            absent_after: Period(Duration::from_secs(600)),
            surplus_after: Period(Duration::from_secs(7 * 24 * 3600)),
            spread_above: Size(32 << 30),
            share: vec![everything],
            private: Private::default(),
            engines: Vec::new(),
            zone: String::new(),
            upload_limit: None,
            beside: None,
            beside_ca: None,
            writers: Vec::new(),
        }
    }
}

impl Swarm {
    /// Where the registry beside this node is.
    ///
    /// # Errors
    /// What was given is no address of one.
    pub fn beside(&self) -> Result<Option<BesideAddress>, ConfigError> {
        let Some(text) = &self.beside else { return Ok(None) };
        // Without the text: somebody may have written a password into it.
        let refused = |error| ConfigError::Contradiction(format!("`swarm.beside`: {error}"));
        text.parse().map(Some).map_err(refused)
    }

    /// Validates the `[swarm]` section.
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        let contradiction = |text: String| Err(ConfigError::Contradiction(text));
        if self.token.is_some() && self.token_file.is_some() {
            return contradiction(
                "`swarm.token` and `swarm.token_file` are both set; one is enough".to_owned(),
            );
        }
        if !(1..=COPIES_MAX).contains(&self.copies) {
            return contradiction(format!("`swarm.copies` is between 1 and {COPIES_MAX}"));
        }
        if self.acknowledge.is_some_and(|count| !(1..=self.copies).contains(&count)) {
            return contradiction("`swarm.acknowledge` is between 1 and `swarm.copies`".to_owned());
        }
        if self.upload_limit.is_some_and(|limit| limit.0 < UPLOAD_LIMIT_MIN) {
            return contradiction("`swarm.upload_limit` is at least 1 MiB".to_owned());
        }
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
        if self.zone.len() > ZONE_BYTES_MAX || !self.zone.chars().all(is_plain) {
            return contradiction(format!(
                "`swarm.zone` is `{}`; write up to {ZONE_BYTES_MAX} letters, digits, `-`, `.` and `_`",
                self.zone
            ));
        }
        if let Some(bad) = self.bootstrap.iter().find(|name| dockless_swarm::address(name).is_none()) {
            return contradiction(format!(
                "`swarm.bootstrap` has `{bad}`; write host names or addresses, such as `registry.lan` or `192.0.2.7:5001`"
            ));
        }
        let is_https = self.beside()?.is_some_and(|address| address.is_https());
        if is_https && self.beside_ca.is_none() {
            return contradiction(
                "`swarm.beside` speaks HTTPS: name a PEM file with its certificate in `swarm.beside_ca`"
                    .to_owned(),
            );
        }
        if !is_https && self.beside_ca.is_some() {
            return contradiction(
                "`swarm.beside_ca` is set, but `swarm.beside` names no registry that speaks HTTPS".to_owned(),
            );
        }
        let is_id = |text: &String| {
            text.len() >= 8 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
        };
        if let Some(bad) = self.writers.iter().find(|writer| !is_id(writer)) {
            return contradiction(format!(
                "`swarm.writers` has `{bad}`; write the first eight digits or more of an id that `dockless swarm status` shows"
            ));
        }
        Ok(())
    }
}

impl Settings {
    /// The settings of the swarm.
    pub fn swarm(&self) -> dockless_swarm::Settings {
        let everywhere = [IpAddr::from(Ipv4Addr::UNSPECIFIED), IpAddr::from(Ipv6Addr::UNSPECIFIED)];
        let swarm = &self.swarm;
        let listen = match swarm.listen.as_slice() {
            [] => everywhere.map(|address| SocketAddr::new(address, PORT)).to_vec(),
            named => named.to_vec(),
        };
        dockless_swarm::Settings {
            listen,
            advertise: swarm.advertise.clone(),
            bootstrap: swarm.bootstrap.iter().filter_map(|name| dockless_swarm::address(name)).collect(),
            mdns: swarm.mdns,
            name: crate::host_name(),
            role: match swarm.role {
                Role::Storage => dockless_swarm::Role::Storage,
                Role::Cache => dockless_swarm::Role::Cache,
            },
            zone: swarm.zone.clone(),
            copies: swarm.copies,
            acknowledge: swarm.acknowledge,
            absent_after: swarm.absent_after.0,
            surplus_after: swarm.surplus_after.0,
            spread_above: swarm.spread_above.0,
            // Guests share blobs by their permits, and no repository.
            share: if self.agent.is_guest() { Vec::new() } else { swarm.share.clone() },
            private: match swarm.private {
                // Only agents are in the swarm of agents, and each checks its own clients.
                Private::Nobody if !self.agent.is_on() => dockless_swarm::Private::Nobody,
                Private::Shared if !self.agent.is_on() => dockless_swarm::Private::Shared,
                Private::Shared | Private::Nobody | Private::Members => dockless_swarm::Private::Members,
            },
            upload_limit: swarm.upload_limit.map(|limit| limit.0),
            writers: swarm.writers.clone(),
            is_agent: self.agent.is_on(),
            has_token_key: self.access.token_key.is_some() || self.access.token_key_file.is_some(),
        }
    }

    /// The certificates in `swarm.beside_ca`.
    pub fn beside_ca(&self, disk: &dyn Disk) -> Result<Option<Vec<u8>>, ConfigError> {
        let Some(path) = &self.swarm.beside_ca else { return Ok(None) };
        let read = disk::read_file(disk, path, file::FILE_BYTES_MAX);
        let unreadable = |source| {
            ConfigError::Contradiction(format!(
                "cannot read `swarm.beside_ca`, `{}`: {source}",
                path.display()
            ))
        };
        let text = read.and_then(|bytes| decode_text(&bytes).map_err(std::io::Error::other));
        Ok(Some(text.map_err(unreadable)?.into_bytes()))
    }

    /// The token of the swarm to join, when one was given.
    ///
    /// # Errors
    /// The file cannot be read, or the token is invalid. The error does not quote it.
    pub fn swarm_token(&self, disk: &dyn Disk) -> Result<Option<Token>, ConfigError> {
        if let Some(guest) = self.agent.guest_token()? {
            return Ok(Some(Token::new(guest.secret, Vec::new())));
        }
        if let Some(agent) = self.own_agent_token(disk)? {
            return Ok(Some(Token::new(agent.swarm(), Vec::new())));
        }
        let text = match (&self.swarm.token, &self.swarm.token_file) {
            (Some(secret), _) => secret.reveal().to_owned(),
            (None, Some(path)) => super::secret::read_text(disk, path)?,
            (None, None) => return Ok(None),
        };
        if let Some(secret) = super::secret::from_digits(&text) {
            return Ok(Some(Token::new(secret, Vec::new())));
        }
        text.parse().map(Some).map_err(|error| ConfigError::Contradiction(format!("`swarm.token`: {error}")))
    }
}
