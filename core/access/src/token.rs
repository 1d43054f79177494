//! The node's own JSON Web Tokens, signed with HMAC-SHA256 (`HS256`, RFC 7518, section 3.2).
//!
//! Only tokens in the exact format written here or in `agent.rs` are accepted. Their header is fixed, so that a token
//! cannot choose how it is verified. The signature is checked before anything is parsed.
//!
//! Several nodes can form a cluster or a swarm, whose members share signing keys. An *agent* is a node that serves
//! pulls on behalf of a cluster. It gets only a public key, so it can verify tokens but cannot issue them.

mod agent;

use dockless_oci::Digest;
use hmac::{Hmac, KeyInit as _, Mac as _};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use sha2::Sha256;

pub use self::agent::TokenKey;
use super::jwt::{self, Jwt};
use super::scope::ScopeClaim;

/// The maximum length of a token in bytes, because most proxies and servers accept header lines of up to 8 KiB.
///
/// A token that would be longer is not issued. That happens, for example, with 32 scopes for the longest repository
/// names.
pub const TOKEN_BYTES_MAX: usize = 7_680;

/// The length of the signing key, which equals the output length of SHA-256 (RFC 7518, section 3.2).
pub const KEY_BYTES: usize = 32;

/// `{"alg":"HS256","typ":"JWT"}`
const HEADER: &str = "eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9";

/// Signs and verifies tokens.
pub(super) struct Signer {
    /// The node's own key.
    mac: Hmac<Sha256>,
    /// The keys shared with other members. Tokens that the node signed with its own key stay valid.
    shared: RwLock<SharedKeys>,
}

/// The keys that a node shares with the other members of its cluster or swarm.
#[derive(Default)]
struct SharedKeys {
    accepted: Vec<Hmac<Sha256>>,
    /// Whether the first shared key signs new tokens.
    signs: bool,
}

/// The claims of a token. Times are in seconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claims {
    /// The issuer.
    pub(super) iss: String,
    /// The service.
    pub(super) aud: String,
    /// The user; absent for a caller without credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) sub: Option<String>,
    /// The issue time.
    pub(super) iat: u64,
    /// The start of the validity.
    pub(super) nbf: u64,
    /// The end of the validity.
    pub(super) exp: u64,
    /// A unique id.
    pub(super) jti: String,
    pub(super) purpose: Purpose,
    /// The granted scopes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) access: Vec<ScopeClaim>,
    /// A fingerprint (keyed hash) that ties the token to the password or token with which the caller logged in.
    ///
    /// It is computed from the stored hash of that credential. A login without such a credential has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) password: Option<String>,
    /// If the caller logged in with a personal token or the token of a robot account, the id of that token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) via: Option<String>,
    /// The one image or blob that a link opens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) content: Option<Digest>,
}

/// The purpose of a token. A token is only accepted for its own purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Purpose {
    Access,
    Refresh,
    /// The login of a browser.
    Session,
    /// A token that is embedded in a URL, for clients that cannot log in.
    Link,
    /// Lets a cache ask what a login may pull. It is no credential.
    Voucher,
}

/// The token was not issued by this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a token of this registry")]
pub(super) struct InvalidToken;

impl Signer {
    pub(super) fn new(key: &[u8; KEY_BYTES]) -> Self {
        Self { mac: keyed(key), shared: RwLock::default() }
    }

    /// Accepts the tokens that were signed with these keys. If `signs` is set, the first key signs new tokens.
    pub(super) fn set_shared_keys(&self, keys: &[[u8; KEY_BYTES]], signs: bool) {
        let accepted = keys.iter().map(keyed).collect();
        *self.shared.write() = SharedKeys { accepted, signs };
    }

    /// The keys whose tokens are accepted.
    fn accepted(&self) -> impl Iterator<Item = Hmac<Sha256>> {
        let shared = |at: usize| self.shared.read().accepted.get(at).cloned();
        (0..).map_while(shared).chain([self.mac.clone()])
    }

    /// The key for new tokens.
    fn current(&self) -> Hmac<Sha256> {
        let shared = self.shared.read();
        match shared.accepted.first() {
            Some(first) if shared.signs => first.clone(),
            _ => self.mac.clone(),
        }
    }

    /// Signs the claims; `None` if the token would be longer than [`TOKEN_BYTES_MAX`].
    pub(super) fn sign(&self, claims: &Claims) -> Option<String> {
        let token = self.sign_bytes(&serde_json::to_vec(claims).expect("claims have only string keys"));
        (token.len() <= TOKEN_BYTES_MAX).then_some(token)
    }

