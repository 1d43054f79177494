//! Simple pushes, for tests that need content in the registry.

use crate::client::Client;
use crate::image::{Content, Image};
use crate::response::Response;
use crate::wait::until;

/// Adds a query parameter to a URL, as clients do with the `Location` of an upload.
#[must_use]
pub fn with_parameter(target: &str, parameter: &str) -> String {
    let separator = if target.contains('?') { '&' } else { '?' };
    format!("{target}{separator}{parameter}")
}

impl Client {
    /// Pushes a blob with POST and PUT.
    ///
    /// # Panics
    /// If the registry rejects it.
    pub async fn push_blob(&self, repository: &str, blob: &Content) {
        let begun = self.post(&format!("/v2/{repository}/blobs/uploads/")).send().await.expect(202);
        let target = with_parameter(&begun.location(), &format!("digest={}", blob.digest));
        self.put(&target).body(blob.bytes.clone()).send().await.expect(201);
    }

    /// Sends a manifest for a tag or digest.
    pub async fn put_manifest(&self, repository: &str, reference: &str, manifest: &Content) -> Response {
        self.put(&format!("/v2/{repository}/manifests/{reference}"))
            .header("content-type", &manifest.media_type)
            .body(manifest.bytes.clone())
            .send()
            .await
    }

    /// Pushes a manifest for a tag or digest.
    ///
    /// # Panics
    /// If the registry rejects it.
    pub async fn push_manifest(&self, repository: &str, reference: &str, manifest: &Content) -> Response {
        self.put_manifest(repository, reference, manifest).await.expect(201)
    }

    /// Makes a repository mention the blobs of a manifest without having them, which only foreign blobs can do. Returns
    /// the manifest that was stored.
    ///
    /// # Panics
    /// If the registry takes the manifest as it is, or rejects the other one.
    pub async fn push_mention(&self, repository: &str, tag: &str, manifest: &Content) -> Content {
        self.put_manifest(repository, tag, manifest).await.expect_error(400, "MANIFEST_BLOB_UNKNOWN");
        let foreign = manifest.with_foreign_blobs();
        self.push_manifest(repository, tag, &foreign).await;
        foreign
    }

    /// Pushes an image and its blobs, with a tag or (without one) by digest.
    ///
    /// # Panics
    /// If the registry rejects it.
    pub async fn push_image(&self, repository: &str, tag: Option<&str>, image: &Image) {
        for blob in image.blobs() {
            self.push_blob(repository, blob).await;
        }
        let reference = tag.unwrap_or(image.manifest.digest.as_str());
        self.push_manifest(repository, reference, &image.manifest).await;
    }

    /// Pushes an image as docker does, which tries again after errors of the server.
    pub async fn push_with_retries(&self, repository: &str, tag: &str, image: &Image) {
        for blob in image.blobs() {
            let target = format!("/v2/{repository}/blobs/uploads/?digest={}", blob.digest);
            until("a blob is not taken", async || {
                self.post(&target).body(blob.bytes.clone()).send().await.status == 201
            })
            .await;
        }
        self.push_manifest_with_retries(repository, tag, &image.manifest).await;
    }

    /// Sends a manifest until the registry takes it.
    pub async fn push_manifest_with_retries(&self, repository: &str, tag: &str, manifest: &Content) {
        until("a manifest is not taken", async || {
            self.put_manifest(repository, tag, manifest).await.status == 201
        })
        .await;
    }
}
