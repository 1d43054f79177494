//! The `[agent]` section, and the token that admits agents.

use std::path::{Path, PathBuf};

use dockless_oci::hex;
use dockless_registry::access::Pattern;
use dockless_registry::{ImagePattern, ImagePatternError};
use dockless_rest::caches::PATTERNS_MAX;
use dockless_runtime::Disk;
use dockless_transport::{GuestToken, Secret as SharedSecret};
use dockless_upstream::{CLUSTER, Servers};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ConfigError;
use super::join::AgentInvitation;
use super::secret::{Secret, read_text};
use super::settings::Settings;

/// The prefix of agent tokens.
const PREFIX: &str = "dla1-";

/// The prefix of the tokens of users and robots.
const USER_TOKEN_PREFIX: &str = "dockless_";

/// Refuses a password, which a cache must not store.
fn check_pull_token(text: &str) -> Result<(), String> {
    let token = text.trim();
    if token.starts_with(USER_TOKEN_PREFIX) && token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(());
    }
    Err("`agent.pull_token` is no token of a user or robot: `dockless token add` prints one".to_owned())
}

/// Parses a pattern of `agent.keep`. Without a tag it matches all.
///
/// # Errors
/// It is invalid.
pub fn kept_pattern(text: &str) -> Result<ImagePattern, ImagePatternError> {
    if text.contains(':') { text.parse() } else { format!("{text}:*").parse() }
}

/// A cache on each machine, in front of a cluster and of mirrored registries; see `docs/guides/agents.md`. A node is an agent
/// if it has `agent.token` or `agent.token_file`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Agent {
    /// The token that `dockless cluster token --agent` prints; without a cluster, 64 hexadecimal digits. Agents with the
    /// same token share layers. It gives read-only access to all images.
    pub token: Option<Secret>,
    /// A file with the value of `agent.token`. When it changes, the node starts again by itself.
    pub token_file: Option<PathBuf>,
    /// The client addresses of the cluster, such as `https://a.lan:5000`: a load balancer, or each server. If empty:
    /// the server that the token names. The agent learns the other servers from these.
    pub servers: Vec<String>,
    /// A PEM file with the certificates of the servers, or of the authorities that signed them. The system's root
    /// certificates are trusted as well. The file is read again when it changes.
    pub ca: Option<PathBuf>,
    /// The names of the cluster in images, such as `registry.lan:5000`, for which containerd uses the agent as a mirror.
    /// The hosts in `agent.servers` count as well.
    pub names: Vec<String>,
    /// Accept requests from other machines only for `/healthz`, `/readyz` and `/metrics`.
    pub local_only: bool,
    /// Patterns of repositories of upstreams whose images were imported into the machines' engines, such as
    /// `docker.io/library/app` or `local.test/**`. Every client gets them from any machine, and no registry is asked
    /// for their tags. Needs `swarm.engines`.
    #[schemars(with = "Vec<String>")]
    #[serde(deserialize_with = "super::patterns::repositories")]
    pub imported: Vec<Pattern>,
    /// Images of the registry that this agent or guest fetches as they are pushed, with their referrers, and never
    /// evicts: `prod/**` for all tags of these repositories, or `prod/**:v*`. Also `--keep`.
    #[serde(deserialize_with = "super::patterns::texts")]
    pub keep: Vec<String>,
    /// The token of a user or robot with which a guest fetches the private images of `agent.keep`. Also `--pull-token`.
    pub pull_token: Option<Secret>,
    /// A file with the value of `agent.pull_token`. It is read at the start.
    pub pull_token_file: Option<PathBuf>,
    /// Set for an agent that configures containerd.
    #[serde(skip)]
    pub containerd_hosts: Option<HostsDirectory>,
    /// The file from which the token of a guest was read.
    #[serde(skip)]
    guest_token_file: Option<PathBuf>,
}

