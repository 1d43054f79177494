//! podman's own API, for images with several platforms, which docker's API does not report.

use dockless_oci::{Digest, Platform};
use http::{Method, StatusCode};
use serde::Deserialize;

use super::api::{IMAGE_BYTES_MAX, LIST_BYTES_MAX, Row, Version};
use crate::socket::{CALL_TIME_MAX, Socket, SocketError, empty};

/// podman's own API.
pub(crate) struct Libpod(Socket);

/// A manifest list in podman.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct ManifestList {
    /// One entry per platform.
    #[serde(default)]
    pub(crate) manifests: Vec<ListedImage>,
}

/// An image of a [`ManifestList`].
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct ListedImage {
    /// The digest of its manifest.
    pub(crate) digest: Digest,
    #[serde(default)]
    pub(crate) platform: Platform,
}

impl Libpod {
    /// The API of the podman that reported this version.
    pub(crate) fn new(socket: &Socket, version: &Version) -> Self {
        Self(socket.below(&format!("/v{}/libpod", version.version)))
    }

    /// The socket for requests to this API.
    pub(crate) fn socket(&self) -> &Socket {
        &self.0
    }

    /// The manifest list with this name; `None` if there is none.
    pub(crate) async fn list(&self, name: &str) -> Result<Option<ManifestList>, SocketError> {
        // podman asks a registry for a list that it does not have, so check first.
        let is_here = {
            let _permit = self.0.permit().await;
            let path = format!("/manifests/{name}/exists");
            self.0.send(Method::GET, &path, empty(), CALL_TIME_MAX).await?.status == StatusCode::NO_CONTENT
        };
        if !is_here {
            return Ok(None);
        }
        self.0.json(&format!("/manifests/{name}/json"), IMAGE_BYTES_MAX).await
    }

    /// The id of the image whose manifest has this digest. podman 4 does not support this search and returns nothing;
    /// images can be found by name and digest there.
    pub(crate) async fn image_of(&self, manifest: &Digest) -> Result<Option<Digest>, SocketError> {
        // {"digest":["..."]}
        let path = format!("/images/json?filters=%7B%22digest%22%3A%5B%22{manifest}%22%5D%7D");
        let rows: Option<Vec<Row>> = match self.0.json(&path, LIST_BYTES_MAX).await {
            Err(SocketError::Refused { .. }) => None,
            rows => rows?,
        };
        Ok(rows.into_iter().flatten().find_map(|row| row.image(false)).map(|image| image.id))
    }
}
