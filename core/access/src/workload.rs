//! Logins of workloads, such as CI jobs and pods. A workload gets an OpenID Connect token from its platform, and
//! presents the token as the password of a robot account ([ADR
//! 14](../../../docs/internals/adr/0014-scans-and-workloads.md)).

mod keys;

use std::path::PathBuf;

use dockless_runtime::Runtime;
use serde::Deserialize;

use self::keys::KeyCache;
use crate::jwt::{self, Audience, Jwt};
use crate::openid::ProviderError;
use crate::secret_file::SecretSource;

/// How far the issuer's clock may be ahead.
const CLOCK_SKEW_S: u64 = 60;

/// The maximum length of a token. The tokens of GitHub and GitLab have about 2 KiB.
pub(crate) const TOKEN_BYTES_MAX: usize = 16 << 10;

/// A platform that issues tokens to its workloads.
#[derive(Clone, Debug)]
pub struct IssuerSettings {
    /// The name by which robots refer to the issuer.
    pub name: String,
    /// The claim `iss` of its tokens.
    pub url: String,
    /// What the claim `aud` must contain, so that tokens for other services are refused.
    pub audience: String,
    /// Where its public keys are.
    pub keys: IssuerKeys,
    /// Additional trusted certificates, PEM.
    pub ca: Option<Vec<u8>>,
    /// The bearer token that the node sends when it requests the public keys.
    pub bearer: Option<SecretSource>,
}

/// Where the JSON Web Key Set (RFC 7517) of an issuer is.
#[derive(Clone, Debug)]
pub enum IssuerKeys {
    /// At the address that the issuer's discovery document names.
    Discovered,
    /// At this address.
    Url(String),
    /// In this file.
    File(PathBuf),
    /// In this text.
    Text(String),
}

/// Verifies the tokens of one issuer.
pub struct WorkloadIssuer {
    pub(crate) settings: IssuerSettings,
    keys: KeyCache,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
}

/// The claims that say who issued a token, for whom, and for which period.
#[derive(Deserialize)]
pub(crate) struct Validity {
    pub(crate) iss: String,
    aud: Audience,
    #[serde(deserialize_with = "jwt::seconds")]
    pub(crate) exp: u64,
    #[serde(default, deserialize_with = "jwt::seconds")]
    nbf: u64,
}

impl WorkloadIssuer {
    /// Checks the settings, and reads the keys if they are in a file. Keys at a URL are not fetched before the first
    /// login. Blocks.
    pub fn new(runtime: &Runtime, settings: IssuerSettings) -> Result<Self, ProviderError> {
        Ok(Self { keys: KeyCache::new(runtime, &settings)?, settings })
    }

    /// Checks a token whose claim `iss` is this issuer. The error says why the token is refused.
    pub(crate) async fn verify(
        &self,
        jwt: &Jwt<'_>,
        validity: &Validity,
        now_s: u64,
    ) -> Result<(), &'static str> {
        let (header, signature) =
            jwt::decode::<Header>(jwt.header).zip(jwt.signature()).ok_or("it cannot be read")?;
        if jwt.has_critical_header() {
            return Err("its header has `crit`, and no extension is supported");
        }
        let keys = self.keys.current(&self.settings, header.kid.as_deref()).await;
        let keys =
            keys.ok_or("the keys of its issuer cannot be fetched; the log of the node has the cause")?;
        if !keys.iter().any(|key| key.verifies(&header, jwt.signed, &signature)) {
            return Err("no key of its issuer has signed it");
        }
        if !validity.aud.has(&self.settings.audience) {
            return Err("it is for another audience; request it for the `audience` in `access.issuers`");
        }
        if validity.exp <= now_s {
            return Err("it has expired; log in with a new one");
        }
        if validity.nbf > now_s + CLOCK_SKEW_S {
            return Err("it is not valid yet; compare the clocks");
        }
        Ok(())
    }
}

/// Whether a password has the form of a JSON Web Token.
pub(crate) fn is_token(password: &str) -> bool {
    // `eyJ` is how the Base64 encoding of the JSON header begins.
    password.starts_with("eyJ") && Jwt::split(password).is_some()
}
