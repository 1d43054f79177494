//! One public name: the certificate that is served for it, and which member orders the next one, and when.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dockless_registry::access::RowError;
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{Backoff, Runtime, Worker, timeout};
use instant_acme::ChallengeType;
use parking_lot::Mutex;
use rustls::sign::CertifiedKey;

use super::Acme;
use super::account::SharedAccount;
use super::binding::ExternalAccount;
use super::dns::DnsRecord;
use super::issued::Issued;
use super::order::{Client, LIMITED_MAX, ORDER_MAX, OrderError, PendingOrder, challenge_certificate};
use super::row::{FailedOrders, Lease, RateLimit, Row, State};
use crate::validity::day;
use crate::{DomainCertificate, TlsError, warn_once};

/// How often the row is read. The jitter lets members take turns, in case one cannot reach the authority.
const CHECKS: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(1));

/// The time that a member has for an order, and for storing its result.
const LEASE: Duration = ORDER_MAX.saturating_add(Duration::from_secs(30));

/// How much longer both are with the DNS challenge. Other members honour a lease of up to twice [`LEASE`].
const DNS_EXTRA: Duration = Duration::from_secs(150);

/// The longest wait after a failed order.
const RETRY_MAX: Duration = Duration::from_secs(4 * 3600);

/// The waits after failed orders. Authorities limit failed challenges to a few in an hour.
const RETRIES: Backoff = Backoff::new(Duration::from_secs(60), RETRY_MAX);

/// After so many failed orders, a restart ends the wait only `RESTART_WAIT` after the last. A node in a restart loop thus
/// stays within the limit of Let's Encrypt, five failures in an hour.
const FREE_FAILURES: u32 = 5;
const RESTART_WAIT: Duration = Duration::from_secs(12 * 60);

/// A short-lived certificate gets at least this many attempts in the last third of its lifetime.
const ATTEMPTS_MIN: u32 = 10;

/// The time for a member that lags to get the challenge.
const CHALLENGE_DELAY: Duration = Duration::from_secs(1);

pub(crate) struct Domain {
    pub(crate) name: String,
    directory: String,
    /// Identifies this node, also after a restart.
    member: String,
    runtime: Runtime,
    http: reqwest::Client,
    account: SharedAccount,
    external_account: Option<ExternalAccount>,
    dns_program: Option<PathBuf>,
    contact: Option<String>,
    row: Row,
    known: Mutex<Known>,
    /// Set at the start and by a reload: the operator may have fixed what made orders fail.
    is_urgent: AtomicBool,
}

#[derive(Default)]
struct Known {
    /// The row as it was last read.
    state: State,
    served: Option<Arc<Issued>>,
    /// Why the row could not be read or written.
    ledger_error: Option<String>,
}

/// The lease that this node holds.
pub(super) struct Claim {
    id: String,
    pub(super) account_key: String,
}

impl std::fmt::Debug for Domain {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Domain").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Domain {
    /// The domains of `acme`, with the certificates that the ledger has.
    pub(crate) fn open_all(runtime: &Runtime, acme: &Acme, member: &str) -> Result<Vec<Self>, TlsError> {
        let options = dockless_http::ClientOptions { ca: acme.ca.as_deref(), ..Default::default() };
        let client = dockless_http::client(options).map_err(TlsError::AcmeClient)?;
        let http = client.build().map_err(crate::authority::crypto)?;
        let mut names: Vec<_> = acme.domains.iter().map(|name| name.to_ascii_lowercase()).collect();
        names.sort();
        names.dedup();
        let open = |name: String| {
            let domain = Self {
                row: Row::new(acme.rows.clone(), &name),
                name,
                directory: acme.directory.clone(),
                member: member.to_owned(),
                runtime: runtime.clone(),
                http: http.clone(),
                account: SharedAccount::new(acme.rows.clone()),
                external_account: acme.external_account.clone(),
                dns_program: acme.dns_program.clone(),
                contact: acme.contact.clone(),
                known: Mutex::default(),
                is_urgent: AtomicBool::new(false),
            };
            // `keep_renewed` reads again, and reports the error.
            let _ = domain.read();
            let is_in_loop = domain.known.lock().state.failure.as_ref().is_some_and(|failure| {
                failure.count >= FREE_FAILURES && domain.now_ms() < later(failure.at_ms, RESTART_WAIT)
            });
            domain.is_urgent.store(!is_in_loop, Ordering::Relaxed);
            domain
        };
        Ok(names.into_iter().map(open).collect())
    }

