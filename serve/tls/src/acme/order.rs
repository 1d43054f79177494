//! One order at the authority, with the challenge TLS-ALPN-01 (RFC 8737) or DNS-01.

use std::error::Error as StdError;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use dockless_registry::access::RowError;
use dockless_runtime::BoxFuture;
use http::{HeaderValue, StatusCode, header};
use http_body_util::BodyExt as _;
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType, Error, HttpClient, Identifier,
    Key, NewOrder, Order, OrderStatus, Problem, RetryPolicy,
};
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::CertifiedKey;

use super::binding::{ExternalAccount, register};
use super::dns::ProgramError;

/// The time limit of an order. Authorities usually need some seconds.
pub(super) const ORDER_MAX: Duration = Duration::from_secs(150);

/// The time limit of one request.
const REQUEST_MAX: Duration = Duration::from_secs(30);

/// The largest response. A chain of certificates has a few kilobytes, and must fit into a row.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// How much of the authority's explanation is shown.
const DETAIL_CHARS_MAX: usize = 500;

/// The longest `Retry-After` that is obeyed. The limits of Let's Encrypt count a week at most.
pub(super) const LIMITED_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.3).timeout(ORDER_MAX);

/// Why an order gave no certificate.
#[derive(Debug, thiserror::Error)]
pub(super) enum OrderError {
    #[error(
        "the authority could not verify the name ({0}); its port 443 must lead to a node with this domain, and no \
         proxy may terminate TLS"
    )]
    Challenge(String),
    #[error(
        "the authority could not verify the DNS record ({0}); `tls.acme_dns_program` must not end before all name \
         servers have it"
    )]
    DnsChallenge(String),
    #[error("`tls.acme_dns_program` {0}")]
    DnsProgram(#[from] ProgramError),
    #[error(
        "the authority requires an external account binding: set `tls.acme_eab_id` and `tls.acme_eab_key`"
    )]
    BindingRequired,
    #[error("the authority refuses: {0}")]
    Refused(String),
    #[error("{cause}; it is asked again in {} minutes, as it demands", wait.as_secs().div_ceil(60))]
    Limited {
        #[source]
        cause: Box<Self>,
        wait: Duration,
    },
    #[error("the request to `tls.acme_directory` failed: {0}")]
    Request(#[source] Error),
    #[error("the authority did not finish the order in time")]
    Timeout,
    #[error(
        "the authority does not offer this challenge; `tls.acme_dns_program` selects dns-01 in place of tls-alpn-01"
    )]
    NoChallenge,
    #[error("the authority sent a certificate for another name or key")]
    WrongCertificate,
    #[error("the new certificate is near its end already: check the clock of this machine")]
    AlreadyDue,
    #[error("another member has taken over the order")]
    LeaseLost,
    #[error("the ledger is not available: {0}")]
    Ledger(#[from] RowError),
    #[error("the key of the ACME account cannot be used")]
    AccountKey,
}

impl From<Error> for OrderError {
    fn from(error: Error) -> Self {
        match error {
            Error::Api(problem) if is_of_type(&problem, "externalAccountRequired") => Self::BindingRequired,
            Error::Api(problem) => Self::Refused(detail(&problem)),
            Error::Timeout(_) => Self::Timeout,
            error => Self::Request(error),
        }
    }
}

pub(super) fn is_of_type(problem: &Problem, name: &str) -> bool {
    problem.r#type.as_deref().and_then(|urn| urn.strip_prefix("urn:ietf:params:acme:error:")) == Some(name)
}

fn detail(problem: &Problem) -> String {
    let text = problem.detail.clone().unwrap_or_else(|| problem.to_string());
    text.replace(char::is_control, " ").chars().take(DETAIL_CHARS_MAX).collect()
}

/// The wait that a `Retry-After` demands, in seconds or as a date.
pub(super) fn retry_after(value: &str, now_ms: u64) -> Option<Duration> {
    let until_date = || {
        let date = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(value).ok()?;
        Some(Duration::from_millis(u64::try_from(date.as_millisecond()).ok()?.saturating_sub(now_ms)))
    };
    let wait = value.trim().parse().ok().map(Duration::from_secs).or_else(until_date)?;
    Some(wait.min(LIMITED_MAX))
}

/// The connection to an authority, for one order.
#[derive(Clone)]
pub(super) struct Client {
    http: reqwest::Client,
    /// The header of the response that refused a request for now. The library does not pass it on.
    retry_after: Arc<OnceLock<HeaderValue>>,
}

impl Client {
    pub(super) fn new(http: reqwest::Client) -> Self {
        Self { http, retry_after: Arc::default() }
    }

    /// Adds the wait to the error of the order, if the authority has demanded one.
    pub(super) fn with_wait(&self, error: OrderError, now_ms: u64) -> OrderError {
        match self.retry_after.get().and_then(|value| retry_after(value.to_str().ok()?, now_ms)) {
            Some(wait) => OrderError::Limited { cause: Box::new(error), wait },
            None => error,
        }
    }

