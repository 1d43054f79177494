//! Reaches a registry through the hosts that the machine's containerd uses for it, in their order.

use dockless_fetch::SourceError;
use dockless_http::Identity;
use http::{HeaderMap, StatusCode};
use reqwest::{Response, Url};

use super::{Request, UpstreamClient, is_rejected};
use crate::address::UpstreamAddressError;
use crate::settings::Settings;

/// One entry of containerd's `hosts.toml`.
#[derive(Clone, Debug)]
pub struct RegistryHost {
    /// What precedes the repository in a request, such as `https://mirror.lan/v2`; `None` for the registry itself.
    pub api: Option<Url>,
    /// Whether it may say which image a tag names.
    pub resolves_tags: bool,
    /// Further trusted certificates, in PEM format.
    pub ca: Vec<u8>,
    /// Whether any certificate is trusted.
    pub skips_verification: bool,
    /// The machine's client certificate.
    pub identity: Option<Identity>,
    /// Further headers of each request, which may be the machine's login.
    pub headers: HeaderMap,
}

impl PartialEq for RegistryHost {
    fn eq(&self, other: &Self) -> bool {
        let certificate = |host: &Self| host.identity.as_ref().map(|identity| identity.certificate.clone());
        self.api == other.api
            && self.resolves_tags == other.resolves_tags
            && self.ca == other.ca
            && self.skips_verification == other.skips_verification
            && self.headers == other.headers
            && certificate(self) == certificate(other)
    }
}

impl RegistryHost {
    /// The value of `api` for a host and its `override_path`, by containerd's rules.
    ///
    /// # Errors
    /// If the address is invalid.
    pub fn api_of(address: &str, overrides_path: bool) -> Result<Url, UpstreamAddressError> {
        let scheme = if address.contains("://") { "" } else { "https://" };
        let mut url =
            Url::parse(&format!("{scheme}{address}")).map_err(|_| UpstreamAddressError::Unreadable)?;
        let mut path = url.path().trim_end_matches('/').to_owned();
        if !overrides_path && !path.ends_with("/v2") {
            path.push_str("/v2");
        }
        url.set_path(&path);
        Ok(url)
    }

    /// The settings for this host alone. The node's own login goes only to the registry itself.
    pub(super) fn settings(&self, of_registry: &Settings) -> Settings {
        let mut settings = Settings { hosts: vec![self.clone()], ..of_registry.clone() };
        if let Some(api) = self.api.as_ref().filter(|api| api.origin() != of_registry.address.url.origin()) {
            settings = Settings { accounts: Vec::new(), account_files: None, identity: None, ..settings };
            settings.address.url = api.clone();
            settings.address.url.set_path("");
        }
        if !self.ca.is_empty() {
            settings.ca = Some([settings.ca.unwrap_or_default(), self.ca.clone()].join(&b'\n'));
        }
        settings.identity = settings.identity.or_else(|| self.identity.clone());
        settings
    }
}

impl UpstreamClient {
    /// This client, and those for the further hosts.
    pub(super) fn with_next_hosts(&self) -> impl Iterator<Item = &Self> {
        std::iter::once(self).chain(&self.next_hosts)
    }

    fn is_mirror(&self) -> bool {
        self.host.as_ref().is_some_and(|host| host.api.is_some())
    }

    /// Sends a request to one host after the other, and returns the first success. Without one, the first refusal or
    /// failure counts, so that content is absent only if all hosts say so.
    ///
    /// A mirror that demands a login may get one from containerd's own settings. So it is passed by only with a login
    /// for the registry itself, and the pull is otherwise left to containerd.
    pub(crate) async fn exchange(&self, request: &Request<'_>) -> Result<Response, SourceError> {
        let is_for_tag = request.rest.starts_with("manifests/") && !request.rest.contains(':');
        let mut outcome = None::<Result<Response, SourceError>>;
        let has_login = self.has_borrowed_login(request.repository)
            || self.with_next_hosts().any(|client| client.account(request.repository).is_some());
        for client in Vec::from_iter(self.with_next_hosts()) {
            if is_for_tag && client.host.as_ref().is_some_and(|host| !host.resolves_tags) {
                continue;
            }
            let answer = match client.exchange_with_host(request).await {
                // A challenge is answer enough for `/v2/`.
                Ok(answer)
                    if answer.status().is_success() || request.rest.is_empty() && is_rejected(&answer) =>
                {
                    return Ok(answer);
                }
                Ok(answer) if is_rejected(&answer) && client.is_mirror() && !has_login => return Ok(answer),
                answer => answer,
            };
            match &outcome {
                Some(Ok(earlier)) if earlier.status() != StatusCode::NOT_FOUND => {}
                Some(Err(_)) => {}
                _ => outcome = Some(answer),
            }
        }
        outcome.unwrap_or_else(|| {
            Err(SourceError::Denied("no host in containerd's `hosts.toml` may resolve tags".to_owned()))
        })
    }
}