    /// The certificate for clients, once there is one.
    pub(crate) fn certificate(&self) -> Option<Arc<CertifiedKey>> {
        self.known.lock().served.as_ref().map(|served| served.key.clone())
    }

    /// The certificate for the authority, while any member has an order.
    pub(crate) fn challenge(&self) -> Option<Arc<CertifiedKey>> {
        challenge_certificate(&self.name, &self.row.read().ok()?.lease?.challenge?)
    }

    pub(crate) fn status(&self) -> DomainCertificate {
        let expires_ms = self.known.lock().served.as_ref().map(|served| served.ends_ms);
        DomainCertificate { name: self.name.clone(), expires_ms }
    }

    /// Lets the next check ignore the wait after failed orders.
    pub(crate) fn retry_now(&self) {
        self.is_urgent.store(true, Ordering::Relaxed);
    }

    /// Why clients refuse the name, or will unless somebody acts.
    pub(crate) fn problem(&self) -> Option<String> {
        let (name, served) = (&self.name, self.known.lock().served.clone());
        let cause = self.cause();
        let or_pending = cause.as_deref().unwrap_or("it is being ordered");
        let Some(served) = served else {
            return Some(format!("{name} has no certificate yet, so clients refuse it: {or_pending}"));
        };
        let ends = day(i64::try_from(served.ends_ms / 1000).unwrap_or(i64::MAX));
        if self.now_ms() >= served.ends_ms {
            return Some(format!(
                "the certificate of {name} expired on {ends}, so clients refuse it: {or_pending}"
            ));
        }
        Some(format!(
            "cannot renew the certificate of {name}, which stays in use and expires on {ends}: {}",
            cause?
        ))
    }

    /// Why a certificate that is needed is missing.
    fn cause(&self) -> Option<String> {
        let known = self.known.lock();
        let of_order = || known.state.failure.as_ref().map(|failure| failure.cause.clone());
        known.ledger_error.clone().or_else(of_order).filter(|_| self.is_due(known.served.as_deref()))
    }

    /// Follows the row, and orders certificates when they are due. Never ends. [`Domain::problem`] reports failures.
    pub(crate) async fn keep_renewed(&self) {
        let (mut checks, mut logged) = (CHECKS, None);
        let mut worker = Worker::every(&self.runtime, "renewing a certificate by ACME", CHECKS.delay(0));
        while worker.next_round().await {
            let error = self.check().await.err().map(|error| OrderError::Ledger(error).to_string());
            self.known.lock().ledger_error = error;
            warn_once(self.cause().and_then(|_| self.problem()), &mut logged);
            worker.set_period(checks.next_delay(&*self.runtime.entropy));
        }
    }

    async fn check(&self) -> Result<(), RowError> {
        let Some(claim) = self.claim().await? else { return Ok(()) };
        tracing::info!(domain = self.name, "ordering a certificate");
        let client = Client::new(self.http.clone());
        let mut record = None;
        let order = Box::pin(self.order(&client, &claim, &mut record));
        let ordered = timeout(&*self.runtime.clock, ORDER_MAX + self.extra_time(), order).await;
        let ordered = ordered.unwrap_or(Err(OrderError::Timeout));
        let concluded =
            self.conclude(&claim, ordered.map_err(|error| client.with_wait(error, self.now_ms()))).await;
        if let Some(record) = record {
            record.clean_up(&self.runtime).await;
        }
        concluded
    }

    fn extra_time(&self) -> Duration {
        if self.dns_program.is_some() { DNS_EXTRA } else { Duration::ZERO }
    }

