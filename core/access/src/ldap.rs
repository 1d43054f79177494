//! The client of an LDAP directory such as Active Directory (RFC 4511): finds people and their groups, and checks
//! passwords. `guard/ldap.rs` turns the results into logins.

mod cache;
mod connection;
mod error;
mod filter;
mod groups;
mod person;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dockless_http::TlsConfig;
use dockless_runtime::{Lru, ProblemKind, Reporter, Runtime, timeout};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

pub(crate) use self::cache::Check;
use self::cache::LdapCache;
use self::connection::Server;
use self::error::ServerError;
pub use self::error::SettingsError;
pub(crate) use self::person::{Continuity, Person, is_name, mark_after_absence};
use crate::error::Refusal;
use crate::rows::groups::GroupRules;
use crate::secret_file::SecretSource;

/// Maximum number of concurrent connections. Each serves one request, which takes a few milliseconds.
const CONNECTIONS_MAX: usize = 16;

/// Maximum number of concurrent connections per person, so that one slow entry cannot occupy all connections.
const CONNECTIONS_PER_PERSON: usize = 2;
/// Maximum number of people whose connections are counted.
const PEOPLE_MAX: usize = 4_096;

/// How long a request may wait for a connection permit. After this time it also tries no further server. docker gives
/// up after 15 s.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// After all servers have failed, requests fail immediately for this long, so that they do not queue up behind
/// timeouts.
const OUTAGE_HOLDS: Duration = Duration::from_secs(2);

/// The longest user name and password that are sent, in bytes. Active Directory allows 256 characters for each.
const TEXT_BYTES_MAX: usize = 1024;

/// The message that clients get during an outage.
const OUTAGE: &str = "no server of `ldap.servers` can be used now; `dockless status` has the cause";

const UNUSABLE: ProblemKind = ProblemKind::warning(
    "access",
    "no server of `ldap.servers` can be used now",
    "users of the directory get 503, except for public repositories",
    "repair the directory or the way to it, or correct the section `ldap`",
);

/// How often the directory is asked during an outage, so that its end is noticed without a login.
const RECHECK_EVERY: Duration = Duration::from_secs(5);

/// Where the directory is, and how to read it.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The `ldaps://` or `ldap://` addresses of the servers. All servers must have the same entries.
    pub servers: Vec<String>,
    /// Certificates in PEM format that are trusted besides those of the system.
    pub ca: Option<Vec<u8>>,
    /// The DN and password with which the node searches; `None` for anonymous searches.
    pub login: Option<(String, SecretSource)>,
    /// The base DN of searches for people.
    pub user_base: String,
    /// The attribute with the name that people log in with.
    pub name_attribute: String,
    /// An additional filter that the entries of people must match.
    pub user_filter: Option<String>,
    /// The base DN of searches for groups.
    pub group_base: String,
    /// The filter that finds a person's groups. `{dn}` and `{user}` stand for the person's DN and name.
    pub group_filter: String,
    /// What the groups mean on this node.
    pub groups: GroupRules,
    /// How long a response of the directory is cached.
    pub check_every: Duration,
}