    /// A signed token with arbitrary content.
    pub(super) fn sign_bytes(&self, claims: &[u8]) -> String {
        jwt::encode(HEADER, claims, |signed| Some(self.signature(signed))).expect("HMAC cannot fail")
    }

    /// Like [`Signer::sign`], but signs with Ed25519. Also returns the public key with which agents can verify the
    /// token.
    pub(super) fn sign_for_agents(&self, claims: &Claims) -> Option<(String, TokenKey)> {
        let seed = seed_for_agents(self.current());
        agent::sign(&seed, claims).zip(TokenKey::of_seed(&seed))
    }

    /// The claims of a token that was signed with the node's key or a shared key. Does not check its validity period.
    pub(super) fn verify(&self, token: &str) -> Result<Claims, InvalidToken> {
        if token.starts_with(agent::HEADER) {
            let mut keys = self.accepted().filter_map(|mac| TokenKey::of_seed(&seed_for_agents(mac)));
            return keys.find_map(|key| key.verify(token)).ok_or(InvalidToken);
        }
        let jwt = Jwt::split(token).ok_or(InvalidToken)?;
        if token.len() > TOKEN_BYTES_MAX || jwt.header != HEADER {
            return Err(InvalidToken);
        }
        let signature = jwt.signature().ok_or(InvalidToken)?;
        if !self.accepted().any(|mac| mac.chain_update(jwt.signed).verify_slice(&signature).is_ok()) {
            return Err(InvalidToken);
        }
        jwt::decode(jwt.claims).ok_or(InvalidToken)
    }

    /// A fingerprint of a secret (such as a password hash) that does not reveal it: 128 bits in hexadecimal.
    pub(super) fn fingerprint(&self, secret: &[u8]) -> String {
        fingerprint(self.current(), secret)
    }

    /// Whether verified claims contain the fingerprint of this secret.
    pub(super) fn has_fingerprint(&self, claims: &Claims, secret: &[u8]) -> bool {
        self.accepted().any(|mac| claims.password == Some(fingerprint(mac, secret)))
    }

    /// Derives the S3 secret key for the personal or robot token with this id and hash. It has 160 bits in hexadecimal,
    /// which is as many characters as an AWS secret key.
    pub(super) fn signing_secret(&self, id: &str, hash: &str) -> String {
        let mut mac = self.mac.clone();
        // The prefix separates this use of the key from all others: no other signed message begins with it.
        mac.update(format!("object storage\0{id}\0{hash}").as_bytes());
        hex::encode(&mac.finalize().into_bytes()[..20])
    }

    fn signature(&self, signed: &[u8]) -> [u8; 32] {
        let mut mac = self.current();
        mac.update(signed);
        mac.finalize().into_bytes().into()
    }
}

fn keyed(key: &[u8; KEY_BYTES]) -> Hmac<Sha256> {
    Hmac::new_from_slice(key).expect("HMAC takes keys of any length")
}

/// Derives the seed of the Ed25519 key pair from an HMAC key.
fn seed_for_agents(mac: Hmac<Sha256>) -> [u8; 32] {
    // The prefix separates this use of the key from all others: no other signed message begins with it.
    mac.chain_update(b"agents\0").finalize().into_bytes().into()
}

fn fingerprint(mac: Hmac<Sha256>, secret: &[u8]) -> String {
    // No token begins with this prefix, so a signature can never equal a fingerprint.
    hex::encode(&mac.chain_update(b"fingerprint\0").chain_update(secret).finalize().into_bytes()[..16])
}

impl std::fmt::Debug for Signer {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Signer(..)")
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;

    use super::*;
    use crate::scope::Scope;
    use proptest::prelude::*;

    fn signer() -> Signer {
        Signer::new(&[9; KEY_BYTES])
    }

    fn claims() -> Claims {
        let scope = Scope::parse("repository:a/b:pull,push").unwrap().unwrap();
        Claims {
            iss: "dockless".into(),
            aud: "dockless".into(),
            sub: Some("alice".into()),
            iat: 1_000,
            nbf: 1_000,
            exp: 2_000,
            jti: "01".into(),
            purpose: Purpose::Access,
            access: vec![ScopeClaim::from(&scope)],
            password: None,
            via: None,
            content: None,
        }
    }

