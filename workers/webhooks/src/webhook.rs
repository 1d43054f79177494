//! One webhook: which changes it wants, and how far it has got.

use std::sync::Arc;
use std::time::Duration;

use dockless_access::{Pattern, SecretSource};
use dockless_http::ClientOptions;
use dockless_meta::event::EVENTS_PAGE_MAX;
use dockless_meta::{Event, Ledger, LedgerError, WebhookCursor};
use dockless_runtime::{Backoff, Runtime, timeout};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use reqwest::{Client, Url};

use crate::notification::{Change, Envelope, changes};

/// How long a program may take to answer.
const ANSWER_MAX: Duration = Duration::from_secs(30);

/// The delays after a request that failed.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));

/// How often a node that does not deliver looks whether it has to.
const LOOK_EVERY: Duration = Duration::from_secs(1);

const MEDIA_TYPE: &str = "application/vnd.docker.distribution.events.v1+json";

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

/// Delivers notifications of one address, in order.
pub struct Webhook {
    runtime: Runtime,
    ledger: Arc<dyn Ledger>,
    settings: Settings,
    http: Client,
    cursor: WebhookCursor,
    /// Whether this node delivers at present. In a cluster, one node does.
    is_active: Box<dyn Fn() -> bool + Send + Sync>,
}

/// Why a delivery was given up.
enum Ended {
    /// Another node delivers from now on.
    Inactive,
    /// The ledger has ended, or cannot be read at present.
    Ledger(LedgerError),
}

impl Webhook {
    /// Creates a webhook over the events of a ledger.
    ///
    /// # Errors
    /// [`SettingsError`] if the address or a certificate cannot be used.
    pub fn new(
        runtime: Runtime,
        ledger: Arc<dyn Ledger>,
        settings: Settings,
        is_active: Box<dyn Fn() -> bool + Send + Sync>,
    ) -> Result<Self, SettingsError> {
        let url = Url::parse(&settings.url).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        if url.is_none() {
            return Err(SettingsError::Url(settings.url));
        }
        if settings
            .authorization
            .as_ref()
            .is_some_and(|value| HeaderValue::from_str(&value.loaded()).is_err())
        {
            return Err(SettingsError::Authorization);
        }
        let http = dockless_http::client(ClientOptions { ca: settings.ca.as_deref(), ..Default::default() })?
            .build()?;
        Ok(Self { runtime, ledger, cursor: WebhookCursor::new(&settings.url), settings, http, is_active })
    }

    /// Delivers changes from now on, or from where it stopped, until the ledger ends.
    pub async fn run(self) {
        let mut backoff = RETRY;
        loop {
            match self.deliver().await {
                Ok(()) | Err(Ended::Ledger(LedgerError::Stopped)) => return,
                Err(Ended::Inactive) => {}
                Err(Ended::Ledger(error)) => {
                    let pause = backoff.next_delay(&*self.runtime.entropy);
                    tracing::warn!(url = self.settings.url, %error, again_in = ?pause, "cannot read the changes for a webhook");
                    self.runtime.clock.sleep(pause).await;
                }
            }
        }
    }

    fn check_running(&self) -> Result<(), Ended> {
        match self.ledger.view() {
            // A node that is joining a cluster has no view yet.
            Ok(_) | Err(LedgerError::Unavailable(_)) => Ok(()),
            Err(error) => Err(Ended::Ledger(error)),
        }
    }

    async fn deliver(&self) -> Result<(), Ended> {
        while !(self.is_active)() {
            self.runtime.clock.sleep(LOOK_EVERY).await;
            self.check_running()?;
        }
        let mut applied = self.ledger.applied();
        let now = *applied.borrow_and_update();
        let mut after = self.progress(now).await?;
        loop {
            let events = match self.ledger.events(after, EVENTS_PAGE_MAX).await {
                Ok(events) => events,
                Err(LedgerError::Trimmed { first }) => {
                    tracing::warn!(
                        url = self.settings.url,
                        "a webhook was unreachable for too long; older events are no longer kept and were not delivered"
                    );
                    after = first.saturating_sub(1);
                    continue;
                }
                Err(error) => return Err(Ended::Ledger(error)),
            };
            if events.is_empty() {
                // Waits for a change, and looks at times whether another node delivers now.
                match timeout(&*self.runtime.clock, LOOK_EVERY, applied.changed()).await {
                    Ok(Err(_)) => return Ok(()),
                    _ if !(self.is_active)() => return Err(Ended::Inactive),
                    _ => continue,
                }
            }
            for (index, events) in by_command(events) {
                if self.tell(index, events).await? {
                    self.note(index).await?;
                }
                after = index;
            }
        }
    }

    /// Tells the changes of one command; whether there were any.
    async fn tell(&self, index: u64, events: Vec<Event>) -> Result<bool, Ended> {
        let view = self.ledger.view().map_err(Ended::Ledger)?;
        let changes = changes(events, &view).map_err(Ended::Ledger)?;
        drop(view);
        let mut told = false;
        for (number, change) in changes.into_iter().enumerate().filter(|(_, change)| self.wants(change)) {
            let now = self.runtime.clock.unix_ms();
            let envelope =
                Envelope::new(&change, format!("{index}-{number}"), now, self.settings.address.as_deref());
            let body = serde_json::to_vec(&envelope).expect("text and numbers always serialise");
            self.send(&body).await?;
            told = true;
        }
        Ok(told)
    }

