//! A pull that checks what it receives.

use crate::client::Client;
use crate::image::Image;

/// Pulls an image by tag and by digest, and compares all bytes.
pub async fn pull(client: &Client, repository: &str, tag: &str, image: &Image) {
    for reference in [tag, image.manifest.digest.as_str()] {
        let answer = client.get(&format!("/v2/{repository}/manifests/{reference}")).send().await.expect(200);
        assert_eq!(answer.body, image.manifest.bytes, "{reference}");
    }
    for blob in image.blobs() {
        let answer = client.get(&format!("/v2/{repository}/blobs/{}", blob.digest)).send().await.expect(200);
        assert!(answer.body == blob.bytes, "{} bytes of {}", answer.body.len(), blob.bytes.len());
    }
}
