//! Who sent a request: access keys and what they may do.

use std::sync::Arc;

use dockless_registry::access::SecretSource;
use dockless_registry::{Access, Caller, Credentials, Refusal};
use s3s::auth::{S3Auth, SecretKey};
use s3s::{S3Result, s3_error};

/// An access key of the configuration.
#[derive(Clone)]
pub struct AccessKey {
    /// The access key id.
    pub id: String,
    /// The secret access key.
    pub secret: SecretSource,
    /// The user whose rights it has.
    pub user: String,
}

impl std::fmt::Debug for AccessKey {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("AccessKey").field("id", &self.id).finish_non_exhaustive()
    }
}

/// Finds the secrets and the users of access keys.
#[derive(Clone)]
pub(crate) struct Keys {
    pub(crate) access: Arc<Access>,
    pub(crate) configured: Arc<[AccessKey]>,
    pub(crate) runtime: dockless_runtime::Runtime,
}

impl Keys {
    fn configured(&self, id: &str) -> Option<&AccessKey> {
        self.configured.iter().find(|key| key.id == id)
    }

    /// The caller with this access key; without one, anybody.
    pub(crate) async fn caller(&self, id: Option<&str>) -> S3Result<Caller> {
        let unknown = || s3_error!(InvalidAccessKeyId, "there is no such access key");
        if !self.access.required() {
            return Ok(Caller::anonymous());
        }
        let Some(id) = id else {
            let anybody = self.access.authenticate(Credentials::None).await;
            return anybody.map_err(|_: Refusal| unknown());
        };
        let caller = match self.configured(id) {
            Some(key) => self.access.user_with_proof(&key.user).await,
            None => self.access.holder_of_token(id).await,
        };
        caller.map_err(|refusal| match refusal {
            Refusal::Unavailable(_) => s3_error!(ServiceUnavailable, "{refusal}"),
            _ => unknown(),
        })
    }
}

#[async_trait::async_trait]
impl S3Auth for Keys {
    async fn get_secret_key(&self, id: &str) -> S3Result<SecretKey> {
        if let Some(key) = self.configured(id) {
            return Ok(key.secret.current(&self.runtime).await.into());
        }
        if !self.access.required() {
            // Everybody may do everything here, but clients cannot do without a key.
            return Ok(id.into());
        }
        if let Some(secret) = self.access.signing_secret(id).await {
            return Ok(secret.into());
        }
        // This tells an unknown key from one that cannot be checked now.
        self.caller(Some(id)).await?;
        Err(s3_error!(InvalidAccessKeyId, "there is no such access key"))
    }
}
