//! The client of an OpenID Connect provider: discovers its endpoints, and runs the two steps of a login.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::{BegunLogin, Identity, IdentityProvider, NameProof, ProvenUser, ProviderError, SecretSource};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dockless_http::ClientOptions;
use dockless_runtime::entropy::hex_id;
use dockless_runtime::{Runtime, async_trait};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::Url;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};
use tokio::sync::OnceCell;

use crate::openid::claims::{Claims, Expected, UserInfo};
use crate::openid::name::name_of;

/// How long a user waits for the provider.
const ANSWER_MAX: Duration = Duration::from_secs(10);

/// The maximum size of a provider's response. Tokens with many groups have about 10 KiB.
const ANSWER_BYTES_MAX: usize = 256 << 10;

/// The length of the random `state` and `nonce` of a login: 128 bits.
const RANDOM_BYTES: usize = 16;
/// The length of the random PKCE verifier, which must have at least 43 characters as text (RFC 7636, section 4.1).
const VERIFIER_BYTES: usize = 32;

/// The address of the provider, the node's client credentials, and the claims to read.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The address of the provider, without `/.well-known/...`.
    pub issuer: String,
    /// The id under which the provider knows this registry.
    pub client_id: String,
    /// The client secret that the provider issued; `None` for a public client.
    pub client_secret: Option<SecretSource>,
    /// The claim with the user name.
    pub name_claim: String,
    /// The claim with the user's groups.
    pub groups_claim: String,
    /// The scopes that are requested besides `openid profile email`.
    pub scopes: Vec<String>,
    /// The email domains that are admitted at a first login. An empty list admits all domains.
    pub domains: Vec<String>,
    /// The provider's display name.
    pub label: String,
    /// Additional trusted certificates, PEM.
    pub ca: Option<Vec<u8>>,
}

/// A provider of OpenID Connect.
pub struct OpenIdProvider {
    runtime: Runtime,
    settings: Settings,
    http: reqwest::Client,
    /// Discovered at the first login, so that the node can start while the provider is down.
    endpoints: OnceCell<Endpoints>,
    /// Whether the provider refused the default way of sending the client secret, so that the other way is tried first.
    method_refused: AtomicBool,
}

/// The fields of the provider's discovery document (OpenID Connect Discovery 1.0, section 3).
#[derive(Debug, Deserialize)]
struct Endpoints {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    userinfo_endpoint: Option<String>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct Tokens {
    id_token: String,
    access_token: Option<String>,
}

impl OpenIdProvider {
    /// Creates the client of a provider. The provider is not contacted before the first login.
    ///
    /// # Errors
    /// [`ProviderError`] if the address is not a URL, or if it is not encrypted and not on this machine.
    pub fn new(runtime: Runtime, settings: Settings) -> Result<Self, ProviderError> {
        check_encrypted(&settings.issuer)?;
        let http = client(settings.ca.as_deref())?;
        Ok(Self {
            runtime,
            settings,
            http,
            endpoints: OnceCell::new(),
            method_refused: AtomicBool::new(false),
        })
    }

    async fn endpoints(&self) -> Result<&Endpoints, ProviderError> {
        self.endpoints
            .get_or_try_init(|| async {
                let issuer = self.settings.issuer.trim_end_matches('/');
                let request = self.http.get(format!("{issuer}/.well-known/openid-configuration"));
                let endpoints: Endpoints = answer(request).await?;
                if endpoints.issuer.trim_end_matches('/') != issuer {
                    let configured = issuer.to_owned();
                    let announced = endpoints.issuer;
                    return Err(ProviderError::OtherIssuer { configured, announced });
                }
                check_encrypted(&endpoints.token_endpoint)?;
                Ok(endpoints)
            })
            .await
    }

