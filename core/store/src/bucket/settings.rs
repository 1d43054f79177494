//! Where a bucket is, and how it is accessed.

use std::fmt;
use std::path::PathBuf;

use object_store::azure::{AzureAccessKey, AzureCredential, split_sas};

use crate::error::StoreError;

/// The error codes with which the three services report a missing bucket.
const MISSING: [&str; 2] = ["NoSuchBucket", "ContainerNotFound"];

/// The HTTP statuses for a request whose credentials are wrong or not sufficient.
const REFUSED: [&str; 2] = ["401 Unauthorized", "403 Forbidden"];

/// A bucket in which blobs are kept.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BucketSettings {
    /// The service that has the bucket.
    pub service: Service,
    /// The address of the service, such as `https://s3.eu-central-1.amazonaws.com`.
    pub endpoint: String,
    /// The bucket, which must exist. Azure calls it a container.
    pub bucket: String,
    /// The prefix of all object names; may be empty. Nodes that share a bucket need different prefixes.
    pub prefix: String,
    /// The prefix that all members of a cluster use together, instead of `prefix`.
    pub shared_prefix: Option<String>,
    /// Whether clients are redirected to signed URLs, so that they download blobs directly from the bucket.
    pub redirects: bool,
    /// Whether the node is moving out of this bucket. New blobs are then stored elsewhere, and the blobs in the bucket
    /// are moved there too.
    pub leaving: bool,
    /// Certificates in PEM format that are trusted in addition to the public authorities.
    pub ca: Option<Vec<u8>>,
}

/// The protocol of an object storage service, with its credentials.
#[derive(Clone, PartialEq, Eq)]
pub enum Service {
    /// Amazon S3, and others that speak its protocol.
    S3 {
        /// The region that requests are signed for.
        region: String,
        /// The credentials.
        login: S3Login,
        /// How the service must encrypt new objects; `None` leaves that to the bucket.
        encryption: Option<S3Encryption>,
    },
    /// Azure Blob Storage.
    Azure {
        /// The storage account.
        account: String,
        /// The credentials.
        login: AzureLogin,
    },
    /// Google Cloud Storage.
    Google {
        /// The content of the key file of a service account, in JSON.
        key: String,
    },
}

/// The credentials for Amazon S3.
#[derive(Clone, PartialEq, Eq)]
pub enum S3Login {
    /// An access key.
    Key {
        /// The access key id.
        id: String,
        /// The secret access key.
        secret: String,
        /// The session token of a temporary key.
        session_token: Option<String>,
    },
    /// An OpenID Connect token that is exchanged for temporary keys (`AssumeRoleWithWebIdentity`).
    WebIdentity {
        /// The ARN of the role.
        role: String,
        /// The file with the token, which is read for each exchange.
        token_file: PathBuf,
        /// The address of the token service.
        endpoint: String,
    },
    /// The role of the machine or container. A local credential service hands out its temporary keys.
    Machine {
        /// The environment variables. Those that begin with `AWS_` may specify the address of the credential service.
        variables: Vec<(String, String)>,
    },
}

/// Server-side encryption.
#[derive(Clone, PartialEq, Eq)]
pub enum S3Encryption {
    /// With a key that the service manages.
    Managed,
    /// With the KMS key that has this id.
    Kms(String),
}

/// The credentials for Azure Blob Storage.
#[derive(Clone, PartialEq, Eq)]
pub enum AzureLogin {
    /// A key of the storage account, in Base64.
    Key(String),
    /// A shared access signature: the query of a signed URL.
    Sas(String),
}

impl fmt::Debug for Service {
    /// Prints only the name of the service, never the secrets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::S3 { .. } => "S3",
            Self::Azure { .. } => "Azure",
            Self::Google { .. } => "Google",
        })
    }
}

/// Whether the service has refused the key.
pub(super) fn is_refusal(error: &StoreError) -> bool {
    matches!(error, StoreError::Io(text) if REFUSED.iter().any(|status| text.contains(status)))
}

/// Stands for the name of the bucket in an endpoint.
const BUCKET: &str = "{bucket}";

