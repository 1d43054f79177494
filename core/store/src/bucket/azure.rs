//! Signs URLs for Azure without a start time. A URL that `object_store` signs becomes valid at the node's current time,
//! so Azure refuses it if the node's clock is ahead.

use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use object_store::CredentialProvider;
use object_store::path::Path;
use object_store::signer::{Method, Signer, Url};

/// Takes the URL that `library` has signed, and replaces its signature with a service SAS (shared access signature)
/// that has no start time.
#[derive(Debug)]
pub(super) struct AzureSigner {
    pub(super) library: Arc<dyn Signer>,
    /// `/blob/ACCOUNT/CONTAINER`
    pub(super) container: String,
    /// The account key, in Base64.
    pub(super) key: Arc<dyn CredentialProvider<Credential = String>>,
}

#[async_trait::async_trait]
impl Signer for AzureSigner {
    async fn signed_url(
        &self,
        method: Method,
        path: &Path,
        valid_for: Duration,
    ) -> object_store::Result<Url> {
        let mut url = self.library.signed_url(method, path, valid_for).await?;
        let fields = ["sp", "se", "sv", "sr"].map(|name| {
            let value = url.query_pairs().find(|(key, _)| key == name).map(|(_, value)| value.into_owned());
            (name, value.unwrap_or_default())
        });
        let [permissions, end, version, resource] = fields.each_ref().map(|(_, value)| value);
        // The string to sign has sixteen lines in versions since 2020-12-06. The second line, the start time, stays
        // empty.
        let container = &self.container;
        let text =
            format!("{permissions}\n\n{end}\n{container}/{path}\n\n\n\n{version}\n{resource}\n\n\n\n\n\n\n");
        let key = STANDARD.decode(&*self.key.get_credential().await?);
        let key =
            key.map_err(|error| object_store::Error::Generic { store: "bucket", source: error.into() })?;
        let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes());
        url.query_pairs_mut().clear().extend_pairs(fields).append_pair("sig", &STANDARD.encode(signature));
        Ok(url)
    }
}