/// Where containerd has the hosts of each registry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostsDirectory {
    /// Where this process sees the machine's root directory.
    pub root: PathBuf,
    /// containerd's `config_path`, on the machine.
    pub path: PathBuf,
    /// The address of this agent in its files.
    pub own_url: String,
}

/// The secret that a cluster shares with its agents.
#[derive(Clone)]
pub struct AgentToken(SharedSecret);

impl AgentToken {
    /// The token of a cluster that has none in its configuration. It does not reveal the secret of the cluster.
    pub fn of_cluster(secret: &SharedSecret) -> Self {
        Self(SharedSecret(secret.derive("agents")))
    }

    /// The token of the setting `key` or of its file.
    fn read(
        disk: &dyn Disk,
        key: &str,
        value: Option<&Secret>,
        path: Option<&Path>,
    ) -> Result<Option<Self>, ConfigError> {
        let text = match (value, path) {
            (Some(secret), _) => secret.reveal().to_owned(),
            (None, Some(path)) => read_text(disk, path)?,
            (None, None) => return Ok(None),
        };
        let secret =
            super::secret::from_digits(AgentInvitation::parse(&text).secret.trim_start_matches(PREFIX));
        let invalid = || {
            ConfigError::Contradiction(format!(
                "`{key}` is not a token for agents: use the one that `dockless cluster token --agent` prints, or 64 \
                 hexadecimal digits"
            ))
        };
        secret.map(|secret| Some(Self(secret))).ok_or_else(invalid)
    }

    /// The text form, for the operator.
    pub fn reveal(&self) -> String {
        format!("{PREFIX}{}", hex::encode(&self.0.0))
    }

    /// The bearer token with which agents read from the cluster. It does not admit to their swarm.
    pub fn login(&self) -> String {
        hex::encode(&self.0.derive("agent login"))
    }

    /// The salt with which all agents hash the logins of their clients.
    pub fn login_salt(&self) -> String {
        hex::encode(&self.0.derive("agent login salt"))
    }

    /// The secret of the swarm of the agents.
    pub fn swarm(&self) -> SharedSecret {
        SharedSecret(self.0.derive("agent swarm"))
    }
}

impl Agent {
    /// Whether the node is an agent.
    pub fn is_on(&self) -> bool {
        self.token.is_some() || self.token_file.is_some()
    }

    /// Whether the node is a guest: an agent whose token is a guest token.
    pub fn is_guest(&self) -> bool {
        self.token.as_ref().is_some_and(|token| GuestToken::is_meant(token.reveal()))
    }

    /// Whether this is the value of `agent.token`.
    pub fn has_token(&self, text: &str) -> bool {
        self.token.as_ref().is_some_and(|token| token.reveal() == text)
    }

    /// The token of a guest.
    ///
    /// # Errors
    /// The token is invalid. The error does not quote it.
    pub fn guest_token(&self) -> Result<Option<GuestToken>, ConfigError> {
        let token = self.token.as_ref().filter(|_| self.is_guest());
        let invalid = |error| ConfigError::Contradiction(format!("cannot be a guest: {error}"));
        token.map(|token| token.reveal().parse()).transpose().map_err(invalid)
    }

    /// The `Authorization` with which a guest fetches the images of `agent.keep`.
    ///
    /// # Errors
    /// The file cannot be read, or has no token. The error does not quote it.
    pub fn pull_authorization(&self, disk: &dyn Disk) -> Result<Option<String>, ConfigError> {
        let token = match (&self.pull_token, &self.pull_token_file) {
            (Some(token), _) => token.reveal().to_owned(),
            (None, Some(path)) => read_text(disk, path)?,
            (None, None) => return Ok(None),
        };
        check_pull_token(&token).map_err(ConfigError::Contradiction)?;
        Ok(Some(format!("Bearer {}", token.trim())))
    }