impl BucketSettings {
    pub(super) fn has_bucket_in_host(&self) -> bool {
        self.endpoint.contains(BUCKET)
    }

    /// The URL to which requests go.
    pub(super) fn address(&self) -> String {
        self.endpoint.trim_end_matches('/').replace(BUCKET, &self.bucket)
    }

    /// Rewrites an error from the node's start so that it names the cause: an unusable machine role, a missing bucket
    /// or a refused key.
    pub(super) fn explain(&self, error: StoreError) -> StoreError {
        let StoreError::Io(text) = &error else { return error };
        let endpoint = self.address();
        let bucket = &self.bucket;
        let uses_machine_role = matches!(self.service, Service::S3 { login: S3Login::Machine { .. }, .. });
        // An error that does not name the endpoint comes from the credential service.
        if uses_machine_role && !text.contains(endpoint.as_str()) {
            StoreError::Io(format!(
                "no access key for `{bucket}` is configured, and the machine's role cannot be used: {text}"
            ))
        } else if MISSING.iter().any(|code| text.contains(code)) {
            StoreError::Io(format!("`{bucket}` does not exist at {endpoint}"))
        } else if is_refusal(&error) {
            let code = text.split_once("<Code>").and_then(|(_, rest)| rest.split_once("</Code>"));
            let code = code.map_or("no reason given", |(code, _)| code);
            StoreError::Io(format!("{endpoint} refuses the key for `{bucket}`: {code}"))
        } else {
            error
        }
    }
}

impl AzureLogin {
    pub(super) fn credential(&self) -> Result<AzureCredential, StoreError> {
        let invalid = |text: &str| Err(StoreError::Io(text.to_owned()));
        match self {
            Self::Key(key) => match AzureAccessKey::try_new(key) {
                Ok(key) => Ok(AzureCredential::AccessKey(key)),
                Err(_) => invalid("the account key is not Base64; copy the whole key, which ends in `==`"),
            },
            Self::Sas(token) => {
                // Accept a whole signed URL too, because users often paste that instead of its query.
                let query = token.rsplit_once('?').map_or(token.as_str(), |(_, query)| query);
                match split_sas(query) {
                    Ok(pairs) if pairs.iter().any(|(name, _)| name == "sig") => {
                        Ok(AzureCredential::SASToken(pairs))
                    }
                    _ => invalid("the SAS token has no signature; copy all of it, from `sv=` to `sig=...`"),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::client::Connector;

    fn azure(login: AzureLogin) -> BucketSettings {
        BucketSettings {
            service: Service::Azure { account: "account".into(), login },
            endpoint: "http://127.0.0.1:1/account/".into(),
            bucket: "images".into(),
            prefix: String::new(),
            shared_prefix: None,
            redirects: false,
            leaving: false,
            ca: None,
        }
    }

    #[test]
    fn an_incomplete_secret_is_refused_without_a_request() {
        let whole = "sv=2024-11-04&ss=b&srt=co&sp=rwdlac&se=2030-01-01T00%3A00%3A00Z&sig=abc%2Fdef%3D";
        let url = format!("https://account.blob.core.windows.net/?{whole}");
        for (login, refusal) in [
            (AzureLogin::Key("c2VjcmV0".into()), None),
            (AzureLogin::Key("c2VjcmV".into()), Some("Base64")),
            (AzureLogin::Sas(whole.into()), None),
            (AzureLogin::Sas(url), None),
            (AzureLogin::Sas("sv=2024-11-04&ss=b".into()), Some("signature")),
            (AzureLogin::Sas("c2VjcmV0".into()), Some("signature")),
        ] {
            let connected = Connector::new(&azure(login)).map(drop).map_err(|error| error.to_string());
            match refusal {
                None => assert_eq!(connected, Ok(())),
                Some(word) => assert!(connected.unwrap_err().contains(word)),
            }
        }
    }

    #[test]
    fn secrets_are_not_printed() {
        let settings = azure(AzureLogin::Key("c2VjcmV0".into()));
        assert!(!format!("{settings:?}").contains("c2VjcmV0"));
    }
}
