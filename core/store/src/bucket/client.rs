//! The client of an object storage service: time limits, retries and credentials.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use dockless_runtime::Runtime;
use dockless_runtime::simulation::ambient;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, AwsCredential, AwsCredentialProvider};
use object_store::azure::{AzureCredential, MicrosoftAzureBuilder};
use object_store::client::{HttpClient, HttpConnector};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::signer::Signer;
use object_store::{BackoffConfig, ClientOptions, CredentialProvider, ObjectStore, RetryConfig};
use parking_lot::Mutex;

use super::azure::AzureSigner;
use super::failed;
use super::settings::{AzureLogin, BucketSettings, S3Encryption, S3Login, Service};
use super::simulated::SimulatedHttp;
use crate::error::StoreError;

/// How long the service may be silent, including the time to send a request. Enough to send the largest part, 120 MB,
/// at 1 MB/s.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(120);

/// How long one attempt to connect may take.
const CONNECT_MAX: Duration = Duration::from_secs(5);

/// The longest pause between retries, which is also the longest time that a request keeps waiting after an outage has
/// ended.
pub(super) const BACKOFF_MAX: Duration = Duration::from_secs(3);

/// The environment variables with which EC2, ECS and EKS locate the service that provides the keys of an IAM role.
const ROLE_VARIABLES: [(&str, AmazonS3ConfigKey); 4] = [
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", AmazonS3ConfigKey::MetadataEndpoint),
    ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", AmazonS3ConfigKey::ContainerCredentialsRelativeUri),
    ("AWS_CONTAINER_CREDENTIALS_FULL_URI", AmazonS3ConfigKey::ContainerCredentialsFullUri),
    ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", AmazonS3ConfigKey::ContainerAuthorizationTokenFile),
];

/// What the clients of all three services can do.
pub(super) trait Client: ObjectStore + Signer {}

impl<T: ObjectStore + Signer> Client for T {}

/// Creates the clients of a bucket, and holds the credentials that they use.
pub(super) struct Connector {
    settings: BucketSettings,
    network: Network,
    amazon: Arc<Renewable<AwsCredential>>,
    azure: Arc<Renewable<AzureCredential>>,
    /// The Azure account key in Base64, for signing URLs.
    azure_key: Arc<Renewable<String>>,
}

impl Connector {
    pub(super) fn new(settings: &BucketSettings) -> Result<Self, StoreError> {
        let connector = Self {
            settings: settings.clone(),
            network: Network::new(settings)?,
            amazon: Arc::new(Renewable(Mutex::default())),
            azure: Arc::new(Renewable(Mutex::default())),
            azure_key: Arc::new(Renewable(Mutex::default())),
        };
        connector.renew(&settings.service)?;
        Ok(connector)
    }

    /// Uses the key of `service` from the next request on.
    pub(super) fn renew(&self, service: &Service) -> Result<(), StoreError> {
        match service.clone() {
            Service::S3 { login: S3Login::Key { id, secret, session_token }, .. } => {
                self.amazon.set(AwsCredential { key_id: id, secret_key: secret, token: session_token });
            }
            Service::Azure { login, .. } => {
                self.azure.set(login.credential()?);
                if let AzureLogin::Key(key) = login {
                    self.azure_key.set(key);
                }
            }
            Service::S3 { .. } | Service::Google { .. } => {}
        }
        Ok(())
    }

    /// The signer of URLs for the bucket of `client`.
    pub(super) fn signer(&self, client: Arc<dyn Client>) -> Arc<dyn Signer> {
        let Service::Azure { account, .. } = &self.settings.service else { return client };
        let container = format!("/blob/{account}/{}", self.settings.bucket);
        Arc::new(AzureSigner { library: client, container, key: self.azure_key.clone() })
    }