    async fn send(
        self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> Result<BytesResponse, Box<dyn StdError + Send + Sync>> {
        let (parts, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let request = self.http.request(parts.method, parts.uri.to_string()).headers(parts.headers);
        let mut response = request
            .body(body)
            .timeout(REQUEST_MAX)
            .send()
            .await
            .map_err(|error| dockless_http::failure_cause(&error))?;
        if [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE].contains(&response.status())
            && let Some(value) = response.headers().get(header::RETRY_AFTER)
        {
            self.retry_after.get_or_init(|| value.clone());
        }
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await? {
            if body.len() + chunk.len() > RESPONSE_BYTES_MAX {
                return Err("the response is too large for ACME".into());
            }
            body.extend_from_slice(&chunk);
        }
        let (parts, _) = http::Response::<reqwest::Body>::from(response).into_parts();
        let is_problem = body.trim_ascii_start().starts_with(b"{");
        if !parts.status.is_success() && !is_problem {
            return Err(format!("the server answers {}", parts.status).into());
        }
        Ok(BytesResponse { parts, body: Box::new(Bytes::from(body)) })
    }
}

impl HttpClient for Client {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let sent = self.clone().send(request);
        Box::pin(async {
            sent.await.map_err(|error| Error::Other(dockless_http::root_cause(&*error).to_string().into()))
        })
    }
}

/// An order that has begun.
pub(super) struct PendingOrder(Order);

impl PendingOrder {
    /// Registers the account, unless the authority knows its key, and orders a certificate.
    pub(super) async fn begin(
        client: Client,
        directory: &str,
        account_key: &str,
        external_account: Option<&ExternalAccount>,
        contact: Option<&str>,
        name: &str,
    ) -> Result<Self, OrderError> {
        let der =
            PrivatePkcs8KeyDer::from_pem_slice(account_key.as_bytes()).map_err(|_| OrderError::AccountKey)?;
        let key = || {
            let key = Key::from_pkcs8_der(der.clone_key()).map_err(|_| OrderError::AccountKey)?;
            Ok::<_, OrderError>((key, der.clone_key().into()))
        };
        let builder = || Account::builder_with_http(Box::new(client.clone()));
        let (account, _) = match (external_account, contact) {
            (None, None) => builder().create_from_key(key()?, directory.to_owned()).await?,
            _ => match builder().from_key(key()?, directory.to_owned()).await {
                Err(Error::Api(problem)) if is_of_type(&problem, "accountDoesNotExist") => {
                    register(&client, directory, der.secret_pkcs8_der(), external_account, contact).await?;
                    builder().from_key(key()?, directory.to_owned()).await?
                }
                known => known?,
            },
        };
        // A certificate matters more than the address.
        if let Some(contact) = contact
            && let Err(error) = account.update_contacts(&[&format!("mailto:{contact}")]).await
        {
            tracing::warn!(error = %OrderError::from(error), "cannot give `tls.acme_contact` to the authority; ordering without it");
        }
        let names = [Identifier::Dns(name.to_owned())];
        Ok(Self(account.new_order(&NewOrder::new(&names)).await?))
    }

    /// The digest that the name must present; `None` if the authority has verified it lately.
    pub(super) async fn challenge(&mut self, kind: ChallengeType) -> Result<Option<[u8; 32]>, OrderError> {
        let mut authorizations = self.0.authorizations();
        let Some(mut authorization) = authorizations.next().await.transpose()? else { return Ok(None) };
        if authorization.status == AuthorizationStatus::Valid {
            return Ok(None);
        }
        let challenge = authorization.challenge(kind).ok_or(OrderError::NoChallenge)?;
        let key_authorization = challenge.key_authorization();
        let mut digest = [0; 32];
        digest.copy_from_slice(key_authorization.digest().as_ref());
        Ok(Some(digest))
    }

    /// Lets the authority ask for the challenge, and waits for its verdict.
    pub(super) async fn verify(&mut self, kind: ChallengeType) -> Result<(), OrderError> {
        let failed =
            if kind == ChallengeType::Dns01 { OrderError::DnsChallenge } else { OrderError::Challenge };
        let mut authorizations = self.0.authorizations();
        let mut authorization = authorizations.next().await.ok_or(OrderError::NoChallenge)??;
        authorization.challenge(kind).ok_or(OrderError::NoChallenge)?.set_ready().await?;
        match self.0.poll_ready(&POLLING).await {
            Ok(OrderStatus::Ready) => return Ok(()),
            Ok(_) => {}
            Err(Error::Api(problem)) if self.0.state().status == OrderStatus::Invalid => {
                return Err(failed(detail(&problem)));
            }
            Err(error) => return Err(error.into()),
        }
        // Most authorities give the cause only with the challenge.
        let mut authorizations = self.0.authorizations();
        let mut authorization = authorizations.next().await.ok_or(OrderError::NoChallenge)??;
        let challenges = &authorization.refresh().await?.challenges;
        let problem = challenges.iter().find_map(|challenge| challenge.error.as_ref());
        Err(failed(problem.map_or_else(|| "it gives no cause".to_owned(), detail)))
    }

    /// The chain and its new key, in PEM.
    pub(super) async fn finish(mut self) -> Result<String, OrderError> {
        let key = self.0.finalize().await?;
        Ok(format!("{}\n{key}", self.0.poll_certificate(&POLLING).await?))
    }
}

/// The certificate that answers a challenge (RFC 8737, section 3).
pub(super) fn challenge_certificate(name: &str, digest: &[u8; 32]) -> Option<Arc<CertifiedKey>> {
    let key = KeyPair::generate().ok()?;
    let mut params = CertificateParams::new([name.to_owned()]).ok()?;
    params.custom_extensions.push(CustomExtension::new_acme_identifier(digest));
    let certificate = params.self_signed(&key).ok()?;
    let key = aws_lc_rs::sign::any_supported_type(&PrivateKeyDer::Pkcs8(key.serialize_der().into())).ok()?;
    Some(Arc::new(CertifiedKey::new(vec![certificate.into()], key)))
}