    /// Takes the lease if a certificate is due, no other member orders it, and the wait after a failure is over.
    pub(super) async fn claim(&self) -> Result<Option<Claim>, RowError> {
        self.read()?;
        self.share().await?;
        if !self.is_due(self.known.lock().served.as_deref()) {
            self.is_urgent.store(false, Ordering::Relaxed);
            return Ok(None);
        }
        let (now_ms, is_urgent) = (self.now_ms(), self.is_urgent.load(Ordering::Relaxed));
        // A time beyond twice the longest wait was written by a member with a wrong clock.
        let lasts =
            |until_ms: u64, longest: Duration| (now_ms + 1..=later(now_ms, 2 * longest)).contains(&until_ms);
        let State { certificates: seen, account_key, .. } = self.known.lock().state.clone();
        // A name keeps the account of its certificate, because a CAA record may allow only that one.
        let own_key = account_key.filter(|_| !seen.is_empty());
        let shared_key = self.account.key(own_key.as_deref()).await?;
        let account_key = own_key.or(shared_key);
        let claim = self.row.update(|state| {
            let is_own = |lease: &Lease| is_urgent && lease.member == self.member;
            let is_leased =
                state.lease.as_ref().is_some_and(|lease| lasts(lease.until_ms, LEASE) && !is_own(lease));
            let waits = state.failure.as_ref().is_some_and(|failure| lasts(failure.retry_ms, RETRY_MAX));
            let limit = state.failure.as_ref().and_then(|failure| failure.limit.as_ref());
            let is_limited = limit
                .is_some_and(|limit| limit.directory == self.directory && lasts(limit.until_ms, LIMITED_MAX));
            if is_leased || is_limited || (waits && !is_urgent) || state.certificates != seen {
                return None;
            }
            state.account_key.clone_from(&account_key);
            let (id, member) = (hex_id(&*self.runtime.entropy, 8), self.member.clone());
            state.lease = Some(Lease {
                id: id.clone(),
                member,
                until_ms: later(now_ms, LEASE + self.extra_time()),
                challenge: None,
            });
            Some(Claim { id, account_key: state.account_key.clone().unwrap_or_default() })
        });
        let claim = claim.await?;
        if claim.is_some() {
            self.is_urgent.store(false, Ordering::Relaxed);
        }
        Ok(claim)
    }

    /// Leaves the DNS record that it has set in `record`, also if it is cancelled.
    async fn order(
        &self,
        client: &Client,
        claim: &Claim,
        record: &mut Option<DnsRecord>,
    ) -> Result<String, OrderError> {
        let mut order = PendingOrder::begin(
            client.clone(),
            &self.directory,
            &claim.account_key,
            self.external_account.as_ref(),
            self.contact.as_deref(),
            &self.name,
        )
        .await?;
        let kind = if self.dns_program.is_some() { ChallengeType::Dns01 } else { ChallengeType::TlsAlpn01 };
        if let Some(digest) = order.challenge(kind.clone()).await? {
            match &self.dns_program {
                Some(program) => {
                    let found =
                        Box::pin(DnsRecord::find(&self.runtime, program.clone(), &self.name, &digest));
                    record.insert(found.await).present(&self.runtime).await?;
                }
                None => {
                    self.publish(claim, digest).await?;
                    self.runtime.clock.sleep(CHALLENGE_DELAY).await;
                }
            }
            order.verify(kind).await?;
        }
        order.finish().await
    }

    /// Gives the challenge to all members.
    pub(super) async fn publish(&self, claim: &Claim, digest: [u8; 32]) -> Result<(), OrderError> {
        let published = self.row.update(|state| {
            state.lease.as_mut().filter(|lease| lease.id == claim.id)?.challenge = Some(digest);
            Some(())
        });
        published.await?.ok_or(OrderError::LeaseLost)
    }

