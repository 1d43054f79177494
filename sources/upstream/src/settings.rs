//! The settings and metrics of mirrored registries.

use std::sync::Arc;
use std::time::Duration;

use dockless_http::Identity;
use dockless_runtime::MetricRegistry;
use dockless_runtime::metric::{Counter, Family, Gauge};

use crate::address::UpstreamAddress;
use crate::client::hosts::RegistryHost;
use crate::login::{Account, AccountFiles};

/// By default a tag is not cached, so that a mirror gives the same image as its registry.
pub const FRESH_FOR: Duration = Duration::ZERO;

/// The settings for a mirrored registry.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The address of the registry.
    pub address: UpstreamAddress,
    /// The hosts that are asked in place of that address, if any.
    pub hosts: Vec<RegistryHost>,
    /// How long a tag is cached before the registry is asked again.
    pub fresh_for: Duration,
    /// The logins of this node. The one with the longest matching path is used.
    pub accounts: Vec<Account>,
    /// Where `accounts` are read again before each login.
    pub account_files: Option<Arc<dyn AccountFiles>>,
    /// Whether other members of a swarm may read copies that needed a login or the client certificate.
    pub share_private: bool,
    /// Whether names without a registry mean this one, whatever `?ns=` says.
    pub is_default: bool,
    /// The host of a token server that may get the password, if it differs from the host of the registry.
    pub token_server: Option<String>,
    /// Trusted certificates in addition to those of this machine: of authorities or of the registry itself, in PEM
    /// format.
    pub ca: Option<Vec<u8>>,
    /// The client certificate for the registry.
    pub identity: Option<Identity>,
    /// The HTTP proxy for connections to the registry.
    pub proxy: Option<String>,
    /// The value of `Via`, with which a node detects that it sends requests to itself.
    pub via: Option<String>,
    /// Further headers of all requests, as names in lower case and values.
    pub headers: &'static [(&'static str, &'static str)],
}

impl Settings {
    /// The settings for a public registry.
    #[must_use]
    pub fn new(address: UpstreamAddress) -> Self {
        Self {
            address,
            hosts: Vec::new(),
            fresh_for: FRESH_FOR,
            accounts: Vec::new(),
            account_files: None,
            share_private: false,
            is_default: false,
            token_server: None,
            ca: None,
            identity: None,
            proxy: None,
            via: None,
            headers: &[],
        }
    }
}

/// Metrics of all upstream registries of a node.
#[derive(Clone, Debug, Default)]
pub struct UpstreamMetrics {
    pub(crate) requests: Family<[(&'static str, String); 2], Counter>,
    pub(crate) received_bytes: Family<[(&'static str, String); 1], Counter>,
    pub(crate) pulls_left: Family<[(&'static str, String); 1], Gauge>,
    /// The sum of `received_bytes`.
    pub(crate) received_total: Counter,
}

impl UpstreamMetrics {
    /// The bytes that have come from all upstream registries.
    #[must_use]
    pub fn received_bytes(&self) -> u64 {
        self.received_total.get()
    }

    /// For requests without the node's login, whose rate limit must not show up as that of the node.
    pub(crate) fn of_others(&self) -> Self {
        Self { pulls_left: Family::default(), ..self.clone() }
    }

    /// Registers the metrics in `registry`.
    #[must_use]
    pub fn new(registry: &MetricRegistry) -> Self {
        let metrics = Self::default();
        let requests = "Requests to upstream registries, by the status of the answer";
        registry.register("upstream_requests", requests, metrics.requests.clone());
        let bytes = "Bytes of answers of upstream registries";
        registry.register("upstream_received_bytes", bytes, metrics.received_bytes.clone());
        let left = "Pulls that an upstream registry still allows this node";
        registry.register("upstream_pulls_left", left, metrics.pulls_left.clone());
        metrics
    }
}