    /// Validates `agent.keep` and `agent.pull_token`.
    fn check_subscription(&self, has_cluster: bool) -> Result<(), String> {
        if !self.keep.is_empty() && !has_cluster {
            return Err(
                "`agent.keep` names images of a cluster, and this agent has none: use `sync`".to_owned()
            );
        }
        if self.keep.len() > PATTERNS_MAX {
            return Err(format!("`agent.keep` has more than {PATTERNS_MAX} patterns: join some with `*`"));
        }
        for pattern in &self.keep {
            kept_pattern(pattern).map_err(|error| format!("`agent.keep`: {error}"))?;
        }
        if self.pull_token.is_some() && self.pull_token_file.is_some() {
            return Err(
                "`agent.pull_token` and `agent.pull_token_file` are both set; one is enough".to_owned()
            );
        }
        if !self.is_guest() && (self.pull_token.is_some() || self.pull_token_file.is_some()) {
            return Err("an agent may pull every image: remove `agent.pull_token` or its file".to_owned());
        }
        self.pull_token.as_ref().map_or(Ok(()), |token| check_pull_token(token.reveal()))
    }

    /// The file with the token of this agent or guest, if it has one.
    pub fn file_of_token(&self) -> Option<&Path> {
        self.token_file.as_deref().or(self.guest_token_file.as_deref())
    }

    /// The present content of [`Agent::file_of_token`].
    ///
    /// # Errors
    /// It cannot be read, or is no token for a node of this kind.
    pub fn read_token_file(&self, disk: &dyn Disk) -> Result<Option<Secret>, ConfigError> {
        let Some(path) = self.file_of_token() else { return Ok(None) };
        let token = Secret::from(read_text(disk, path)?);
        if self.is_guest() {
            let invalid = |error| ConfigError::Contradiction(format!("`{}`: {error}", path.display()));
            token.reveal().parse::<GuestToken>().map_err(invalid)?;
        } else {
            AgentToken::read(disk, "agent.token_file", Some(&token), None)?;
        }
        Ok(Some(token))
    }

    /// Validates the section, and refuses settings that an agent would ignore.
    pub(super) fn check(settings: &Settings) -> Result<(), ConfigError> {
        let contradiction = |text: String| Err(ConfigError::Contradiction(text));
        let agent = &settings.agent;
        if !agent.is_on() {
            if *agent == Self::default() {
                return Ok(());
            }
            return contradiction(
                "an agent needs `agent.token` or `agent.token_file`: `dockless cluster token --agent` prints it".to_owned(),
            );
        }
        if agent.token.is_some() && agent.token_file.is_some() {
            return contradiction(
                "`agent.token` and `agent.token_file` are both set; one is enough".to_owned(),
            );
        }
        // Without the text: somebody may have written a password into it.
        if agent.servers.iter().any(|server| Servers::origin(server).is_none()) {
            return contradiction(
                "`agent.servers` has an invalid address; write only scheme, host and port: `https://a.lan:5000`".to_owned(),
            );
        }
        let is_guest = agent.guest_token()?.is_some();
        if is_guest && (!agent.servers.is_empty() || agent.ca.is_some()) {
            return contradiction(
                "a guest finds and recognises the members by its token: remove `agent.servers` and `agent.ca`".to_owned(),
            );
        }
        let has_cluster = is_guest || !agent.servers.is_empty();
        if !has_cluster && (settings.upstream.is_empty() || !agent.names.is_empty()) {
            return contradiction(
                "this agent has no cluster: use the whole line that `dockless cluster token --agent` shows on a terminal, or set `agent.servers`, \
                 or only `upstream` for a mirror".to_owned(),
            );
        }
        agent.check_subscription(has_cluster).map_err(ConfigError::Contradiction)?;
        if settings.upstream.iter().any(|upstream| upstream.address.0.name() == CLUSTER) {
            return contradiction(format!(
                "on an agent, `{CLUSTER}` is the name of its cluster: rename the upstream"
            ));
        }
        if !agent.imported.is_empty()
            && (is_guest || settings.upstream.is_empty() || settings.swarm.engines.is_empty())
        {
            return contradiction(
                "`agent.imported` needs an agent that mirrors these names and shares its engine: set `upstream` and \
                 `swarm.engines`".to_owned(),
            );
        }
        let (access, cluster, swarm) = (&settings.access, &settings.cluster, &settings.swarm);
        let of_servers = [
            ("access.accounts", access.accounts),
            ("access.htpasswd", access.htpasswd.is_some()),
            ("access.token.realm", access.token.realm.is_some()),
            ("cluster.token", cluster.token.is_some() || cluster.token_file.is_some()),
            ("read_only", settings.read_only),
            ("s3.listen", !settings.s3.listen.is_empty()),
            ("swarm.token", swarm.token.is_some() || swarm.token_file.is_some()),
            ("trust.policy", !settings.trust.policy.is_empty() && has_cluster),
        ];
        match of_servers.iter().find(|(_, is_set)| *is_set) {
            Some((key, _)) => {
                let node = if is_guest { "a guest" } else { "an agent" };
                contradiction(format!("{node} cannot have `{key}`: remove it, or set it on the servers"))
            }
            None => Ok(()),
        }
    }
}

