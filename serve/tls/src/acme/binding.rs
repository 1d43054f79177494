//! Registers an account with a contact or an external account binding (RFC 8555, section 7.3.4).
//!
//! `instant_acme` does so only for a key that it generates itself. All members must bind the one key that they share,
//! because some authorities accept a binding only once.

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::{Method, Request, header};
use instant_acme::{BodyWrapper, Error, HttpClient as _, Problem};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::order::{Client, OrderError, is_of_type};

/// An authority may refuse any nonce, and expects another attempt then.
const ATTEMPTS_MAX: usize = 3;

/// The account that the user has at the authority outside of ACME.
#[derive(Clone)]
pub struct ExternalAccount {
    id: String,
    key: hmac::Key,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Directory {
    new_nonce: String,
    new_account: String,
}

impl ExternalAccount {
    /// `None` if `key` is not in base64, as authorities hand it out.
    #[must_use]
    pub fn new(id: &str, key: &str) -> Option<Self> {
        let key = key.trim().trim_end_matches('=').replace('+', "-").replace('/', "_");
        let key = URL_SAFE_NO_PAD.decode(key).ok().filter(|key| !key.is_empty())?;
        Some(Self { id: id.to_owned(), key: hmac::Key::new(hmac::HMAC_SHA256, &key) })
    }
}

/// Registers the account key `pkcs8`.
pub(super) async fn register(
    client: &Client,
    directory: &str,
    pkcs8: &[u8],
    external: Option<&ExternalAccount>,
    mut contact: Option<&str>,
) -> Result<(), OrderError> {
    let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, pkcs8)
        .map_err(|_| OrderError::AccountKey)?;
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    let public_key = json!({ "crv": "P-256", "kty": "EC", "x": encode(x), "y": encode(y) });
    let Directory { new_nonce, new_account } = parse(&send(client, Method::GET, directory, None).await?.1)?;
    let mut payload = json!({ "termsOfServiceAgreed": true });
    if let Some(ExternalAccount { id, key }) = external {
        let protected = json!({ "alg": "HS256", "kid": id, "url": new_account });
        payload["externalAccountBinding"] =
            signed(&protected, &public_key, |text| Ok(encode(hmac::sign(key, text))))?;
    }
    let mut attempt = 0;
    loop {
        attempt += 1;
        payload["contact"] = Value::from_iter(contact.map(|address| format!("mailto:{address}")));
        let (head, _) = send(client, Method::HEAD, &new_nonce, None).await?;
        let nonce = head.headers.get("replay-nonce").and_then(|nonce| nonce.to_str().ok());
        let protected = json!({ "alg": "ES256", "jwk": public_key, "nonce": nonce, "url": new_account });
        let request = signed(&protected, &payload, |text| {
            key.sign(&SystemRandom::new(), text).map(encode).map_err(|_| OrderError::AccountKey)
        })?;
        let (head, body) = send(client, Method::POST, &new_account, Some(request)).await?;
        if head.status.is_success() {
            return Ok(());
        }
        let problem: Problem = parse(&body)?;
        // A certificate matters more than the address.
        let refuses_contact =
            ["invalidContact", "unsupportedContact"].iter().any(|kind| is_of_type(&problem, kind));
        if refuses_contact && contact.is_some() {
            contact = None;
        } else if attempt >= ATTEMPTS_MAX || !is_of_type(&problem, "badNonce") {
            return Err(Error::Api(problem).into());
        }
    }
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// A JSON Web Signature in its flattened form (RFC 7515, section 7.2.2).
fn signed(
    protected: &Value,
    payload: &Value,
    sign: impl FnOnce(&[u8]) -> Result<String, OrderError>,
) -> Result<Value, OrderError> {
    let [protected, payload] = [protected, payload].map(|part| encode(part.to_string()));
    let signature = sign(format!("{protected}.{payload}").as_bytes())?;
    Ok(json!({ "protected": protected, "payload": payload, "signature": signature }))
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    Ok(serde_json::from_slice(body)?)
}

async fn send(
    client: &Client,
    method: Method,
    url: &str,
    body: Option<Value>,
) -> Result<(http::response::Parts, Bytes), Error> {
    let request =
        Request::builder().method(method).uri(url).header(header::CONTENT_TYPE, "application/jose+json");
    let body = body.map(|body| body.to_string().into_bytes()).unwrap_or_default();
    let mut response = client.request(request.body(BodyWrapper::from(body))?).await?;
    Ok((response.parts, response.body.into_bytes().await.map_err(Error::Other)?))
}
