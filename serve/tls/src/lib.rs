//! TLS certificates: issued by the node's own certificate authority, given as files, or ordered by ACME. They are
//! renewed without a restart.

mod acme;
mod addresses;
mod authority;
mod constrained;
mod given;
mod leaf;
mod named;
#[cfg(test)]
mod tests;
mod validity;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

pub use dockless_rest::node::{DomainCertificate, Trust};
use dockless_runtime::metric::Gauge;
use dockless_runtime::metric::collector::Collector;
use dockless_runtime::metric::encoding::{DescriptorEncoder, EncodeMetric as _};
use dockless_runtime::{BoxFuture, Lru, MetricRegistry, Runtime, Shutdown, Worker};
use futures_util::future::join_all;
use parking_lot::RwLock;
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use acme::Domain;
pub use acme::{ACME_PROTOCOL, Acme, ExternalAccount, LETS_ENCRYPT};
pub use addresses::{is_dns_name, machine_names};
use authority::Authority;
pub use constrained::constrained_authority;
use given::GivenFiles;
pub use given::repaired_pem;
use named::{ISSUED_MAX, NamedLeaves};
use validity::Validity;

/// How often names, validity and given files are checked. A new address of the machine is in the certificate this soon.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// Why there is no certificate.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read or written.
    #[error(transparent)]
    File(#[from] std::io::Error),
    /// A file has invalid content.
    #[error("{path} {problem}")]
    Unusable {
        /// The file.
        path: PathBuf,
        problem: String,
    },
    /// The setting `tls.names` is invalid.
    #[error("tls.names: {0}")]
    Names(String),
    /// The certificate or the proxy for the ACME server is invalid.
    #[error("cannot use `tls.acme_ca` or the proxy for ACME: {0}")]
    AcmeClient(#[source] dockless_http::SetupError),
    /// A cryptographic operation failed.
    #[error("certificates cannot be created: {0}")]
    Crypto(String),
}

/// The certificates that a node's listeners serve.
pub struct Certificates {
    runtime: Runtime,
    source: CertificateSource,
    served: Arc<Served>,
    config: Arc<ServerConfig>,
    /// Held during a refresh, because two at once would write the same leaf file.
    refreshing: tokio::sync::Mutex<()>,
}

enum CertificateSource {
    Own { keys: PathBuf, names: Vec<String> },
    Given(GivenFiles),
}

/// What is served now.
#[derive(Debug)]
struct Served {
    current: RwLock<Current>,
    domains: OnceLock<Vec<Domain>>,
}

#[derive(Clone, Debug)]
struct Current {
    key: Arc<CertifiedKey>,
    trust: Trust,
    /// Certificates for other names. `None` if the certificates are given.
    named: Option<Arc<NamedLeaves>>,
    validity: Validity,
}

/// What is served on a connection to one address of the machine.
#[derive(Debug)]
struct ServedAt {
    served: Arc<Served>,
    address: IpAddr,
}

impl ResolvesServerCert for ServedAt {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        match hello.server_name() {
            Some(_) => self.served.resolve(hello),
            None => Some(self.served.for_address(self.address)),
        }
    }
}

impl ResolvesServerCert for Served {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if hello.alpn().is_some_and(|mut offered| offered.any(|protocol| protocol == ACME_PROTOCOL)) {
            return self.domain(hello.server_name()?)?.challenge();
        }
        Some(self.for_name(hello.server_name()))
    }
}

impl Served {
    fn domains(&self) -> &[Domain] {
        self.domains.get().map_or(&[][..], Vec::as_slice)
    }

    fn domain(&self, name: &str) -> Option<&Domain> {
        self.domains().iter().find(|domain| domain.name.eq_ignore_ascii_case(name))
    }

    /// The certificate for a client that asks for no name, and has connected to this address.
    fn for_address(&self, address: IpAddr) -> Arc<CertifiedKey> {
        let named = self.current.read().named.clone();
        named.map_or_else(|| self.for_name(None), |named| named.for_address(address))
    }

    /// The certificate for a client that asks for this name, or for none.
    fn for_name(&self, name: Option<&str>) -> Arc<CertifiedKey> {
        if let Some(issued) = name.and_then(|name| self.domain(name)?.certificate()) {
            return issued;
        }
        let current = self.current.read();
        match (name, current.named.clone()) {
            (Some(name), Some(named)) => {
                drop(current);
                named.for_name(name)
            }
            _ => current.key.clone(),
        }
    }
}

impl std::fmt::Debug for Certificates {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Certificates").field("fingerprint", &self.trust().fingerprint).finish_non_exhaustive()
    }
}

