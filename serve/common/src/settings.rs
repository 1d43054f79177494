//! The settings of the HTTP server.

use std::time::Duration;

use dockless_registry::access::Actions;

use crate::browser::{Guard, GuardError};

/// The settings of the HTTP server. The binary documents the keys; every default works.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The URL by which clients reach this node, such as `https://registry.example.org`. By default, each request's
    /// `Host` or what a trusted proxy says.
    pub public_url: Option<String>,
    /// Addresses or networks (`10.0.0.0/8`) whose `Forwarded` and `X-Forwarded-*` headers are trusted; `unix` stands
    /// for all peers on unix sockets.
    pub trusted_proxies: Vec<String>,
    /// Origins whose pages may use `/v2` and the REST API (CORS).
    pub allowed_origins: Vec<String>,
    /// Public DNS names by which browsers may reach this node without TLS, beside that of `public_url`.
    pub allowed_hosts: Vec<String>,
    /// Whether an access rule lets callers push or delete without a login.
    pub anonymous_writes: bool,
    /// Time limit from the first to the last byte of a request head, and for a TLS handshake.
    pub header_timeout: Duration,
    /// How long a connection may be idle between requests.
    pub keep_alive_timeout: Duration,
    /// How long a body may make no progress, in either direction. Its total duration is not limited.
    pub idle_timeout: Duration,
    /// How long running requests may continue after the node was asked to stop.
    pub drain_timeout: Duration,
    /// Maximum number of connections. By default, 95 % of the open files that the process may have.
    pub connections_max: Option<usize>,
    /// The `Via` header of requests that this node itself sends to the registries that it mirrors. They are refused.
    pub via: Option<String>,
    /// The protocols beside `/v2`.
    pub protocols: Protocols,
    /// Who is served while no logins are needed.
    pub open_to: OpenTo,
    /// Whether listeners that accept only TLS also answer plain HTTP while no logins are needed.
    pub plain_without_logins: bool,
    /// What no client may do.
    pub barred: Actions,
    /// A path such as `/registry`, below which everything is answered too.
    pub prefix: Option<String>,
    /// The realm of challenges for Basic authentication. They replace those for tokens while all users have the same
    /// permissions.
    pub basic_realm: Option<String>,
    /// Whether header names have capitals over HTTP/1.1, as in distribution. Scripts search for them in that form.
    pub title_case_headers: bool,
    /// The path of the metrics on a debug listener; `None` if it has none.
    pub debug_metrics_path: Option<String>,
}

/// Who is served while no logins are needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenTo {
    /// Clients on this machine that come through no proxy.
    Machine,
    /// Every client that reaches the registry's port. Through a proxy, it gets only what distribution has, because the
    /// proxy may check logins for nothing else.
    ClientsOfDistribution,
    /// Every client that reaches the node.
    Network,
}

/// Which older protocols are answered. All show the same images and obey the same access rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Protocols {
    /// Docker Registry V1. Its search is answered in any case, as docker and podman still use it.
    pub docker_v1: bool,
    /// AppC: discovery, images as ACI, and pushes.
    pub appc: bool,
    /// Torrent files, and a tracker for their clients.
    pub torrents: bool,
    /// Signed files, below `/app/v1` and `/image/v1`.
    pub signed_files: bool,
}

impl Default for Protocols {
    fn default() -> Self {
        Self { docker_v1: true, appc: true, torrents: true, signed_files: true }
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            public_url: None,
            trusted_proxies: Vec::new(),
            allowed_origins: Vec::new(),
            allowed_hosts: Vec::new(),
            anonymous_writes: false,
            header_timeout: Duration::from_secs(30),
            // Clients based on Go's net/http keep idle connections for 90 s. Closing later than that avoids their
            // retries.
            keep_alive_timeout: Duration::from_secs(300),
            idle_timeout: Duration::from_secs(120),
            drain_timeout: Duration::from_secs(30),
            connections_max: None,
            via: None,
            protocols: Protocols::default(),
            open_to: OpenTo::Machine,
            plain_without_logins: false,
            barred: Actions::NONE,
            prefix: None,
            basic_realm: None,
            title_case_headers: false,
            debug_metrics_path: None,
        }
    }
}

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {reason}")]
pub struct SettingsError {
    /// The key as the user writes it.
    pub key: &'static str,
    /// The reason, with the value.
    pub reason: String,
}

impl Settings {
    /// Validates the settings without starting a server.
    ///
    /// # Errors
    /// [`SettingsError`] for the first invalid one.
    pub fn check(&self) -> Result<(), SettingsError> {
        check_public_url(self.public_url.as_deref())?;
        self.guard().map(drop)
    }

    /// The host and port of `public_url`, unless it is written as no `Host` header is.
    pub fn public_host(&self) -> Option<&str> {
        let host = self.public_url.as_deref()?.split('/').nth(2)?;
        (!host.is_empty() && host.is_ascii() && !host.contains('@')).then_some(host)
    }

    /// The guard against requests of other web sites.
    pub fn guard(&self) -> Result<Guard, SettingsError> {
        let hosts = self.allowed_hosts.iter().map(String::as_str).chain(self.public_host());
        Guard::new(&self.allowed_origins, hosts).map_err(|error| {
            let key = match error {
                GuardError::Origin(_) => "http.allowed_origins",
                GuardError::Host(_) => "http.allowed_hosts",
            };
            SettingsError { key, reason: error.to_string() }
        })
    }
}

/// Checks that the URL can be followed by `/v2/token`.
fn check_public_url(url: Option<&str>) -> Result<(), SettingsError> {
    let Some(url) = url else { return Ok(()) };
    let wrong = |reason: &str| {
        Err(SettingsError {
            key: "http.public_url",
            reason: format!("{url:?} {reason}, such as https://registry.example.org"),
        })
    };
    let rest = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"));
    match rest {
        None => wrong("does not begin with https:// or http://"),
        Some("") => wrong("has no host"),
        Some(rest) if rest.contains(['"', '\\', '?', '#', ' ']) || rest.chars().any(char::is_control) => {
            wrong("is not a plain address")
        }
        Some(_) => Ok(()),
    }
}