    fn wants(&self, change: &Change) -> bool {
        let Settings { repositories, tags, .. } = &self.settings;
        let repository = change.repository.as_str();
        let is_named = repositories.is_empty() || repositories.iter().any(|one| one.matches(repository));
        let has_tag =
            || change.tag.as_ref().is_some_and(|tag| tags.iter().any(|one| one.matches(tag.as_str())));
        is_named && (tags.is_empty() || has_tag())
    }

    /// Sends a notification until it is accepted.
    async fn send(&self, body: &[u8]) -> Result<(), Ended> {
        let mut backoff = RETRY;
        loop {
            let mut request = self.http.post(&self.settings.url).timeout(ANSWER_MAX).body(body.to_vec());
            request = request.header(CONTENT_TYPE, MEDIA_TYPE);
            if let Some(authorization) = &self.settings.authorization {
                request = request.header(AUTHORIZATION, authorization.current(&self.runtime).await);
            }
            let problem = match request.send().await {
                Ok(answer) if answer.status().is_success() => return Ok(()),
                Ok(answer) => answer.status().to_string(),
                Err(error) => error.without_url().to_string(),
            };
            let pause = backoff.next_delay(&*self.runtime.entropy);
            tracing::warn!(url = self.settings.url, problem, again_in = ?pause, "cannot deliver an event to a webhook; retrying");
            self.runtime.clock.sleep(pause).await;
            self.check_running()?;
            if !(self.is_active)() {
                return Err(Ended::Inactive);
            }
        }
    }

    /// The last command that was told. A new webhook begins after `now`.
    async fn progress(&self, now: u64) -> Result<u64, Ended> {
        match self.ledger.view().and_then(|view| self.cursor.position(&view)).map_err(Ended::Ledger)? {
            Some(index) => Ok(index),
            None => {
                self.note(now).await?;
                Ok(now)
            }
        }
    }

    /// Remembers how far the webhook has got.
    async fn note(&self, index: u64) -> Result<(), Ended> {
        let command = self.ledger.view().and_then(|view| self.cursor.move_to(&view, index));
        match self.ledger.submit(command.map_err(Ended::Ledger)?).await {
            Err(LedgerError::Stopped) => Err(Ended::Ledger(LedgerError::Stopped)),
            Err(error) => {
                tracing::debug!(%error, "cannot store the progress of a webhook; some events may be delivered twice");
                Ok(())
            }
            Ok(_) => Ok(()),
        }
    }
}

/// Groups events by their commands.
fn by_command(events: Vec<(u64, Event)>) -> Vec<(u64, Vec<Event>)> {
    let mut commands: Vec<(u64, Vec<Event>)> = Vec::new();
    for (index, event) in events {
        match commands.last_mut() {
            Some((last, events)) if *last == index => events.push(event),
            _ => commands.push((index, vec![event])),
        }
    }
    commands
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use dockless_meta::{Applied, Command, MemoryLedger, View};

    use super::*;

    /// A ledger whose first view fails, as while its node joins a cluster.
    struct Joining(Arc<MemoryLedger>, AtomicBool);

    #[async_trait::async_trait]
    impl Ledger for Joining {
        async fn submit_at(&self, command: Command, time_ms: Option<u64>) -> Result<Applied, LedgerError> {
            self.0.submit_at(command, time_ms).await
        }

        fn check(&self) -> Result<(), LedgerError> {
            self.0.check()
        }

        fn view(&self) -> Result<View, LedgerError> {
            if self.1.swap(true, Ordering::Relaxed) {
                self.0.view()
            } else {
                Err(LedgerError::Unavailable("joining".to_owned()))
            }
        }

        fn applied(&self) -> tokio::sync::watch::Receiver<u64> {
            self.0.applied()
        }

        async fn events(&self, after: u64, limit: usize) -> Result<Vec<(u64, Event)>, LedgerError> {
            self.0.events(after, limit).await
        }

        async fn stop(&self) -> Result<(), LedgerError> {
            self.0.stop().await
        }
    }

    #[tokio::test]
    async fn a_webhook_continues_after_an_error_of_the_ledger() {
        let (runtime, ledger, url) = (Runtime::real(), MemoryLedger::new(), "http://127.0.0.1:1/hook");
        let mut applied = ledger.applied();
        let joining = Arc::new(Joining(ledger.clone(), AtomicBool::new(false)));
        let settings = Settings { url: url.to_owned(), ..Settings::default() };
        let webhook = Webhook::new(runtime.clone(), joining, settings, Box::new(|| true)).unwrap();
        runtime.spawn("webhook", webhook.run());
        timeout(&*runtime.clock, Duration::from_secs(60), applied.changed()).await.unwrap().unwrap();
        assert!(WebhookCursor::new(url).position(&ledger.view().unwrap()).unwrap().is_some());
    }
}
