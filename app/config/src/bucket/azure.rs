//! A container of Azure Blob Storage.

use std::path::PathBuf;

use dockless_runtime::disk::Disk;
use dockless_store::{AzureLogin, BucketSettings, Service};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ConfigError, PREFIX, Secret, authorities, check_endpoint, contradiction, secret};

/// A container of Azure Blob Storage.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Azure {
    /// The address of the service. When not given: `https://ACCOUNT.blob.core.windows.net`. An emulator has the account in
    /// the path, such as `http://127.0.0.1:10000/devstoreaccount1`.
    endpoint: Option<String>,
    /// The storage account.
    account_name: String,
    /// The container, which must exist.
    container: String,
    /// The prefix of all blob names. Nodes that share a container need different ones.
    prefix: String,
    /// A prefix that all members of a cluster use together, so that each blob is stored once. `prefix` is then only read, and
    /// emptied by `dockless storage move`.
    shared_prefix: Option<String>,
    /// A file with certificates in PEM format that are trusted in addition to the public authorities.
    ca: Option<PathBuf>,
    /// A key of the storage account. Either this or a SAS token is needed.
    account_key: Option<Secret>,
    /// A file with the value of `storage.azure.account_key`.
    account_key_file: Option<PathBuf>,
    /// A shared access signature that allows to read, write, delete and list blobs of the container.
    sas_token: Option<Secret>,
    /// A file with the value of `storage.azure.sas_token`.
    sas_token_file: Option<PathBuf>,
}

impl Default for Azure {
    fn default() -> Self {
        Self {
            endpoint: None,
            account_name: String::new(),
            container: String::new(),
            prefix: PREFIX.to_owned(),
            shared_prefix: None,
            ca: None,
            account_key: None,
            account_key_file: None,
            sas_token: None,
            sas_token_file: None,
        }
    }
}

impl Azure {
    pub(super) fn is_set(&self) -> bool {
        !self.container.is_empty()
    }

    pub(super) fn check(&self) -> Result<(), ConfigError> {
        if !self.is_set() {
            return Ok(());
        }
        super::check_prefixes("storage.azure", &self.prefix, self.shared_prefix.as_deref())?;
        if self.account_name.is_empty() {
            return contradiction(
                "`storage.azure.account_name` is not set; write the name of the storage account",
            );
        }
        if let Some(endpoint) = &self.endpoint {
            let example = "https://account.blob.core.windows.net";
            check_endpoint("storage.azure.endpoint", endpoint, example)?;
        }
        let secrets = [&self.account_key, &self.sas_token];
        if secrets.into_iter().flatten().any(|secret| secret.reveal().trim().is_empty()) {
            return contradiction("`storage.azure.account_key` or `storage.azure.sas_token` is empty");
        }
        let files = [&self.account_key_file, &self.sas_token_file];
        match secrets.into_iter().flatten().count() + files.into_iter().flatten().count() {
            1 => Ok(()),
            _ => contradiction(
                "`storage.azure` needs one of `account_key`, `account_key_file`, `sas_token` and `sas_token_file`",
            ),
        }
    }

    pub(super) fn read(&self, disk: &dyn Disk) -> Result<Option<BucketSettings>, ConfigError> {
        if !self.is_set() {
            return Ok(None);
        }
        let account = self.account_name.clone();
        let endpoint =
            self.endpoint.clone().unwrap_or_else(|| format!("https://{account}.blob.core.windows.net"));
        let login = match secret(disk, self.account_key.as_ref(), self.account_key_file.as_ref())? {
            Some(key) => AzureLogin::Key(key),
            None => {
                let token = secret(disk, self.sas_token.as_ref(), self.sas_token_file.as_ref())?;
                AzureLogin::Sas(token.unwrap_or_default())
            }
        };
        Ok(Some(BucketSettings {
            service: Service::Azure { account, login },
            endpoint,
            bucket: self.container.clone(),
            prefix: self.prefix.clone(),
            shared_prefix: self.shared_prefix.clone(),
            redirects: false,
            leaving: false,
            ca: authorities(disk, self.ca.as_deref())?,
        }))
    }
}