    /// Exchanges an authorization code for tokens.
    ///
    /// The client secret is sent in the body or by basic authentication. The discovery document lists the ways that the
    /// provider supports, but does not say which way is registered for this client. So after a refusal, the other way
    /// is tried.
    async fn exchange(&self, endpoints: &Endpoints, form: &[(&str, &str)]) -> Result<Tokens, ProviderError> {
        let request = |more: &[(&str, &str)]| {
            let pairs =
                form.iter().chain(more).map(|(name, value)| format!("{name}={}", form_encoded(value)));
            let request = self.http.post(&endpoints.token_endpoint).body(pairs.collect::<Vec<_>>().join("&"));
            request.header("content-type", "application/x-www-form-urlencoded")
        };
        let id = self.settings.client_id.as_str();
        let Some(secret) = &self.settings.client_secret else {
            return answer(request(&[("client_id", id)])).await;
        };
        let secret = secret.current(&self.runtime).await;
        let send = |in_body: bool| {
            answer::<Tokens>(if in_body {
                request(&[("client_id", id), ("client_secret", &secret)])
            } else {
                // RFC 6749, section 2.3.1.
                request(&[]).basic_auth(form_encoded(id), Some(form_encoded(&secret)))
            })
        };
        let mut methods = endpoints.token_endpoint_auth_methods_supported.iter().flatten();
        let default_is_in_body = methods.any(|method| method == "client_secret_post");
        let is_default_refused = self.method_refused.load(Ordering::Relaxed);
        let in_body = if is_default_refused { !default_is_in_body } else { default_is_in_body };
        match send(in_body).await {
            // Retry the other way, except after `invalid_grant`. That error means a wrong code, not a wrong way of
            // sending the secret.
            Err(ProviderError::Refused(first_refusal)) if first_refusal != "invalid_grant" => {
                // Remember the other way before the retry. Then the next login succeeds, even if the first attempt has
                // used up this login's code.
                self.method_refused.store(!is_default_refused, Ordering::Relaxed);
                send(!in_body).await.map_err(|_| ProviderError::Refused(first_refusal))
            }
            result => result,
        }
    }

    /// Asks the userinfo endpoint, because many providers reveal names only there (OpenID Connect Core, sections 5.3
    /// and 5.4). `None` if there is no such endpoint or no access token.
    async fn user_info(
        &self,
        endpoints: &Endpoints,
        tokens: &Tokens,
    ) -> Result<Option<UserInfo>, ProviderError> {
        let (Some(address), Some(token)) = (&endpoints.userinfo_endpoint, &tokens.access_token) else {
            return Ok(None);
        };
        check_encrypted(address)?;
        answer(self.http.get(address).bearer_auth(token)).await.map(Some)
    }
}

/// A client for a provider. `ca` has additional trusted certificates.
pub(crate) fn client(ca: Option<&[u8]>) -> Result<reqwest::Client, ProviderError> {
    let builder = dockless_http::client(ClientOptions { ca, ..Default::default() });
    builder?.timeout(ANSWER_MAX).build().map_err(ProviderError::Client)
}

fn form_encoded(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Refuses an address over which others could read secrets or answer in the provider's place.
pub(crate) fn check_encrypted(address: &str) -> Result<(), ProviderError> {
    let url = Url::parse(address).map_err(|_| ProviderError::InvalidUrl(address.to_owned()))?;
    if url.scheme() == "https" || (url.scheme() == "http" && is_on_this_machine(&url)) {
        return Ok(());
    }
    Err(ProviderError::NotEncrypted(address.to_owned()))
}

pub(crate) fn is_on_this_machine(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
}

/// Sends a request and reads the answer, which is JSON.
pub(crate) async fn answer<T: DeserializeOwned>(
    request: reqwest::RequestBuilder,
) -> Result<T, ProviderError> {
    let unreachable = |error: reqwest::Error| ProviderError::Unreachable(error.without_url());
    let mut response = request.send().await.map_err(unreachable)?;
    let status = response.status();
    let mut body = Vec::new();
    while let Some(part) = response.chunk().await.map_err(unreachable)? {
        if body.len() + part.len() > ANSWER_BYTES_MAX {
            return Err(ProviderError::InvalidResponse("a response that is too long"));
        }
        body.extend_from_slice(&part);
    }
    if !status.is_success() {
        #[derive(Deserialize)]
        struct Refusal {
            error: String,
        }
        let refusal = serde_json::from_slice(&body).map(|refusal: Refusal| refusal.error);
        return Err(ProviderError::Refused(refusal.unwrap_or_else(|_| status.to_string())));
    }
    serde_json::from_slice(&body).map_err(ProviderError::InvalidJson)
}

/// The random values of one login. The browser keeps them as `STATE.NONCE.VERIFIER`.
struct Proof<'a> {
    state: &'a str,
    nonce: &'a str,
    verifier: &'a str,
}

impl<'a> Proof<'a> {
    fn read(text: &'a str) -> Option<Self> {
        let (state, rest) = text.split_once('.')?;
        let (nonce, verifier) = rest.split_once('.')?;
        Some(Self { state, nonce, verifier })
    }
}

#[async_trait]
impl IdentityProvider for OpenIdProvider {
    fn label(&self) -> &str {
        &self.settings.label
    }

