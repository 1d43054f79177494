//! Fetches and caches the public keys (RFC 7517) of an issuer: a platform that gives OpenID Connect tokens to workloads
//! such as CI jobs.

use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, RSA_PKCS1_2048_8192_SHA256, RSA_PKCS1_2048_8192_SHA384,
    RSA_PKCS1_2048_8192_SHA512, RSA_PSS_2048_8192_SHA256, RsaPublicKeyComponents, UnparsedPublicKey,
};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dockless_runtime::{ProblemKind, Reporter, Runtime};
use parking_lot::Mutex;
use serde::Deserialize;

use super::{Header, IssuerKeys, IssuerSettings};
use crate::openid::{ProviderError, answer, check_encrypted, client};
use crate::secret_file::read_secret_file;

/// How long keys are used before they are fetched again. A withdrawn key can go unnoticed for this long.
const FRESH_FOR: Duration = Duration::from_secs(5 * 60);

/// How long keys stay in use while the issuer does not answer.
const USABLE_FOR: Duration = Duration::from_secs(24 * 3600);

/// The minimum time between two requests to the issuer. Without it, anybody could trigger requests by sending tokens
/// that name an unknown key.
const PAUSE_MIN: Duration = Duration::from_secs(5);

const NO_KEYS: ProblemKind = ProblemKind::warning(
    "access",
    "cannot fetch the keys of an issuer",
    "its workloads can log in only with keys that were fetched in the last 24 hours",
    "repair the issuer or the way to it, or correct `access.issuers`",
);

#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Key>,
}

/// A JSON Web Key. An RSA key has `n` and `e`; an elliptic-curve key has `x` and `y`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Key {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    #[serde(rename = "use")]
    purpose: Option<String>,
    n: String,
    e: String,
    x: String,
    y: String,
}

impl Key {
    /// Whether this key made the signature. The algorithm must fit the key, so a token cannot choose `none` or an HMAC.
    pub(super) fn verifies(&self, header: &Header, signed: &str, signature: &[u8]) -> bool {
        let bytes = |text: &str| URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).unwrap_or_default();
        let rsa = |parameters| {
            // Strip the leading zero that some issuers add to the modulus.
            let n = bytes(&self.n).into_iter().skip_while(|byte| *byte == 0).collect();
            let key = RsaPublicKeyComponents::<Vec<u8>> { n, e: bytes(&self.e) };
            key.verify(parameters, signed.as_bytes(), signature).is_ok()
        };
        let curve = |algorithm| {
            // The first byte, 4, marks an uncompressed point.
            let point = [vec![4], bytes(&self.x), bytes(&self.y)].concat();
            UnparsedPublicKey::new(algorithm, point).verify(signed.as_bytes(), signature).is_ok()
        };
        let fits_id = header.kid.is_none() || self.kid.is_none() || header.kid == self.kid;
        let fits_algorithm = self.alg.as_ref().is_none_or(|alg| *alg == header.alg);
        let is_for_signing = self.purpose.as_deref().is_none_or(|purpose| purpose == "sig");
        if !fits_id || !fits_algorithm || !is_for_signing {
            return false;
        }
        match (self.kty.as_str(), header.alg.as_str()) {
            ("RSA", "RS256") => rsa(&RSA_PKCS1_2048_8192_SHA256),
            ("RSA", "RS384") => rsa(&RSA_PKCS1_2048_8192_SHA384),
            ("RSA", "RS512") => rsa(&RSA_PKCS1_2048_8192_SHA512),
            ("RSA", "PS256") => rsa(&RSA_PSS_2048_8192_SHA256),
            ("EC", "ES256") => curve(&ECDSA_P256_SHA256_FIXED),
            ("EC", "ES384") => curve(&ECDSA_P384_SHA384_FIXED),
            _ => false,
        }
    }
}

/// The keys of one issuer.
pub(super) struct KeyCache {
    runtime: Runtime,
    http: reqwest::Client,
    reporter: Reporter,
    /// The cached keys, with the time at which they were fetched.
    known: Mutex<Option<(Arc<[Key]>, Duration)>>,
    /// When the last request ended. The lock is held during a request, so that concurrent logins share one request.
    last_request: tokio::sync::Mutex<Option<Duration>>,
}

