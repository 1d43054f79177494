//! The registry beside a node (`swarm.beside`), which need not be Dockless. Its images are served under their own names
//! to clients of the node and to other members.

mod address;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use dockless_fetch::{
    Manifest, Principal, RequestContext, Source, SourceBlob, SourceError, SourceKind, SourceStatus,
    SourceTraits, verified_blob,
};
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName, Tag};
use dockless_runtime::{Runtime, async_trait};
use http::{HeaderMap, Method};

use crate::client::{Request, UpstreamClient};
use crate::error::UpstreamSetupError;
use crate::public::length;
use crate::settings::Settings;
use crate::upstream::{Catalog, UpstreamRegistry};

pub use self::address::{BesideAddress, BesideAddressError};
/// Identifies these requests. Nodes reject them, because two nodes that are beside each other would ask each other
/// endlessly.
const VIA: &str = "1.1 dockless-beside";

/// A public registry on this machine or LAN. It is asked for each request and nothing is cached, so pushes and
/// deletions there take effect immediately.
pub struct Beside {
    registry: Arc<UpstreamRegistry>,
}

impl Beside {
    /// The registry at `address`. Does not connect yet. For HTTPS, `authority` contains PEM certificates: that of the
    /// server, or of those who signed it.
    ///
    /// # Errors
    /// If `authority` is invalid.
    pub fn new(
        runtime: Runtime,
        address: BesideAddress,
        authority: Option<&[u8]>,
    ) -> Result<Arc<Self>, UpstreamSetupError> {
        let traits = SourceTraits::new(format!("registry {address}"), SourceKind::Beside);
        let settings = Settings {
            ca: address.is_https().then(|| authority.unwrap_or_default().to_vec()),
            via: Some(VIA.to_owned()),
            ..Settings::new(format!("beside={address}").parse()?)
        };
        let client = UpstreamClient::direct(runtime, settings)?;
        Ok(Arc::new(Self { registry: Arc::new(UpstreamRegistry::beside(client, traits)) }))
    }
}

#[async_trait]
impl Source for Beside {
    fn traits(&self) -> &SourceTraits {
        self.registry.traits()
    }

    async fn manifest(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<Option<Manifest>, SourceError> {
        self.registry.manifest(context, reference).await
    }

    async fn blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Option<SourceBlob>, SourceError> {
        let (client, repository) = (&self.registry.client, context.repository.as_str());
        let rest = format!("blobs/{digest}");
        let request = Request { method: Method::HEAD, repository, rest: &rest, headers: HeaderMap::new() };
        let Some(response) = client.send(request).await? else { return Ok(None) };
        let size = length(&response);
        let size =
            size.ok_or_else(|| client.unavailable(&format!("does not return the size of {digest}")))?;
        let blob = (self.registry.clone(), context.clone(), digest.clone());
        let blob = verified_blob(digest.clone(), size, move |start| {
            let (registry, context, digest) = blob.clone();
            Box::pin(async move { registry.resume_blob(&context, &digest, start..size).await })
        });
        Ok(Some(SourceBlob::InPlace(blob)))
    }

    async fn referrers_in_place(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Result<Vec<Descriptor>, SourceError> {
        let index = self.registry.referrers_index(repository, subject).await?;
        Ok(dockless_oci::index::listed_referrers(&index))
    }

    async fn tags(&self, context: &RequestContext) -> Result<Option<Vec<Tag>>, SourceError> {
        Ok(self.registry.tags(context).await?.filter(|tags| !tags.is_empty()))
    }

    async fn repositories(&self, _: &Principal) -> Result<Vec<RepositoryName>, SourceError> {
        let names =
            UpstreamRegistry::list(&self.registry.client, "", "_catalog", |page: Catalog| page.repositories)
                .await?;
        Ok(names.iter().flatten().filter_map(|name| RepositoryName::parse(name).ok()).collect())
    }

    async fn status(&self) -> SourceStatus {
        let client = &self.registry.client;
        let ping = Request { method: Method::GET, repository: "", rest: "", headers: HeaderMap::new() };
        let problem = match client.send(ping).await {
            Ok(Some(_)) => None,
            Ok(None) => Some(client.unavailable("does not support /v2/").to_string()),
            Err(error) => Some(error.to_string()),
        };
        SourceStatus { description: self.traits().label.clone(), images: None, problem, note: None }
    }
}