/// What the directory is asked.
#[derive(Clone, Copy)]
pub(crate) enum Query<'a> {
    /// Who has this name and this password?
    Login { name: &'a str, password: &'a str },
    /// Who has this name?
    Name(&'a str),
    /// Who has this [`Person::subject`], which is the id or the DN of an entry?
    Subject(&'a str),
}

/// An owned [`Query`] without a password, kept so that it can be repeated.
#[derive(Clone)]
enum OwnedQuery {
    Name(String),
    Subject(String),
}

/// The result of a query.
pub(crate) enum Found {
    Person(Box<Person>),
    /// There is no such person, or the entry is disabled.
    Nobody,
    WrongPassword,
}

/// A directory with its servers.
pub struct Ldap {
    runtime: Runtime,
    pub(crate) settings: Settings,
    servers: Vec<Server>,
    tls: Arc<TlsConfig>,
    permits: Semaphore,
    permits_by_person: Lru<String, Arc<Semaphore>>,
    /// The index of the server that is asked first. When a server fails, the index moves to the next server.
    preferred: AtomicUsize,
    /// When all servers last failed, by the monotonic clock; `None` if one has answered since.
    failed_at: Mutex<Option<Duration>>,
    reporter: Reporter,
    /// The latest query that failed, without its password, and the time of the failure.
    unanswered: Mutex<Option<(OwnedQuery, Duration)>>,
    /// Recent responses. The cache is dropped when the settings change.
    pub(crate) cache: LdapCache,
}

impl Settings {
    /// Validates the addresses and filters.
    ///
    /// # Errors
    /// The first invalid setting.
    pub fn check(&self) -> Result<(), SettingsError> {
        self.parse_servers()?;
        filter::check(self)
    }

    fn parse_servers(&self) -> Result<Vec<Server>, SettingsError> {
        self.servers.iter().map(|address| Server::parse(address, self.ca.is_some())).collect()
    }
}

impl Ldap {
    /// Creates the client without contacting a server. Blocks.
    ///
    /// # Errors
    /// If a setting is invalid.
    pub fn new(runtime: Runtime, settings: Settings) -> Result<Self, SettingsError> {
        settings.check()?;
        Ok(Self {
            servers: settings.parse_servers()?,
            tls: Arc::new(dockless_http::also_trusting(settings.ca.as_deref(), None)?),
            permits: Semaphore::new(CONNECTIONS_MAX),
            permits_by_person: Lru::new(PEOPLE_MAX),
            reporter: runtime.reporter(),
            unanswered: Mutex::default(),
            preferred: AtomicUsize::new(0),
            failed_at: Mutex::default(),
            cache: LdapCache::new(&*runtime.entropy),
            runtime,
            settings,
        })
    }

    /// Asks one server after the other, until one answers.
    pub(crate) async fn ask(&self, query: Query<'_>) -> Result<Found, Refusal> {
        let can_be_sent = match query {
            Query::Login { name, password } => can_be_sent(name) && can_be_sent(password),
            Query::Name(text) | Query::Subject(text) => can_be_sent(text),
        };
        if !can_be_sent {
            return Ok(Found::Nobody);
        }
        let clock = &*self.runtime.clock;
        let deadline = clock.monotonic() + WAIT_MAX;
        let (Query::Login { name: who, .. } | Query::Name(who) | Query::Subject(who)) = query;
        let new_permits = || Arc::new(Semaphore::new(CONNECTIONS_PER_PERSON));
        let person_permits = self.permits_by_person.get_or_insert_with(&who.to_lowercase(), 0, new_permits);
        let permits = async { (person_permits.acquire().await, self.permits.acquire().await) };
        let Ok(_permits) = timeout(clock, WAIT_MAX, permits).await else {
            return Err(Refusal::Unavailable("too many requests are waiting for the LDAP directory"));
        };
        if self.failed_at.lock().is_some_and(|at| clock.monotonic() < at + OUTAGE_HOLDS) {
            return Err(Refusal::Unavailable(OUTAGE));
        }

        let first = self.preferred.load(Ordering::Relaxed);
        let count = self.servers.len();
        let mut causes = Vec::new();
        let mut is_outage = true;
        for position in (first..first + count).map(|position| position % count) {
            let server = &self.servers[position];
            // Catch panics: `ldap3` panics on responses that break the protocol.
            let answer = AssertUnwindSafe(Box::pin(server.ask(self, query))).catch_unwind().await;
            match answer.unwrap_or(Err(ServerError::Unreadable)) {
                Ok(found) => {
                    (*self.failed_at.lock(), *self.unanswered.lock()) = (None, None);
                    self.reporter.set(None);
                    return Ok(found);
                }
                Err(error) => {
                    tracing::warn!(server = server.url, %error, "an LDAP server cannot be used; if no other can, its users get 503");
                    is_outage &= !error.is_about_one_person();
                    causes.push(format!("{}: {error}", server.url));
                    self.preferred.store((position + 1) % count, Ordering::Relaxed);
                }
            }
            if clock.monotonic() > deadline {
                break;
            }
        }
        if is_outage {
            *self.failed_at.lock() = Some(clock.monotonic());
        }
        let failed_query = match query {
            Query::Subject(_) => OwnedQuery::Subject(who.to_owned()),
            Query::Login { .. } | Query::Name(_) => OwnedQuery::Name(who.to_owned()),
        };
        *self.unanswered.lock() = Some((failed_query, clock.monotonic()));
        self.reporter.replace([UNUSABLE.with(causes.join("; "))]);
        Err(Refusal::Unavailable(OUTAGE))
    }

    /// Tests each server by logging in and searching below `user_base`. Returns each server's address, with the error
    /// if its test failed.
    pub async fn test(&self) -> Vec<(String, Option<String>)> {
        let test = |server| async move {
            let asking = Box::pin(Server::ask(server, self, Query::Name("dockless-connection-test")));
            let answer =
                AssertUnwindSafe(asking).catch_unwind().await.unwrap_or(Err(ServerError::Unreadable));
            (server.url.clone(), answer.err().map(|error| error.to_string()))
        };
        futures_util::future::join_all(Vec::from_iter(self.servers.iter().map(test))).await
    }

    /// Repeats the last failed query in the background, if a recheck is due.
    pub(crate) fn recheck(self: &Arc<Self>) {
        let now = self.runtime.clock.monotonic();
        let Some((failed_query, _)) = self.unanswered.lock().take_if(|(_, at)| *at + RECHECK_EVERY <= now)
        else {
            return;
        };
        let ldap = self.clone();
        self.runtime.spawn("ask the LDAP directory again", async move {
            let query = match &failed_query {
                OwnedQuery::Name(name) => Query::Name(name),
                OwnedQuery::Subject(subject) => Query::Subject(subject),
            };
            if ldap.ask(query).await.is_err() {
                ldap.unanswered.lock().get_or_insert((failed_query, now));
            }
        });
    }
}

/// Whether a name or password is safe to send.
///
/// An empty password is unsafe, because it makes the bind anonymous, and an anonymous bind succeeds (RFC 4513, section
/// 5.1.2). A NUL byte is unsafe, because some servers cut the string there.
fn can_be_sent(text: &str) -> bool {
    (1..=TEXT_BYTES_MAX).contains(&text.len()) && !text.contains('\0')
}
