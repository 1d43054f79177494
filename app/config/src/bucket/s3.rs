//! A bucket of a service that speaks the protocol of Amazon S3.

use std::path::PathBuf;

use dockless_runtime::disk::Disk;
use dockless_store::{BucketSettings, S3Encryption, S3Login, Service};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ConfigError, PREFIX, Secret, authorities, check_endpoint, contradiction, secret};

/// A bucket of a service that speaks the protocol of Amazon S3.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct S3 {
    /// The address of the service, such as `https://s3.eu-central-1.amazonaws.com`. For a service that wants the bucket
    /// in the host name, write `https://{bucket}.HOST`.
    endpoint: String,
    /// The bucket, which must exist.
    bucket: String,
    /// The prefix of all object names. Nodes that share a bucket need different ones.
    prefix: String,
    /// A prefix that all members of a cluster use together, so that each blob is stored once. `prefix` is then only read, and
    /// emptied by `dockless storage move`.
    shared_prefix: Option<String>,
    /// A file with certificates in PEM format that are trusted in addition to the public authorities.
    ca: Option<PathBuf>,
    /// The region of the bucket.
    region: String,
    /// The access key id.
    access_key_id: String,
    /// A file with the value of `storage.s3.access_key_id`.
    access_key_id_file: Option<PathBuf>,
    /// The secret access key.
    secret_access_key: Option<Secret>,
    /// A file with the value of `storage.s3.secret_access_key`.
    secret_access_key_file: Option<PathBuf>,
    /// The session token of a temporary access key.
    session_token: Option<Secret>,
    /// A file with the value of `storage.s3.session_token`.
    session_token_file: Option<PathBuf>,
    /// The role to assume by web identity, instead of an access key.
    role_arn: Option<String>,
    /// The file with the OpenID Connect token for that role, such as that of a Kubernetes service account.
    web_identity_token_file: Option<PathBuf>,
    /// The token service for that role. When not given: `https://sts.REGION.amazonaws.com`.
    sts_endpoint: Option<String>,
    /// Log in with the role of the EC2 machine, ECS task or EKS pod, instead of an access key.
    machine_role: bool,
    /// Let the service encrypt new objects, whatever the default of the bucket is.
    encrypt: bool,
    /// The KMS key for that. When not given, the service uses a key of its own.
    kms_key_id: Option<String>,
}

impl Default for S3 {
    fn default() -> Self {
        Self {
            endpoint: String::new(),
            bucket: String::new(),
            prefix: PREFIX.to_owned(),
            shared_prefix: None,
            ca: None,
            region: "us-east-1".to_owned(),
            access_key_id: String::new(),
            secret_access_key: None,
            secret_access_key_file: None,
            access_key_id_file: None,
            session_token: None,
            session_token_file: None,
            role_arn: None,
            web_identity_token_file: None,
            sts_endpoint: None,
            machine_role: false,
            encrypt: false,
            kms_key_id: None,
        }
    }
}

impl S3 {
    pub(super) fn is_set(&self) -> bool {
        !self.bucket.is_empty()
    }

    pub(super) fn check(&self) -> Result<(), ConfigError> {
        if !self.is_set() {
            return Ok(());
        }
        super::check_prefixes("storage.s3", &self.prefix, self.shared_prefix.as_deref())?;
        check_endpoint("storage.s3.endpoint", &self.endpoint, "https://s3.example.org")?;
        let count = |value: bool, file: &Option<PathBuf>| u8::from(value) + u8::from(file.is_some());
        let key = (
            count(!self.access_key_id.is_empty(), &self.access_key_id_file),
            count(self.secret_access_key.is_some(), &self.secret_access_key_file),
            count(self.session_token.is_some(), &self.session_token_file),
        );
        let role = count(self.role_arn.is_some(), &self.web_identity_token_file);
        if self.kms_key_id.is_some() && !self.encrypt {
            return contradiction("`storage.s3.kms_key_id` needs `encrypt = true`");
        }
        match (key, role, &self.sts_endpoint) {
            ((0, 0, 0), 0, None) if self.machine_role => Ok(()),
            _ if self.machine_role => contradiction(
                "`storage.s3.machine_role` takes the place of an access key and of a web identity",
            ),
            ((1, 1, 0 | 1), 0, None) => Ok(()),
            ((0, 0, 0), 2, Some(endpoint)) if !endpoint.starts_with("https://") => contradiction(
                "`storage.s3.sts_endpoint` must begin with `https://`, because it gets the token",
            ),
            ((0, 0, 0), 2, _) => Ok(()),
            (_, 0, None) => contradiction(
                "`storage.s3` needs `access_key_id` and `secret_access_key`; give them and `session_token` either as \
                 a value or as a file, such as `secret_access_key_file`",
            ),
            ((0, 0, 0), ..) => {
                contradiction("`storage.s3` needs both `role_arn` and `web_identity_token_file`")
            }
            _ => contradiction("`storage.s3` takes an access key or a web identity, not both"),
        }
    }

    fn login(&self, disk: &dyn Disk) -> Result<S3Login, ConfigError> {
        if self.machine_role {
            let mut variables = crate::environment()?;
            variables.retain(|(name, value)| name.starts_with("AWS_") && !value.is_empty());
            return Ok(S3Login::Machine { variables });
        }
        if let Some((role, token_file)) = self.role_arn.clone().zip(self.web_identity_token_file.clone()) {
            let of_region = || format!("https://sts.{}.amazonaws.com", self.region);
            let endpoint = self.sts_endpoint.clone().unwrap_or_else(of_region);
            return Ok(S3Login::WebIdentity { role, token_file, endpoint });
        }
        let id = secret(disk, None, self.access_key_id_file.as_ref())?;
        let key = secret(disk, self.secret_access_key.as_ref(), self.secret_access_key_file.as_ref())?;
        Ok(S3Login::Key {
            id: id.unwrap_or_else(|| self.access_key_id.clone()),
            secret: key.unwrap_or_default(),
            session_token: secret(disk, self.session_token.as_ref(), self.session_token_file.as_ref())?,
        })
    }

    pub(super) fn read(&self, disk: &dyn Disk) -> Result<Option<BucketSettings>, ConfigError> {
        let Self { endpoint, bucket, prefix, region, .. } = self.clone();
        if !self.is_set() {
            return Ok(None);
        }
        let encryption =
            self.encrypt.then(|| self.kms_key_id.clone().map_or(S3Encryption::Managed, S3Encryption::Kms));
        let service = Service::S3 { region, login: self.login(disk)?, encryption };
        Ok(Some(BucketSettings {
            service,
            endpoint,
            bucket,
            prefix,
            shared_prefix: self.shared_prefix.clone(),
            redirects: false,
            leaving: false,
            ca: authorities(disk, self.ca.as_deref())?,
        }))
    }
}
