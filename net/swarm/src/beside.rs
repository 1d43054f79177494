//! A registry beside a node, which need not be Dockless: its images are served to clients of the node and to other
//! members.

mod address;
mod client;
mod reader;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dockless_oci::manifest::MANIFEST_BYTES_MAX;
use dockless_oci::{Digest, Reference, RepositoryName, Tag, media_type};
use dockless_registry::{
    Manifest, Principal, RequestContext, Source, SourceBlob, SourceError, SourceKind, SourceStatus,
    SourceTraits,
};
use dockless_runtime::Runtime;
use http::{Method, header};
use serde::Deserialize;
use serde::de::DeserializeOwned;

pub use self::address::{BesideAddress, BesideAddressError};
use self::client::BesideClient;

/// The maximum number of names in a list.
const LISTED_MAX: usize = 100_000;

/// The maximum size of a page of a list. Most registries limit a page to 1,000 names; some return all tags at once.
const PAGE_BYTES_MAX: usize = 16 << 20;

/// A public registry on this machine or LAN. It is asked for each request and nothing is cached, so pushes and
/// deletions there take effect immediately.
pub struct Beside {
    client: BesideClient,
    traits: SourceTraits,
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
    ) -> Result<Arc<Self>, String> {
        let traits = SourceTraits {
            label: format!("registry {address}"),
            kind: SourceKind::Beside,
            absence_holds: Duration::ZERO,
            private: false,
        };
        let tls = if address.is_https() {
            Some(dockless_http::trusting(authority.unwrap_or_default()).map_err(|error| error.to_string())?)
        } else {
            None
        };
        Ok(Arc::new(Self { client: BesideClient::new(runtime, address, tls), traits }))
    }

    /// Reads all pages of a list of names and removes duplicates. `None` if there is no such list. `read` extracts the
    /// names of a page.
    async fn list<T: DeserializeOwned>(
        &self,
        path: &str,
        read: impl Fn(T) -> Option<Vec<String>>,
    ) -> Result<Option<BTreeSet<String>>, SourceError> {
        let (mut names, mut next) = (BTreeSet::new(), path.to_owned());
        loop {
            let Some((head, body)) = self.client.send(Method::GET, &next, &[]).await? else {
                return Ok(None);
            };
            let page = body.collect(PAGE_BYTES_MAX).await?;
            let page: T = serde_json::from_slice(&page).map_err(|error| {
                self.client.failed(format!("returned an invalid list for {path}: {error}"))
            })?;
            let page = read(page).unwrap_or_default();
            // The link to the next page is not used, because it could lead to another address.
            let last = page.last().cloned().filter(|_| head.headers().contains_key(header::LINK));
            let known = names.len();
            names.extend(page);
            match last {
                Some(last) if names.len() > known && names.len() < LISTED_MAX => {
                    next = format!("{path}?last={last}");
                }
                _ => return Ok(Some(names)),
            }
        }
    }
}

#[derive(Deserialize)]
struct Tags {
    tags: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct Catalog {
    repositories: Option<Vec<String>>,
}

#[async_trait]
impl Source for Beside {
    fn traits(&self) -> &SourceTraits {
        &self.traits
    }

    async fn manifest(
        &self,
        context: &RequestContext,
        reference: &Reference,
    ) -> Result<Option<Manifest>, SourceError> {
        let path = format!("/v2/{}/manifests/{reference}", context.repository);
        // Without these types, old registries convert manifests to schema 1.
        let accepted = [
            media_type::OCI_MANIFEST,
            media_type::OCI_INDEX,
            media_type::DOCKER_MANIFEST,
            media_type::DOCKER_LIST,
        ]
        .join(", ");
        let answer = self.client.send(Method::GET, &path, &[(header::ACCEPT, accepted.as_str())]).await?;
        let Some((head, body)) = answer else { return Ok(None) };
        let media_type = head.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        let media_type = media_type.unwrap_or_default().to_owned();
        let bytes = body.collect(MANIFEST_BYTES_MAX).await?;
        let digest = match reference {
            Reference::Digest(digest) => digest.clone(),
            Reference::Tag(_) => Digest::sha256(&bytes),
        };
        Ok(Some(Manifest { digest, media_type, bytes }))
    }

    async fn blob(
        &self,
        context: &RequestContext,
        digest: &Digest,
    ) -> Result<Option<SourceBlob>, SourceError> {
        let path = format!("/v2/{}/blobs/{digest}", context.repository);
        let Some((head, _)) = self.client.send(Method::HEAD, &path, &[]).await? else { return Ok(None) };
        let size = head.headers().get(header::CONTENT_LENGTH).and_then(|value| value.to_str().ok());
        let size = size.and_then(|text| text.parse().ok());
        let size = size.ok_or_else(|| self.client.failed(format!("does not return the size of {digest}")))?;
        Ok(Some(SourceBlob::InPlace(reader::blob(self.client.clone(), path, digest.clone(), size))))
    }

    async fn tags(&self, context: &RequestContext) -> Result<Option<Vec<Tag>>, SourceError> {
        let path = format!("/v2/{}/tags/list", context.repository);
        let names = self.list(&path, |page: Tags| page.tags).await?.unwrap_or_default();
        let tags: Vec<Tag> = names.iter().filter_map(|name| Tag::parse(name).ok()).collect();
        Ok(Some(tags).filter(|tags| !tags.is_empty()))
    }

    async fn repositories(&self, _: &Principal) -> Result<Vec<RepositoryName>, SourceError> {
        let names = self.list("/v2/_catalog", |page: Catalog| page.repositories).await?.unwrap_or_default();
        Ok(names.iter().filter_map(|name| RepositoryName::parse(name).ok()).collect())
    }

    async fn status(&self) -> SourceStatus {
        let problem = match self.client.send(Method::GET, "/v2/", &[]).await {
            Ok(Some(_)) => None,
            Ok(None) => Some(self.client.failed("does not support /v2/").to_string()),
            Err(error) => Some(error.to_string()),
        };
        SourceStatus { description: self.traits.label.clone(), images: None, problem, note: None }
    }
}