impl Settings {
    /// Moves a guest token from where it was given to `agent.token`, which makes the node an agent.
    pub(super) fn adopt_guest_token(&mut self, disk: &dyn Disk) {
        let (swarm, agent) = (&mut self.swarm, &mut self.agent);
        let (value, file) = match agent.is_on() {
            true => (&mut agent.token, &mut agent.token_file),
            false => (&mut swarm.token, &mut swarm.token_file),
        };
        let token = match (&*value, &*file) {
            (Some(token), None) => Some(token.clone()),
            // The node reports an unreadable file when it starts. Other commands do not need it.
            (None, Some(path)) => read_text(disk, path).ok().map(Secret::from),
            _ => None,
        };
        if let Some(token) = token.filter(|token| GuestToken::is_meant(token.reveal())) {
            *value = None;
            (agent.guest_token_file, agent.token) = (file.take(), Some(token));
        }
    }

    /// The certificates in `agent.ca` and in the token of an agent.
    pub fn agent_ca(&self, disk: &dyn Disk) -> Result<Option<Vec<u8>>, ConfigError> {
        let of_file = self.agent.ca.as_deref().map(|path| read_text(disk, path)).transpose()?;
        let of_token =
            self.agent_token_text(disk).and_then(|token| AgentInvitation::parse(&token).authority());
        Ok(of_file.into_iter().chain(of_token).reduce(|all, more| all + &more).map(String::into_bytes))
    }

    /// The token of this node, if it is an agent.
    ///
    /// # Errors
    /// The file cannot be read, or the token is invalid. The error does not quote it.
    pub fn own_agent_token(&self, disk: &dyn Disk) -> Result<Option<AgentToken>, ConfigError> {
        AgentToken::read(disk, "agent.token", self.agent.token.as_ref(), self.agent.token_file.as_deref())
    }

    /// The token that this cluster member accepts from agents, if one is configured.
    ///
    /// # Errors
    /// As [`Settings::own_agent_token`], and if it would make agents members.
    pub fn cluster_agent_token(&self, disk: &dyn Disk) -> Result<Option<AgentToken>, ConfigError> {
        let (value, path) = (self.cluster.agent_token.as_ref(), self.cluster.agent_token_file.as_deref());
        let token = AgentToken::read(disk, "cluster.agent_token", value, path)?;
        if let Some((agents, members)) = token.as_ref().zip(self.cluster_token(disk)?)
            && agents.0 == members.secret
        {
            return Err(ConfigError::Contradiction(
                "`cluster.agent_token` is the secret of the cluster, so agents could become members: make another one \
                 with `openssl rand -hex 32`"
                    .to_owned(),
            ));
        }
        Ok(token)
    }
}