    async fn begin(&self, callback: &str) -> Result<BegunLogin, ProviderError> {
        let endpoints = self.endpoints().await?;
        let random = |bytes| hex_id(&*self.runtime.entropy, bytes);
        let state = random(RANDOM_BYTES);
        let nonce = random(RANDOM_BYTES);
        let verifier = random(VERIFIER_BYTES);
        let challenge = URL_SAFE_NO_PAD.encode(Sha256::digest(verifier.as_bytes()));
        let mut scope = "openid profile email".to_owned();
        for extra in &self.settings.scopes {
            scope.push(' ');
            scope.push_str(extra);
        }
        let url = Url::parse_with_params(
            &endpoints.authorization_endpoint,
            [
                ("response_type", "code"),
                ("scope", &scope),
                ("client_id", &self.settings.client_id),
                ("redirect_uri", callback),
                ("state", &state),
                ("nonce", &nonce),
                ("code_challenge", &challenge),
                ("code_challenge_method", "S256"),
            ],
        );
        let url = url.map_err(|_| ProviderError::InvalidResponse("an invalid `authorization_endpoint`"))?;
        Ok(BegunLogin { url: url.into(), proof: format!("{state}.{nonce}.{verifier}") })
    }

    async fn finish(
        &self,
        callback: &str,
        proof: &str,
        state: &str,
        code: &str,
    ) -> Result<ProvenUser, ProviderError> {
        let proof = Proof::read(proof).filter(|proof| proof.state == state && !state.is_empty());
        let proof = proof.ok_or(ProviderError::UnknownLogin)?;
        let endpoints = self.endpoints().await?;
        let Settings { client_id, name_claim, domains, groups_claim, .. } = &self.settings;
        let form = [
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", callback),
            ("code_verifier", proof.verifier),
        ];
        let tokens = self.exchange(endpoints, &form).await?;
        let now_s = self.runtime.clock.unix_ms() / 1000;
        let expected = Expected { issuer: &endpoints.issuer, client_id, nonce: proof.nonce, now_s };
        let mut claims = Claims::read(&tokens.id_token, &expected)?;
        let has_name = claims.text(name_claim).is_some();
        let (_, name_proof) = name_of(&claims, name_claim, domains);
        let has_verified_name = has_name && name_proof == NameProof::Verified;
        if !has_verified_name || claims.list(groups_claim).is_none() {
            match self.user_info(endpoints, &tokens).await {
                Ok(Some(user)) => claims.complete(user)?,
                // Fail if the ID token has no name either, because a new account would keep a substitute name
                // permanently.
                Err(why) if !has_name => return Err(why),
                Err(why) => tracing::warn!(
                    %why,
                    "cannot read the OpenID user info; the login has only the groups of its token"
                ),
                Ok(None) => {}
            }
        }
        let (name, proof) = name_of(&claims, name_claim, domains);
        let are_groups_left_out = claims.is_left_out(groups_claim);
        if are_groups_left_out {
            tracing::warn!(user = name, "the login has no groups: {}", super::GROUPS_LEFT_OUT);
        }
        Ok(ProvenUser {
            are_groups_left_out,
            groups: claims.list(groups_claim).into_iter().flatten().collect(),
            identity: Identity { issuer: endpoints.issuer.clone(), subject: claims.sub, entry: None },
            name,
            proof,
        })
    }
}
