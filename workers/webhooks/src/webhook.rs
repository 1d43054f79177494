//! One webhook in the settings of this node: which changes it wants, and the requests to its receiver.

use std::sync::Arc;
use std::time::Duration;

use dockless_access::{Pattern, SecretSource};
use dockless_http::ClientOptions;
use dockless_oci::Digest;
use dockless_registry::jobs::Offer;
use dockless_runtime::{BoxFuture, Runtime};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue, LOCATION};
use reqwest::{Client, StatusCode, Url};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::notification::{Change, Envelope};
use crate::webhooks::Webhooks;

/// How long a program may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(30);

/// The redirects that one event follows.
const REDIRECTS_MAX: usize = 5;

const MEDIA_TYPE: &str = "application/vnd.docker.distribution.events.v1+json";

/// How the names of the jobs begin. A hash of the URL follows, because the URL may contain a secret.
pub(crate) const JOB_PREFIX: &str = "webhook/";

pub(crate) fn job_of(url: &str) -> String {
    format!("{JOB_PREFIX}{}", Digest::sha256(url.as_bytes()).hex())
}

/// What a webhook is told.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// Where notifications are sent.
    pub url: String,
    /// The value of the header `Authorization`.
    pub authorization: Option<SecretSource>,
    /// Patterns of repositories; without any, all.
    pub repositories: Vec<Pattern>,
    /// Patterns of tags; without any, all changes, also those without a tag.
    pub tags: Vec<Pattern>,
    /// Certificates that are trusted beside those of the system, PEM.
    pub ca: Option<Vec<u8>>,
    /// The address of this registry, as its clients know it.
    pub address: Option<String>,
}

impl Settings {
    /// Validates the settings, and creates the client for them.
    ///
    /// # Errors
    /// [`SettingsError`] if the address or a certificate cannot be used.
    pub fn client(&self) -> Result<Client, SettingsError> {
        if !Url::parse(&self.url).is_ok_and(|url| matches!(url.scheme(), "http" | "https")) {
            return Err(SettingsError::Url(without_secret(&self.url)));
        }
        if self.authorization.as_ref().is_some_and(|value| HeaderValue::from_str(&value.loaded()).is_err()) {
            return Err(SettingsError::Authorization);
        }
        Ok(dockless_http::client(ClientOptions { ca: self.ca.as_deref(), ..Default::default() })?.build()?)
    }

    /// Sends a notification without events. Returns why the receiver has not accepted it.
    pub async fn test(&self, runtime: &Runtime) -> Option<String> {
        match self.client() {
            Ok(http) => self
                .post(&http, runtime, br#"{"events":[]}"#.to_vec())
                .await
                .err()
                .map(|error| error.explained()),
            Err(error) => Some(error.to_string()),
        }
    }

    async fn post(&self, http: &Client, runtime: &Runtime, body: Vec<u8>) -> Result<(), SendError> {
        let (mut url, mut redirects, mut is_own_host) = (self.url.clone(), 0, true);
        loop {
            let mut request =
                http.post(url).timeout(ANSWER_MAX).body(body.clone()).header(CONTENT_TYPE, MEDIA_TYPE);
            if is_own_host && let Some(authorization) = self.authorization.as_ref() {
                request = request.header(AUTHORIZATION, authorization.current(runtime).await);
            }
            let answer = request.send().await.map_err(|error| SendError::Request {
                cause: dockless_http::failure_cause(&error),
                error: error.without_url(),
            })?;
            let (status, from) = (answer.status(), answer.url());
            if !status.is_redirection() {
                return if status.is_success() { Ok(()) } else { Err(SendError::Status(status)) };
            }
            let location =
                answer.headers().get(LOCATION).and_then(|value| from.join(value.to_str().ok()?).ok());
            let Some(to) = location.filter(|to| redirects < REDIRECTS_MAX && has_moved(status, from, to))
            else {
                return Err(SendError::Redirect(status));
            };
            is_own_host &= to.origin() == from.origin()
                || (to.host() == from.host() && to.scheme() == "https" && from.scheme() == "http");
            (url, redirects) = (to.into(), redirects + 1);
        }
    }
}

/// Whether a redirect names the new address of a receiver. Others lead to a page with its result, or to a login.
fn has_moved(status: StatusCode, from: &Url, to: &Url) -> bool {
    let has_same_path = from.path().trim_end_matches('/') == to.path().trim_end_matches('/');
    (to.scheme() == "https" || to.scheme() == from.scheme())
        && (matches!(status.as_u16(), 301 | 307 | 308)
            || (status == StatusCode::FOUND && has_same_path && from != to))
}

/// The address of a webhook for logs and messages: without its login, path and query, which are a secret for some
/// receivers.
#[must_use]
pub fn without_secret(url: &str) -> String {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + 3));
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let host = authority.rsplit('@').next().unwrap_or_default();
    format!("{scheme}{host}{}", if path.len() > 1 { "/..." } else { path })
}