impl KeyCache {
    pub(super) fn new(runtime: &Runtime, settings: &IssuerSettings) -> Result<Self, ProviderError> {
        match &settings.keys {
            IssuerKeys::Discovered => check_encrypted(&settings.url)?,
            IssuerKeys::Url(url) => check_encrypted(url)?,
            IssuerKeys::File(path) => drop(read(runtime, path)?),
            IssuerKeys::Text(text) => drop(parse(text)?),
        }
        let http = client(settings.ca.as_deref())?;
        Ok(Self {
            runtime: runtime.clone(),
            http,
            reporter: runtime.reporter(),
            known: Mutex::default(),
            last_request: tokio::sync::Mutex::default(),
        })
    }

    /// Returns the keys. Fetches them again first if they are old, or if none of them has the id `id`. `None` if there
    /// are no usable keys.
    pub(super) async fn current(&self, settings: &IssuerSettings, id: Option<&str>) -> Option<Arc<[Key]>> {
        let has_id = |keys: &Arc<[Key]>| id.is_none() || keys.iter().any(|key| key.kid.as_deref() == id);
        if let Some(keys) = self.younger_than(FRESH_FOR).filter(has_id) {
            return Some(keys);
        }
        let clock = &self.runtime.clock;
        let mut last_request = self.last_request.lock().await;
        if last_request.is_none_or(|at| at + PAUSE_MIN <= clock.monotonic()) {
            // Record the time before the fetch too, because a client that disconnects cancels the fetch.
            *last_request = Some(clock.monotonic());
            let fetched = self.fetch(settings).await.map_err(|cause| format!("{}: {cause}", settings.name));
            self.reporter.record(&NO_KEYS, &fetched);
            if let Ok(set) = fetched {
                *self.known.lock() = Some((set.keys.into(), clock.monotonic()));
            }
            *last_request = Some(clock.monotonic());
        }
        self.younger_than(USABLE_FOR)
    }

    fn younger_than(&self, age: Duration) -> Option<Arc<[Key]>> {
        let known = self.known.lock().clone();
        known.filter(|(_, at)| self.runtime.clock.monotonic() < *at + age).map(|(keys, _)| keys)
    }

    async fn fetch(&self, settings: &IssuerSettings) -> Result<KeySet, ProviderError> {
        #[derive(Deserialize)]
        struct DiscoveryDocument {
            jwks_uri: String,
        }
        let bearer = match &settings.bearer {
            Some(bearer) => Some(bearer.current(&self.runtime).await),
            None => None,
        };
        let get = |url: &str| match &bearer {
            Some(token) => self.http.get(url).bearer_auth(token),
            None => self.http.get(url),
        };
        let url = match &settings.keys {
            IssuerKeys::File(path) => {
                let runtime = self.runtime.clone();
                let path = path.clone();
                let keys = self.runtime.blocking("keys of an issuer", move || read(&runtime, &path)).await;
                return keys?;
            }
            IssuerKeys::Text(text) => return parse(text),
            IssuerKeys::Url(url) => url.clone(),
            IssuerKeys::Discovered => {
                let url = format!("{}/.well-known/openid-configuration", settings.url.trim_end_matches('/'));
                answer::<DiscoveryDocument>(get(&url)).await?.jwks_uri
            }
        };
        check_encrypted(&url)?;
        answer(get(&url)).await
    }
}

fn parse(text: &str) -> Result<KeySet, ProviderError> {
    serde_json::from_str(text)
        .map_err(|source| ProviderError::InvalidKeys { path: "keys_file".into(), source })
}

fn read(runtime: &Runtime, path: &std::path::Path) -> Result<KeySet, ProviderError> {
    let text = read_secret_file(&*runtime.disk, path)
        .map_err(|source| ProviderError::UnreadableKeys { path: path.to_owned(), source })?;
    serde_json::from_str(&text).map_err(|source| ProviderError::InvalidKeys { path: path.to_owned(), source })
}