    /// Stores the result of an order, and releases the lease. A certificate is served even if it cannot be stored.
    pub(super) async fn conclude(
        &self,
        claim: &Claim,
        ordered: Result<String, OrderError>,
    ) -> Result<(), RowError> {
        let now_ms = self.now_ms();
        let read =
            |pem: String| Issued::read(&self.name, &self.directory, &pem).ok_or(OrderError::WrongCertificate);
        let (issued, error) = match ordered.and_then(read) {
            // Without the wait after a failure, certificates would be ordered without end.
            Ok(issued) if issued.is_due(now_ms) => (Some(Arc::new(issued)), Some(OrderError::AlreadyDue)),
            Ok(issued) => (Some(Arc::new(issued)), None),
            Err(error) => (None, Some(error)),
        };
        if let Some(issued) = &issued {
            self.serve(&mut self.known.lock(), issued.clone());
        }
        let lifetime = self.known.lock().served.as_ref().map(|served| served.lifetime());
        let longest = lifetime.map_or(RETRY_MAX, |lifetime| lifetime / 3 / ATTEMPTS_MIN);
        let concluded = self.row.update(|state| {
            let is_holder = state.lease.take_if(|lease| lease.id == claim.id).is_some();
            if let Some(issued) = &issued {
                state.certificates.retain(|directory, pem| {
                    Issued::read(&self.name, directory, pem).is_some_and(|other| now_ms < other.ends_ms)
                });
                state.certificates.insert(self.directory.clone(), issued.pem.clone());
            }
            let earlier = state.failure.take().map_or(0, |failure| failure.count);
            state.failure = error.as_ref().map(|error| FailedOrders {
                count: earlier.saturating_add(1),
                cause: error.to_string(),
                at_ms: now_ms,
                retry_ms: later(now_ms, RETRIES.delay(earlier).min(longest)),
                limit: match error {
                    OrderError::Limited { wait, .. } => {
                        Some(RateLimit { directory: self.directory.clone(), until_ms: later(now_ms, *wait) })
                    }
                    _ => None,
                },
            });
            (is_holder || issued.is_some()).then_some(())
        });
        concluded.await?;
        self.read()
    }

    /// Reads the row, and serves its best certificate.
    fn read(&self) -> Result<(), RowError> {
        let state = self.row.read()?;
        let mut known = self.known.lock();
        if state.certificates != known.state.certificates {
            let stored = state.certificates.iter();
            for issued in stored.filter_map(|(directory, pem)| Issued::read(&self.name, directory, pem)) {
                self.serve(&mut known, Arc::new(issued));
            }
        }
        known.state = state;
        Ok(())
    }

    /// Serves a certificate, unless the present one is better.
    fn serve(&self, known: &mut Known, issued: Arc<Issued>) {
        let now_ms = self.now_ms();
        let rank = |one: &Issued| (now_ms < one.ends_ms, one.directory == self.directory, one.renewal_ms());
        if known
            .served
            .as_deref()
            .is_none_or(|served| served.pem != issued.pem && rank(served) <= rank(&issued))
        {
            let expires = day(i64::try_from(issued.ends_ms / 1000).unwrap_or(i64::MAX));
            tracing::info!(domain = self.name, expires, "serving a certificate");
            known.served = Some(issued);
        }
    }

    /// Stores the served certificate if the row lacks it: after a failed write, or after this node has joined others.
    async fn share(&self) -> Result<(), RowError> {
        let (served, seen) = {
            let known = self.known.lock();
            (known.served.clone(), known.state.certificates.clone())
        };
        let is_missing = |served: &Arc<Issued>| seen.get(&served.directory) != Some(&served.pem);
        let Some(served) = served.filter(|served| is_missing(served) && self.now_ms() < served.ends_ms)
        else {
            return Ok(());
        };
        let shared = self.row.update(|state| {
            (state.certificates == seen)
                .then(|| state.certificates.insert(served.directory.clone(), served.pem.clone()))
        });
        shared.await?;
        self.read()
    }

    fn is_due(&self, served: Option<&Issued>) -> bool {
        served.is_none_or(|served| served.directory != self.directory || served.is_due(self.now_ms()))
    }

    fn now_ms(&self) -> u64 {
        self.runtime.clock.unix_ms()
    }
}

fn later(time_ms: u64, by: Duration) -> u64 {
    time_ms.saturating_add(u64::try_from(by.as_millis()).unwrap_or(u64::MAX))
}