impl Certificates {
    /// Certificates of the node's own authority, which is created in `keys` at the first start. The leaf is valid for
    /// the names and addresses of the machine, and for `names`.
    ///
    /// # Errors
    /// [`TlsError`] if a file cannot be used or a name is invalid.
    pub async fn own(runtime: &Runtime, keys: &Path, names: &[String]) -> Result<Arc<Self>, TlsError> {
        let source = CertificateSource::Own { keys: keys.to_owned(), names: addresses::given_names(names)? };
        Self::open(runtime, source).await
    }

    /// Certificates from PEM files: a certificate chain and its key.
    ///
    /// # Errors
    /// [`TlsError`] if they cannot be read or do not belong together.
    pub async fn given(runtime: &Runtime, certificate: &Path, key: &Path) -> Result<Arc<Self>, TlsError> {
        let files = GivenFiles { certificate: certificate.to_owned(), key: key.to_owned() };
        Self::open(runtime, CertificateSource::Given(files)).await
    }

    async fn open(runtime: &Runtime, source: CertificateSource) -> Result<Arc<Self>, TlsError> {
        let current = load(runtime, &source).await?;
        let served = Arc::new(Served { current: RwLock::new(current), domains: OnceLock::new() });
        let provider = Arc::new(aws_lc_rs::default_provider());
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| TlsError::Crypto(error.to_string()))?
            .with_no_client_auth()
            .with_cert_resolver(served.clone());
        // Session tickets let clients resume without state on the server.
        config.ticketer = aws_lc_rs::Ticketer::new().map_err(|error| TlsError::Crypto(error.to_string()))?;
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec(), ACME_PROTOCOL.to_vec()];
        let (runtime, config) = (runtime.clone(), Arc::new(config));
        Ok(Arc::new(Self { runtime, source, served, config, refreshing: tokio::sync::Mutex::new(()) }))
    }

    /// Serves public names with certificates by ACME, which [`Certificates::keep_fresh`] orders. Only the first call
    /// counts. Blocks.
    ///
    /// # Errors
    /// [`TlsError::AcmeClient`].
    pub fn add_domains(&self, acme: &Acme) -> Result<(), TlsError> {
        let domains = Domain::open_all(&self.runtime, acme, &self.trust().fingerprint)?;
        self.served.domains.get_or_init(|| domains);
        Ok(())
    }

    /// Repeats failed orders without further waiting.
    pub fn retry_orders(&self) {
        self.served.domains().iter().for_each(Domain::retry_now);
    }

    /// Registers the metric `certificate_problems`.
    pub fn register(self: &Arc<Self>, metrics: &MetricRegistry) {
        metrics.register_collector(Box::new(ProblemCount(Arc::downgrade(self))));
    }

    /// The configuration for listeners. It stays valid when certificates change.
    #[must_use]
    pub fn server_config(&self) -> Arc<ServerConfig> {
        self.config.clone()
    }

    /// [`Certificates::server_config`] for a connection with this local address.
    #[must_use]
    pub fn server_config_at(&self, address: IpAddr) -> Arc<ServerConfig> {
        let mut config = ServerConfig::clone(&self.config);
        config.cert_resolver =
            Arc::new(ServedAt { served: self.served.clone(), address: address.to_canonical() });
        Arc::new(config)
    }

    /// What clients must trust.
    #[must_use]
    pub fn trust(&self) -> Trust {
        let trust = self.served.current.read().trust.clone();
        Trust { domains: self.served.domains().iter().map(Domain::status).collect(), ..trust }
    }

    /// The certificate of `tls.certificate` in PEM, with the host names and addresses for which it is valid.
    #[must_use]
    pub fn given_leaf(&self) -> Option<(String, Vec<String>)> {
        let current = self.served.current.read();
        if current.trust.own {
            return None;
        }
        let own = current.key.cert.first()?;
        Some((certificate_pem(own), leaf::names_of(&given::parse(own)?)))
    }

    /// Whether a client that asks for this host gets a certificate of the node's own CA.
    #[must_use]
    pub fn is_own_for(&self, host: &str) -> bool {
        self.served.domain(host).is_none() && self.served.current.read().named.is_some()
    }

    /// The node's CA in PEM, constrained so that a browser accepts it only for the certificate of this host name or
    /// address. `None` unless [`Certificates::is_own_for`] it.
    #[must_use]
    pub fn authority_for_browsers(&self, host: &str) -> Option<String> {
        if !self.is_own_for(host) {
            return None;
        }
        let named = self.served.current.read().named.clone()?;
        constrained::for_browsers(&named, host)
    }

    /// When the certificate that is served for a host expires, in milliseconds since 1970.
    #[must_use]
    pub fn expires_ms(&self, host: &str) -> Option<u64> {
        let served = self.served.for_name(Some(host));
        let seconds = given::parse(served.cert.first()?)?.validity().not_after.timestamp();
        u64::try_from(seconds).ok()?.checked_mul(1000)
    }

    /// The certificates that are missing, cannot be renewed, have expired or will soon.
    pub fn problems(&self) -> Vec<String> {
        self.problem().into_iter().chain(self.served.domains().iter().filter_map(Domain::problem)).collect()
    }

    /// The problem with the node's own authority, or with the given certificate.
    fn problem(&self) -> Option<String> {
        let now = i64::try_from(self.runtime.clock.unix_ms() / 1000).unwrap_or(i64::MAX);
        self.served.current.read().validity.problem(now)
    }

    /// Checks names, validity and files now, and replaces the served certificates if needed.
    ///
    /// # Errors
    /// [`TlsError`]; the old certificates stay in use.
    pub async fn refresh(&self) -> Result<(), TlsError> {
        let _alone = self.refreshing.lock().await;
        let current = load(&self.runtime, &self.source).await?;
        let mut served = self.served.current.write();
        if served.key.cert != current.key.cert {
            tracing::info!(fingerprint = current.trust.fingerprint, "the served certificate changed");
            *served = current;
        }
        Ok(())
    }

    /// Refreshes and renews the certificates until shutdown.
    pub fn keep_fresh(&self, shutdown: Shutdown) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let renewals = join_all(self.served.domains().iter().map(Domain::keep_renewed));
            tokio::select! {
                biased;
                () = shutdown.requested() => {}
                _ = futures_util::future::join(self.refresh_regularly(), renewals) => {}
            }
        })
    }

    async fn refresh_regularly(&self) {
        let mut worker = Worker::every(&self.runtime, "refreshing the certificates", REFRESH_INTERVAL)
            .first_after(REFRESH_INTERVAL);
        let mut logged = None;
        warn_once(self.problem(), &mut logged);
        while worker.next_round().await {
            worker.record(&self.refresh().await);
            warn_once(self.problem(), &mut logged);
        }
    }
}