    #[test]
    fn the_header_constant_is_the_header() {
        assert_eq!(URL_SAFE_NO_PAD.decode(HEADER).unwrap(), br#"{"alg":"HS256","typ":"JWT"}"#);
    }

    #[test]
    fn the_signature_is_that_of_rfc_7515_appendix_a_1() {
        // The example in the RFC. Its key is longer than ours, and its header has a line break.
        let key = "AyM1SysPpbyDfgZld3umj1qzKObwVMkoqQ-EstJQLr_T-1qS0gZH75aKtMN3Yj0iPS4hcgUuTwjAzZr1Z9CAow";
        let signed = "eyJ0eXAiOiJKV1QiLA0KICJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQo\
                      gImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ";
        let signer = Signer {
            mac: Hmac::new_from_slice(&URL_SAFE_NO_PAD.decode(key).unwrap()).unwrap(),
            shared: RwLock::default(),
        };
        let signature = URL_SAFE_NO_PAD.encode(signer.signature(signed.as_bytes()));
        assert_eq!(signature, "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk");
        // A valid signature, but not in our format.
        assert_eq!(signer.verify(&format!("{signed}.{signature}")), Err(InvalidToken));
    }

    #[test]
    fn a_token_gives_back_its_claims() {
        let token = signer().sign(&claims()).unwrap();
        assert_eq!(signer().verify(&token), Ok(claims()));
    }

    #[test]
    fn tokens_of_another_key_and_unsigned_ones_are_refused() {
        let token = Signer::new(&[8; KEY_BYTES]).sign(&claims()).unwrap();
        assert_eq!(signer().verify(&token), Err(InvalidToken));
        let genuine = signer().sign(&claims()).unwrap();
        let body = genuine.split('.').nth(1).unwrap();
        let none = URL_SAFE_NO_PAD.encode(br#"{"alg":"none"}"#);
        for forged in [
            format!("{none}.{body}."),
            format!("{none}.{body}"),
            format!("{HEADER}.{body}."),
            format!("{HEADER}.{body}"),
            format!("{genuine}="),
            format!(" {genuine}"),
            genuine.replace('.', ".."),
            String::new(),
            "..".into(),
        ] {
            assert_eq!(signer().verify(&forged), Err(InvalidToken), "{forged}");
        }
    }

    #[test]
    fn a_signed_header_with_another_algorithm_is_refused() {
        let header = URL_SAFE_NO_PAD.encode(br#"{"typ":"JWT","alg":"HS256"}"#);
        let body = URL_SAFE_NO_PAD.encode(serde_json::to_vec(&claims()).unwrap());
        let signed = format!("{header}.{body}");
        let signature = URL_SAFE_NO_PAD.encode(signer().signature(signed.as_bytes()));
        assert_eq!(signer().verify(&format!("{signed}.{signature}")), Err(InvalidToken));
    }

    #[test]
    fn a_token_longer_than_a_header_line_is_not_written() {
        let mut long = claims();
        let scope = Scope::parse(&format!("repository:{}:pull", "a".repeat(255))).unwrap().unwrap();
        long.access = vec![ScopeClaim::from(&scope); 32];
        assert_eq!(signer().sign(&long), None);
        assert_eq!(signer().verify(&"a".repeat(TOKEN_BYTES_MAX + 1)), Err(InvalidToken));
    }

    proptest! {
        #[test]
        fn any_text_is_refused_without_panic(text in "\\PC{0,80}", dotted in "[A-Za-z0-9_.-]{0,120}") {
            prop_assert_eq!(signer().verify(&text), Err(InvalidToken));
            prop_assert_eq!(signer().verify(&dotted), Err(InvalidToken));
            let with_header = format!("{HEADER}.{dotted}");
            prop_assert_eq!(signer().verify(&with_header), Err(InvalidToken));
        }

        #[test]
        fn any_change_of_a_token_is_refused(position in any::<prop::sample::Index>(), byte in any::<u8>()) {
            let token = signer().sign(&claims()).unwrap();
            let mut changed = token.clone().into_bytes();
            let position = position.index(changed.len());
            changed[position] = byte;
            let changed = String::from_utf8_lossy(&changed).into_owned();
            prop_assume!(changed != token);
            prop_assert_eq!(signer().verify(&changed), Err(InvalidToken));
        }

        #[test]
        fn genuine_signatures_over_any_body_are_read_without_panic(body in proptest::collection::vec(any::<u8>(), 0..120)) {
            let _ = signer().verify(&signer().sign_bytes(&body));
        }
    }
}
