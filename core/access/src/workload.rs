//! Logins of workloads: a CI job or a pod shows an OpenID Connect token of its platform as the password of a robot
//! ([ADR 14](../../../docs/internals/adr/0014-scans-and-workloads.md)).

mod keys;

use std::path::PathBuf;

use dockless_runtime::{BoxFuture, Runtime};
use serde::Deserialize;
use serde_json::{Map, Value};

use self::keys::KeyCache;
use crate::caller::Caller;
use crate::error::Refusal;
use crate::guard::Guard;
use crate::jwt::{self, Audience, Jwt};
use crate::openid::ProviderError;
use crate::secret_file::SecretSource;

/// How far the issuer's clock may be ahead.
const CLOCK_SKEW_S: u64 = 60;

/// The longest token. Those of GitHub and GitLab have about 2 KiB.
const TOKEN_BYTES_MAX: usize = 16 << 10;

/// A platform that issues tokens to its workloads.
#[derive(Clone, Debug)]
pub struct IssuerSettings {
    /// What robots call it.
    pub name: String,
    /// The claim `iss` of its tokens.
    pub url: String,
    /// What the claim `aud` must contain, so that tokens for other services are refused.
    pub audience: String,
    /// Where its public keys are.
    pub keys: IssuerKeys,
    /// Additional trusted certificates, PEM.
    pub ca: Option<Vec<u8>>,
    /// The token with which the node asks for the keys.
    pub bearer: Option<SecretSource>,
}

/// Where the JSON Web Key Set (RFC 7517) of an issuer is.
#[derive(Clone, Debug)]
pub enum IssuerKeys {
    /// At the address that the issuer's description names.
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

#[derive(Deserialize)]
struct Validity {
    iss: String,
    aud: Audience,
    #[serde(deserialize_with = "jwt::seconds")]
    exp: u64,
    #[serde(default, deserialize_with = "jwt::seconds")]
    nbf: u64,
}

impl WorkloadIssuer {
    /// Checks the settings, and reads a file with keys. An address is not asked before the first login. Blocks.
    pub fn new(runtime: &Runtime, settings: IssuerSettings) -> Result<Self, ProviderError> {
        Ok(Self { keys: KeyCache::new(runtime, &settings)?, settings })
    }

    /// Checks a token that names this issuer.
    async fn verify(&self, jwt: &Jwt<'_>, validity: &Validity, now_s: u64) -> Result<(), &'static str> {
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
    password.starts_with("eyJ") && Jwt::split(password).is_some()
}

impl Guard {
    /// The robot `user`, if it accepts the token. The login ends when the token expires.
    pub(crate) fn login_workload<'a>(
        &'a self,
        user: &'a str,
        token: &'a str,
    ) -> BoxFuture<'a, Result<Caller, Refusal>> {
        Box::pin(async move {
            let unreadable = || Refusal::Workload("it cannot be read, or lacks `iss`, `aud` or `exp`");
            if token.len() > TOKEN_BYTES_MAX {
                return Err(unreadable());
            }
            let jwt = Jwt::split(token.trim_end()).ok_or_else(unreadable)?;
            let validity: Validity = jwt::decode(jwt.claims).ok_or_else(unreadable)?;
            let claims: Map<String, Value> = jwt::decode(jwt.claims).ok_or_else(unreadable)?;
            let directory = self.accounts.current().await;
            let robot = directory.robot(user, self.runtime.clock.unix_ms());
            let workload = robot.as_ref().and_then(|robot| robot.record.workload.as_ref());
            let mut refusal = None;
            // Kubernetes clusters often share their address, but not their keys.
            let rules = self.rules.load_full();
            for issuer in rules.issuers.iter().filter(|issuer| issuer.settings.url == validity.iss) {
                if let Err(why) = issuer.verify(&jwt, &validity, self.now_s()).await {
                    refusal.get_or_insert(why);
                    continue;
                }
                // The client does not learn which robots exist, or what they expect.
                refusal = Some("no robot of this name accepts its claims; the log of the node has the cause");
                let subject = claims.get("sub").and_then(Value::as_str).unwrap_or_default();
                let Some(workload) = workload.filter(|workload| workload.issuer == issuer.settings.name)
                else {
                    tracing::info!(
                        ?user,
                        ?subject,
                        issuer = issuer.settings.name,
                        "refused the login of a workload: no robot of this name trusts the issuer"
                    );
                    continue;
                };
                if let Some(claim) = workload.unmet(&claims) {
                    let found = jwt::values(&claims, claim).unwrap_or_default();
                    tracing::info!(
                        ?user,
                        ?subject,
                        claim,
                        ?found,
                        "refused the login of a workload: a claim does not match the conditions of the robot"
                    );
                    continue;
                }
                let caller = self.known(user, directory.robot_id(user)).await?;
                tracing::info!(user, ?subject, issuer = issuer.settings.name, "a workload logged in");
                return Ok(caller.until(Some(validity.exp.saturating_mul(1000))));
            }
            Err(Refusal::Workload(refusal.unwrap_or("its issuer is not in `access.issuers`")))
        })
    }
}