/// Logs a problem of a certificate, unless it is the one that was `logged` last.
fn warn_once(problem: Option<String>, logged: &mut Option<String>) {
    if let Some(problem) = &problem
        && logged.as_ref() != Some(problem)
    {
        tracing::warn!("{problem}");
    }
    *logged = problem;
}

#[derive(Debug)]
struct ProblemCount(Weak<Certificates>);

impl Collector for ProblemCount {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let count = self.0.upgrade().map_or(0, |certificates| certificates.problems().len());
        let gauge: Gauge = Gauge::default();
        gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
        let help = "Certificates that are missing, cannot be renewed or expire soon";
        gauge.encode(encoder.encode_descriptor("certificate_problems", help, None, gauge.metric_type())?)
    }
}

/// Reads or creates the certificates to serve.
async fn load(runtime: &Runtime, source: &CertificateSource) -> Result<Current, TlsError> {
    let (disk, clock) = (runtime.disk.clone(), runtime.clock.clone());
    let lost = |error: dockless_runtime::TaskLost| TlsError::Crypto(error.to_string());
    match source {
        CertificateSource::Own { keys, names } => {
            let (keys, names, entropy) = (keys.clone(), names.clone(), runtime.entropy.clone());
            let load = move || {
                let authority = Authority::open_or_create(&*disk, &keys, &*clock, &*entropy)?;
                let given_addresses = names.iter().filter_map(|name| name.parse().ok()).collect();
                let names = machine_names(&*disk, &names);
                let (usual, key) =
                    leaf::open_or_renew(&authority, &*disk, &keys, &names, &*clock, &*entropy)?;
                let root = &usual.cert[1];
                let (trust, validity) = (authority.trust(root), authority.validity(root));
                let issued = Lru::new(ISSUED_MAX);
                let named = NamedLeaves {
                    authority,
                    key,
                    default_leaf: usual.clone(),
                    given_addresses,
                    clock,
                    entropy,
                    issued,
                };
                Ok(Current { key: usual, trust, named: Some(Arc::new(named)), validity })
            };
            runtime.blocking("certificate", load).await.map_err(lost)?
        }
        CertificateSource::Given(files) => {
            let files = files.clone();
            runtime.blocking("certificate", move || files.load(&*disk)).await.map_err(lost)?
        }
    }
}

/// The SHA-256 fingerprint of a certificate, as openssl and browsers show it: upper-case hex with colons.
#[must_use]
pub fn fingerprint(der: &[u8]) -> String {
    let digest = dockless_oci::Digest::sha256(der);
    let pairs = digest.hex().as_bytes().chunks(2);
    pairs.map(|pair| String::from_utf8_lossy(pair).to_uppercase()).collect::<Vec<_>>().join(":")
}

/// A certificate in PEM (RFC 7468).
#[must_use]
pub fn certificate_pem(der: &[u8]) -> String {
    dockless_trust::keys::to_pem("CERTIFICATE", der)
}
