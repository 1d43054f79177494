//! Asks a mirrored registry whether it would serve a client of this node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dockless_fetch::SourceError;
use dockless_oci::RepositoryName;
use dockless_runtime::{Runtime, timeout};
use http::Method;
use parking_lot::Mutex;
use reqwest::Response;

use crate::client::{Request, UpstreamClient, is_web_page};
use crate::contact::Outcome;
use crate::error::UpstreamSetupError;
use crate::login::Account;
use crate::settings::{Settings, UpstreamMetrics};
use crate::upstream::{UpstreamRegistry, manifest_request};

/// How long the node fetches a repository with the token of a client: about as long as a pull goes on asking for layers.
const BORROWED_FOR: Duration = Duration::from_secs(5 * 60);

/// A registry that has left a request without an answer for this long is silent.
const SILENT_AFTER: Duration = Duration::from_secs(2);

/// How long a pull waits for a silent registry. The client may reach it, for instance by another DNS server.
const RECOVERED_WITHIN: Duration = Duration::from_millis(300);

/// For whom a registry is asked.
pub enum Asker {
    /// A client without a login.
    Anonymous,
    /// A client with this login.
    Client(Account),
    /// The node, with its own login if it has one.
    Node,
}

/// Asks a registry who may read its content, and tells its status how that went.
pub struct CallerCheck {
    registry: Arc<UpstreamRegistry>,
    anonymous: UpstreamClient,
    is_silent: AtomicBool,
    /// When a request last failed or was begun in an outage; `None` after an answer.
    failed_at: Mutex<Option<Duration>>,
    /// The repository and path of the last request, which is repeated during an outage.
    last: Mutex<Option<(String, String)>>,
}

/// Notices a silent registry, also if the request is given up.
struct Waiting<'a> {
    check: &'a CallerCheck,
    since: Duration,
    is_answered: bool,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let CallerCheck { registry, anonymous, is_silent, .. } = self.check;
        if self.is_answered {
            is_silent.store(false, Ordering::Relaxed);
        } else if anonymous.runtime.clock.monotonic() >= self.since + SILENT_AFTER {
            is_silent.store(true, Ordering::Relaxed);
            self.check.note_failure();
            if !matches!(registry.client.contact.get(), Outcome::Outage(_)) {
                registry.client.unavailable("does not answer");
            }
        }
    }
}

impl CallerCheck {
    /// `settings` are those of `registry`.
    ///
    /// # Errors
    /// If the settings are invalid on this machine.
    pub fn new(
        runtime: Runtime,
        settings: Settings,
        registry: Arc<UpstreamRegistry>,
        metrics: &UpstreamMetrics,
    ) -> Result<Self, UpstreamSetupError> {
        let settings = Settings { accounts: Vec::new(), account_files: None, identity: None, ..settings };
        let anonymous =
            UpstreamClient::new(runtime, settings, metrics.of_others())?.anticipating_challenges();
        Ok(Self {
            registry,
            anonymous,
            is_silent: AtomicBool::new(false),
            failed_at: Mutex::default(),
            last: Mutex::default(),
        })
    }

    /// Whether the registry has `path`, such as `manifests/latest`, for `asker`. If it has it for a client and not for
    /// the node, the node fetches the repository with the client's token for a few minutes.
    ///
    /// # Errors
    /// [`SourceError::Denied`] if the registry refuses the asker; another one if it gave no answer.
    pub async fn serves(
        &self,
        repository: &RepositoryName,
        path: &str,
        asker: Asker,
    ) -> Result<bool, SourceError> {
        let Some(name) = self.registry.remote_name(repository) else { return Ok(false) };
        let own = &self.registry.client;
        let caller = match asker {
            Asker::Anonymous => {
                let is_served = self.ask(&self.anonymous, &name, path).await?;
                own.share_anonymous_token(&self.anonymous, &name);
                return Ok(is_served);
            }
            Asker::Node => return self.ask(own, &name, path).await,
            Asker::Client(account) => self.anonymous.for_caller(account),
        };
        if !self.ask(&caller, &name, path).await? {
            return Ok(false);
        }
        let has_own_login = own.account(&name).is_some() && !own.has_borrowed_login(&name);
        if !has_own_login || self.ask(own, &name, path).await != Ok(true) {
            own.borrow_login(&caller, &name, BORROWED_FOR);
        }
        Ok(true)
    }