/// Why the settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// The address is not an HTTP URL.
    #[error("{0:?} is not an address; write one such as https://ci.example.org/hook")]
    Url(String),
    /// The value of `authorization` is not a header value.
    #[error("`authorization` has characters that a header cannot have")]
    Authorization,
    /// A certificate or a proxy variable is invalid.
    #[error(transparent)]
    Setup(#[from] dockless_http::SetupError),
    /// The HTTP client cannot be built.
    #[error(transparent)]
    Client(#[from] reqwest::Error),
}

/// Why the receiver has not accepted an event.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    #[error("{0}")]
    Status(StatusCode),
    #[error("the receiver answers {0}, a redirect that events do not follow")]
    Redirect(StatusCode),
    #[error("{error}")]
    Request { error: reqwest::Error, cause: String },
}

impl SendError {
    /// With its first cause, such as a refused connection.
    pub(crate) fn explained(&self) -> String {
        match self {
            Self::Status(status) => format!("the receiver answers {status}"),
            Self::Redirect(_) => self.to_string(),
            Self::Request { cause, .. } => cause.clone(),
        }
    }
}

/// The changes that a webhook wants. Other members get it with the offer.
#[derive(Serialize, Deserialize)]
pub(crate) struct Filter {
    repositories: Vec<Pattern>,
    /// As text, because a deserialised pattern is one of repositories.
    tags: Vec<String>,
    /// When its member started the webhook, in milliseconds since 1970.
    pub(crate) since_ms: u64,
}

impl Filter {
    pub(crate) fn wants(&self, change: &Change) -> bool {
        let Self { repositories, tags, .. } = self;
        let repository = change.repository.as_str();
        let is_named = repositories.is_empty() || repositories.iter().any(|one| one.matches(repository));
        let mut patterns = tags.iter().filter_map(|one| Pattern::parse_tags(one).ok());
        let has_tag = change.tag.as_ref().is_some_and(|tag| patterns.any(|one| one.matches(tag.as_str())));
        is_named && (tags.is_empty() || has_tag)
    }
}

/// The program behind a webhook.
pub(crate) struct Receiver {
    pub(crate) job: String,
    pub(crate) settings: Settings,
    pub(crate) filter: Filter,
    /// The last command before the webhook was started.
    pub(crate) begun_after: u64,
    http: Client,
}

impl Receiver {
    /// Sends one notification.
    pub(crate) async fn send(&self, runtime: &Runtime, change: &Change) -> Result<(), SendError> {
        let envelope = Envelope::new(change, runtime.clock.unix_ms(), self.settings.address.as_deref());
        let body = serde_json::to_vec(&envelope).expect("text and numbers always serialise");
        self.settings.post(&self.http, runtime, body).await
    }
}

/// A webhook of this node.
pub struct Webhook {
    webhooks: Arc<Webhooks>,
    receiver: Arc<Receiver>,
}

impl Webhook {
    /// Creates a webhook, which begins with the next change unless it has run before.
    ///
    /// # Errors
    /// [`SettingsError`] if the address or a certificate cannot be used.
    pub fn new(webhooks: &Arc<Webhooks>, settings: Settings) -> Result<Self, SettingsError> {
        let http = settings.client()?;
        let filter = Filter {
            repositories: settings.repositories.clone(),
            tags: settings.tags.iter().map(ToString::to_string).collect(),
            since_ms: webhooks.runtime.clock.unix_ms(),
        };
        let job = job_of(&settings.url);
        let begun_after = *webhooks.ledger.applied().borrow();
        let receiver = Arc::new(Receiver { job, settings, filter, begun_after, http });
        Ok(Self { webhooks: webhooks.clone(), receiver })
    }

    /// Delivers changes until the future is dropped.
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let _offer: Offer =
                self.webhooks.jobs.offer(self.receiver.job.clone(), json!(self.receiver.filter));
            self.webhooks.add(&self.receiver);
            std::future::pending().await
        })
    }
}

impl Drop for Webhook {
    fn drop(&mut self) {
        self.webhooks.remove(&self.receiver);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_host_of_an_address_is_shown() {
        for (url, shown) in [
            ("https://chat.example/hooks/secret", "https://chat.example/..."),
            ("http://you:secret@ci.example:8080?token=secret", "http://ci.example:8080/..."),
            ("chat.example/hooks/secret", "chat.example/..."),
            ("https://ci.example/", "https://ci.example/"),
        ] {
            assert_eq!(super::without_secret(url), shown);
        }
    }
}
