//! The four kinds of token, and what each makes of a node.

use dockless_runtime::Disk;
use dockless_transport::last_word;

use super::ConfigError;
use super::secret::{Secret, read_text};
use super::settings::Settings;

/// What a node becomes by a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A member of a swarm.
    SwarmMember,
    /// A member of a cluster.
    ClusterMember,
    /// A cache with the permissions of its users.
    Guest,
    /// A cache that may read all images of a cluster.
    Agent,
}

impl Role {
    /// The role that a token is meant for, even if it is damaged.
    ///
    /// # Errors
    /// The text does not begin like a token. The error does not quote it.
    pub fn of(token: &str) -> Result<Self, ConfigError> {
        match last_word(token).split_once('-').map(|(prefix, _)| prefix) {
            Some("dls1") => Ok(Self::SwarmMember),
            Some("dlc1") => Ok(Self::ClusterMember),
            Some("dlg1") => Ok(Self::Guest),
            Some("dla1") => Ok(Self::Agent),
            _ => Err(ConfigError::Contradiction(
                "this is no token to join with: use the one that `dockless swarm token` or `dockless cluster token` prints on \
                 a member"
                    .to_owned(),
            )),
        }
    }

    /// The key of the configuration that takes its token.
    pub fn key(self) -> &'static str {
        match self {
            Self::SwarmMember | Self::Guest => "swarm.token",
            Self::ClusterMember => "cluster.token",
            Self::Agent => "agent.token",
        }
    }
}

/// The parts of an agent's token: `SECRET[@URL,…[,AUTHORITY[,ISSUER]]]`. The authority is a certificate in Base64, and
/// the issuer is the public key with which the servers sign later certificates.
pub struct AgentInvitation<'a> {
    /// With its prefix.
    pub secret: &'a str,
    /// The servers.
    pub servers: Vec<&'a str>,
    authority: Option<&'a str>,
    issuer: Option<&'a str>,
}

impl<'a> AgentInvitation<'a> {
    /// Splits a token.
    pub fn parse(text: &'a str) -> Self {
        let (secret, rest) = last_word(text).split_once('@').unwrap_or((last_word(text), ""));
        let parts = rest.split(',').filter(|part| !part.is_empty());
        let (servers, others): (Vec<_>, Vec<_>) = parts.partition(|part| part.contains("://"));
        Self { secret, servers, authority: others.first().copied(), issuer: others.get(1).copied() }
    }

    /// The token with servers, and with the certificate in PEM that agents must trust there. Without one, agents use
    /// plain HTTP or the authorities of their machine, and need no issuer.
    pub fn write(secret: &str, servers: &[String], authority: Option<&str>, issuer: Option<&str>) -> String {
        let mut parts = servers.to_vec();
        if let Some(pem) = authority {
            parts.push(pem.lines().filter(|line| !line.starts_with('-')).collect());
            parts.extend(issuer.map(str::to_owned));
        }
        format!("{secret}@{}", parts.join(","))
    }

    /// The certificate in PEM.
    pub(super) fn authority(&self) -> Option<String> {
        self.authority
            .map(|base64| format!("\n-----BEGIN CERTIFICATE-----\n{base64}\n-----END CERTIFICATE-----\n"))
    }
}

impl Settings {
    /// This configuration with the token of a guest or an agent.
    ///
    /// # Errors
    /// The token is damaged, or the configuration has keys that such a node cannot have.
    pub fn as_cache(&self, disk: &dyn Disk, token: &str) -> Result<Self, ConfigError> {
        let mut settings = self.clone();
        settings.agent.token = Some(Secret::from(token.to_owned()));
        settings.adopt_servers_of_token(disk);
        settings.check()?;
        if !settings.agent.is_guest() {
            settings.own_agent_token(disk)?;
        }
        Ok(settings)
    }

    /// Takes `agent.servers` from the token of an agent, unless they are given.
    pub(super) fn adopt_servers_of_token(&mut self, disk: &dyn Disk) {
        if let Some(token) = self.agent_token_text(disk).filter(|_| self.agent.servers.is_empty()) {
            self.agent.servers =
                AgentInvitation::parse(&token).servers.into_iter().map(str::to_owned).collect();
        }
    }

    /// The public key of the cluster, if the token of this agent has it.
    pub fn agent_issuer(&self, disk: &dyn Disk) -> Option<String> {
        AgentInvitation::parse(&self.agent_token_text(disk)?).issuer.map(str::to_owned)
    }

    /// `None` also for an unreadable file, which the node reports when it starts.
    pub(super) fn agent_token_text(&self, disk: &dyn Disk) -> Option<String> {
        let of_file = || read_text(disk, self.agent.token_file.as_deref()?).ok();
        self.agent.token.as_ref().map(|token| token.reveal().to_owned()).or_else(of_file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pasted_command_tells_its_role() {
        let tokens = ["dls1-0", " dockless join dlc1-0@a:1\r\n", "\u{feff}dlg1-", "dla1-0@https://a-b"];
        let roles = [Role::SwarmMember, Role::ClusterMember, Role::Guest, Role::Agent];
        assert_eq!(tokens.map(|token| Role::of(token).unwrap()), roles);
        assert!(!Role::of("secret-word").unwrap_err().to_string().contains("secret-word"));
    }

    #[test]
    fn the_token_of_agents_carries_server_and_authority() {
        let pem = "-----BEGIN CERTIFICATE-----\nAA+/\nBB==\n-----END CERTIFICATE-----\n";
        let token =
            AgentInvitation::write("dla1-00", &["https://[::1]:5000".to_owned()], Some(pem), Some("0f"));
        let parsed = AgentInvitation::parse(&token);
        assert_eq!(parsed.issuer, Some("0f"));
        assert_eq!((parsed.secret, &*parsed.servers), ("dla1-00", &["https://[::1]:5000"][..]));
        assert_eq!(parsed.authority().unwrap().trim(), pem.replace("/\n", "/").trim());
        let bare = AgentInvitation::parse("00\n");
        assert_eq!((bare.secret, bare.servers.len(), bare.authority), ("00", 0, None));
    }
}