    /// Builds a client that retries for `retry_timeout`. Credentials are always set explicitly.
    ///
    /// Without credentials, the library would ask the metadata service of the machine. That is allowed only with
    /// [`S3Login::Machine`].
    pub(super) fn connect(&self, retry_timeout: Duration) -> Result<Arc<dyn Client>, StoreError> {
        let backoff = BackoffConfig { max_backoff: BACKOFF_MAX, ..BackoffConfig::default() };
        // Set the retry limit high enough that the timeout is always reached first.
        let max_retries = retry_timeout.div_duration_f64(backoff.init_backoff) as usize;
        let retry = RetryConfig { backoff, max_retries, retry_timeout };
        let BucketSettings { service, endpoint, bucket, .. } = &self.settings;
        let endpoint = endpoint.trim_end_matches('/');
        match service {
            Service::S3 { region, login, encryption } => {
                let client = AmazonS3Builder::new()
                    .with_endpoint(self.settings.address())
                    .with_virtual_hosted_style_request(self.settings.has_bucket_in_host())
                    .with_bucket_name(bucket)
                    .with_region(region)
                    // Not every service has bulk deletion, and objects are deleted one by one anyway.
                    .with_disable_bulk_delete(true)
                    .with_http_connector(self.network.client(retry_timeout))
                    .with_retry(retry.clone());
                let client = match encryption {
                    None => client,
                    Some(S3Encryption::Managed) => {
                        client.with_config("aws_server_side_encryption".parse().map_err(failed)?, "AES256")
                    }
                    Some(S3Encryption::Kms(key)) => client.with_sse_kms_encryption(key),
                };
                let client = match login {
                    S3Login::Machine { variables } => {
                        client.with_credentials(machine_role(variables, retry)?)
                    }
                    S3Login::Key { .. } => client.with_credentials(self.amazon.clone()),
                    S3Login::WebIdentity { role, token_file, endpoint } => client
                        .with_config(AmazonS3ConfigKey::RoleArn, role)
                        .with_config(AmazonS3ConfigKey::RoleSessionName, "dockless")
                        .with_config(AmazonS3ConfigKey::WebIdentityTokenFile, token_file.to_string_lossy())
                        .with_config(AmazonS3ConfigKey::StsEndpoint, endpoint),
                };
                Ok(Arc::new(client.build().map_err(failed)?))
            }
            Service::Azure { account, .. } => {
                let client = MicrosoftAzureBuilder::new()
                    .with_endpoint(endpoint.to_owned())
                    .with_account(account)
                    .with_container_name(bucket)
                    .with_credentials(self.azure.clone())
                    .with_http_connector(self.network.client(retry_timeout))
                    .with_retry(retry);
                Ok(Arc::new(client.build().map_err(failed)?))
            }
            Service::Google { key } => {
                let client = GoogleCloudStorageBuilder::new()
                    .with_base_url(endpoint)
                    .with_bucket_name(bucket)
                    .with_service_account_key(key)
                    .with_http_connector(self.network.client(retry_timeout))
                    .with_retry(retry);
                let client = client.build().map_err(|error| {
                    StoreError::Io(format!("the key file of the service account cannot be used: {error}"))
                })?;
                Ok(Arc::new(client))
            }
        }
    }
}

/// Provides the keys of the machine's role. The credential service is local to the machine, so proxies are bypassed.
fn machine_role(
    variables: &[(String, String)],
    retry: RetryConfig,
) -> Result<AwsCredentialProvider, StoreError> {
    let builder = dockless_http::direct_client(None).map_err(|error| StoreError::Io(error.to_string()))?;
    let direct = builder.timeout(CONNECT_MAX).build().map_err(|error| StoreError::Io(error.to_string()))?;
    // This client is built only to obtain its credential provider, so the bucket name does not matter.
    let mut client = AmazonS3Builder::new()
        .with_bucket_name("unused")
        .with_http_connector(Http(HttpClient::new(direct)))
        .with_retry(retry);
    for (name, value) in variables {
        if let Some((_, key)) = ROLE_VARIABLES.iter().find(|(known, _)| known == name) {
            client = client.with_config(*key, value.trim_end_matches('/'));
        }
    }
    Ok(client.build().map_err(failed)?.credentials().clone())
}

enum Network {
    Real(HttpClient),
    Simulated(Runtime),
}

impl Network {
    fn new(settings: &BucketSettings) -> Result<Self, StoreError> {
        if let Some(runtime) = ambient::current() {
            return Ok(Self::Simulated(Runtime::clone(&runtime)));
        }
        let options = dockless_http::ClientOptions { ca: settings.ca.as_deref(), ..Default::default() };
        let builder = dockless_http::client(options).map_err(|error| StoreError::Io(error.to_string()))?;
        // Use HTTP/1, so that each parallel read gets its own connection.
        let client = builder.http1_only().connect_timeout(CONNECT_MAX).read_timeout(SILENCE_MAX).build();
        Ok(Self::Real(HttpClient::new(client.map_err(|error| StoreError::Io(error.to_string()))?)))
    }

    fn client(&self, retry_timeout: Duration) -> Http {
        Http(match self {
            Self::Real(client) => client.clone(),
            Self::Simulated(runtime) => {
                HttpClient::new(SimulatedHttp { runtime: runtime.clone(), retry_timeout })
            }
        })
    }
}

/// Gives the library an HTTP client with the node's proxies and certificate authorities.
#[derive(Clone, Debug)]
struct Http(HttpClient);

impl HttpConnector for Http {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(self.0.clone())
    }
}

/// A credential that can be replaced while it is in use.
struct Renewable<T>(Mutex<Option<Arc<T>>>);

impl<T> Renewable<T> {
    fn set(&self, credential: T) {
        *self.0.lock() = Some(Arc::new(credential));
    }
}

impl<T> fmt::Debug for Renewable<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Renewable").finish_non_exhaustive()
    }
}

#[async_trait::async_trait]
impl<T: Send + Sync> CredentialProvider for Renewable<T> {
    type Credential = T;

    async fn get_credential(&self) -> object_store::Result<Arc<T>> {
        let credential = self.0.lock().clone();
        credential
            .ok_or_else(|| object_store::Error::Generic { store: "bucket", source: "no key is set".into() })
    }
}