    /// How long ago the registry was last tried in vain; `None` if it has answered since.
    pub fn failed_ago(&self) -> Option<Duration> {
        Some(self.anonymous.runtime.clock.monotonic().saturating_sub((*self.failed_at.lock())?))
    }

    fn note_failure(&self) {
        *self.failed_at.lock() = Some(self.anonymous.runtime.clock.monotonic());
    }

    /// Finds out whether the registry answers, unless it did so last time.
    pub async fn look(&self) {
        let has_answered = !matches!(self.registry.client.contact.get(), Outcome::None | Outcome::Outage(_));
        if has_answered && self.failed_ago().is_none() {
            return;
        }
        // A registry may answer `/v2/` while it fails every pull.
        let (client, last) = (&self.anonymous, self.last.lock().clone());
        let asking = async {
            match &last {
                Some((name, path)) => Ok(send(client, name, path).await?.is_some()),
                None => match client.exchange(&Request::ping()).await?.status() {
                    status if status.is_server_error() => {
                        Err(client.unavailable(&format!("answers {status}")))
                    }
                    _ => Ok(true),
                },
            }
        };
        // The status has the result.
        let _ = self.watch(asking).await;
    }

    /// Makes a failure of the registry a problem again, after [`CallerCheck::forget`].
    pub fn note_needed(&self) {
        self.registry.is_unneeded.store(false, Ordering::Relaxed);
    }

    /// Ends the problem of a registry that nobody needs, and reports no other until it is needed.
    pub fn forget(&self) {
        self.registry.is_unneeded.store(true, Ordering::Relaxed);
        self.registry.client.contact.set(Outcome::None);
        *self.failed_at.lock() = None;
        self.is_silent.store(false, Ordering::Relaxed);
    }

    async fn ask(&self, client: &UpstreamClient, name: &str, path: &str) -> Result<bool, SourceError> {
        *self.last.lock() = Some((name.to_owned(), path.to_owned()));
        if self.failed_ago().is_some() {
            // The caller may not wait for the result.
            self.note_failure();
        }
        let clock = &*client.runtime.clock;
        let mut asking = Box::pin(self.watch(async {
            let answer = send(client, name, path).await?;
            Ok(answer.inspect(|answer| self.registry.note_checked(name, path, answer)).is_some())
        }));
        let (own, is_silent) = (&self.registry.client, self.is_silent.load(Ordering::Relaxed));
        if let Ok(answer) =
            timeout(clock, if is_silent { RECOVERED_WITHIN } else { SILENT_AFTER }, &mut asking).await
        {
            return answer;
        }
        // Since the start of the node, not even a greeting may have been answered.
        if !is_silent && own.contact.get() != Outcome::None {
            return asking.await;
        }
        drop(asking);
        Err(SourceError::Unavailable(own.last_problem().unwrap_or_default()))
    }

    async fn watch(
        &self,
        asking: impl Future<Output = Result<bool, SourceError>>,
    ) -> Result<bool, SourceError> {
        let since = self.anonymous.runtime.clock.monotonic();
        let (mut waiting, contact) =
            (Waiting { check: self, since, is_answered: false }, &self.registry.client.contact);
        let result = asking.await;
        match &result {
            Ok(_) | Err(SourceError::Denied(_) | SourceError::Superseded(_)) => {
                *self.failed_at.lock() = None;
                contact.reached();
            }
            Err(error) => {
                self.note_failure();
                if contact.problem() != Some(error.to_string()) {
                    contact.set(Outcome::Outage(error.to_string()));
                }
            }
        }
        waiting.is_answered = !matches!(result, Err(SourceError::Unavailable(_)));
        result
    }
}

async fn send(client: &UpstreamClient, name: &str, path: &str) -> Result<Option<Response>, SourceError> {
    // Registries count a GET of a manifest as a pull, and many refuse a HEAD of a list.
    let is_content = path.starts_with("manifests/") || path.starts_with("blobs/");
    match client
        .send(manifest_request(if is_content { Method::HEAD } else { Method::GET }, name, path))
        .await?
    {
        Some(answer) if is_web_page(&answer) => {
            Err(client.refused("answers with a web page instead of a registry"))
        }
        answer => Ok(answer),
    }
}
