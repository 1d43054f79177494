//! The images of the model: with or without a tag, platforms and signatures.

use std::fmt;
use std::path::Path;

use dockless_oci::digest::Algorithm;
use dockless_runtime::simulation::Random;
use dockless_store::blob_path;
use dockless_testkit::client::RequestBuilder;
use dockless_testkit::image::index;
use dockless_testkit::{Client, Content, Image, ImageBuilder, Response};
use serde_json::json;

use super::{NEWEST, eventually};

/// An image with everything that belongs to it.
#[derive(Clone)]
pub(super) struct ModelImage {
    pub(super) repository: &'static str,
    pub(super) tag: Option<String>,
    /// The index, or the manifest of the only platform.
    pub(super) top: Content,
    platforms: Vec<Image>,
    /// A signature with a `subject`.
    referrer: Option<Image>,
    /// A signature below cosign's tag.
    signature: Option<Image>,
}

impl ModelImage {
    pub(super) fn random(random: &mut Random, repository: &'static str) -> Self {
        let platforms: Vec<_> = (0..*random.pick(&[1, 1, 2]))
            .map(|_| {
                // Images share base layers, which pushes skip and deletes must leave.
                let layers = [random.bits() % 3, random.bits()].map(|seed| Content::random(seed, 2_000));
                ImageBuilder::new(random.bits()).with_layers(layers.into()).build()
            })
            .collect();
        let top = match platforms.iter().map(|image| &image.manifest).collect::<Vec<_>>().as_slice() {
            [only] => (*only).clone(),
            several => index(Algorithm::Sha256, several, &json!({})),
        };
        let tag = match random.below(5) {
            0 => None,
            // Under this rule, a moved tag would change which images count as the newest.
            1 if repository != NEWEST => Some("latest".to_owned()),
            _ => Some(format!("build-{}", &top.digest.hex()[..8])),
        };
        let referrer = ImageBuilder::new(random.bits()).artifact("application/x.signature").subject(&top);
        let referrer = random.one_in(3).then(|| referrer.build());
        let signature = random.one_in(3).then(|| ImageBuilder::new(random.bits()).build());
        Self { repository, tag, top, platforms, referrer, signature }
    }

    pub(super) fn manifest_path(&self, reference: &str) -> String {
        format!("/v2/{}/manifests/{reference}", self.repository)
    }

    /// The references by which clients use the image.
    pub(super) fn references(&self) -> Vec<String> {
        let digests = [&self.top, &self.platforms[0].manifest].map(|manifest| manifest.digest.to_string());
        digests.into_iter().chain(self.tag.clone()).collect()
    }

    /// All manifests with their references, in the order of a push.
    fn manifests(&self) -> Vec<(String, &Content)> {
        let below = self.platforms.iter().map(|image| &image.manifest).filter(|one| **one != self.top);
        let mut all: Vec<_> = below.map(|manifest| (manifest.digest.to_string(), manifest)).collect();
        all.push((self.tag.clone().unwrap_or_else(|| self.top.digest.to_string()), &self.top));
        all.extend(self.referrer.iter().map(|one| (one.manifest.digest.to_string(), &one.manifest)));
        let tag = format!("sha256-{}.sig", self.top.digest.hex());
        all.extend(self.signature.as_ref().map(|one| (tag, &one.manifest)));
        all
    }

    /// The manifests that belong to the image, for the output of a failing test.
    pub(super) fn parts(&self) -> String {
        let short = |images: &[Image]| {
            images.iter().map(|one| one.manifest.digest.hex()[..8].to_owned()).collect::<Vec<_>>().join(" ")
        };
        let [platforms, referrer, signature] =
            [&self.platforms, self.referrer.as_slice(), self.signature.as_slice()].map(short);
        format!("platforms [{platforms}], referrer [{referrer}], signature [{signature}]")
    }

    pub(super) fn blobs(&self) -> impl Iterator<Item = &Content> {
        self.platforms.iter().chain(&self.referrer).chain(&self.signature).flat_map(Image::blobs)
    }

    /// Whether a data directory has the files of all blobs.
    #[expect(clippy::disallowed_methods, reason = "the files of a real process")]
    pub(super) fn is_on_disk(&self, data: &Path) -> bool {
        self.blobs().all(|blob| blob_path(&data.join("store"), &blob.digest).exists())
    }

    /// Pushes as docker does: skips the blobs that exist, and retries until everything is acknowledged.
    pub(super) async fn push(&self, client: &Client) {
        for blob in self.blobs() {
            let exists = client.head(&format!("/v2/{}/blobs/{}", self.repository, blob.digest));
            if try_send(exists, &[200]).await.is_err() {
                let target = format!("/v2/{}/blobs/uploads/?digest={}", self.repository, blob.digest);
                send(client.post(&target).body(blob.bytes.clone()), &[201]).await;
            }
        }
        for (reference, manifest) in self.manifests() {
            let put = client.put(&self.manifest_path(&reference)).body(manifest.bytes.clone());
            send(put.header("content-type", &manifest.media_type), &[201]).await;
        }
    }

    /// Pulls everything once and compares all bytes.
    pub(super) async fn pull(&self, client: &Client) -> Result<(), String> {
        let manifests = self.manifests().into_iter().map(|(name, one)| (self.manifest_path(&name), one));
        let blobs = self.blobs().map(|blob| (format!("/v2/{}/blobs/{}", self.repository, blob.digest), blob));
        for (target, content) in manifests.chain(blobs) {
            let response = try_send(client.get(&target).header("accept", &content.media_type), &[200]).await;
            if response.map_err(|error| format!("{target}: {error}"))?.body != content.bytes {
                return Err(format!("{target} has other content"));
            }
        }
        let Some(referrer) = &self.referrer else { return Ok(()) };
        let target = format!("/v2/{}/referrers/{}", self.repository, self.top.digest);
        let listed = try_send(client.get(&target), &[200]).await?.json();
        let is_listed = listed["manifests"][0]["digest"] == referrer.manifest.digest.as_str();
        if is_listed { Ok(()) } else { Err(format!("{target} lacks the signature: {listed}")) }
    }
}

impl fmt::Display for ModelImage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let tag = self.tag.as_ref().map(|tag| format!(":{tag}")).unwrap_or_default();
        write!(formatter, "{}{tag}@{}", self.repository, self.top.digest)
    }
}

/// Repeats a request until its response has one of the statuses.
pub(super) async fn send(request: RequestBuilder<'_>, statuses: &[u16]) -> Response {
    eventually(async || try_send(request.clone(), statuses).await).await
}

async fn try_send(request: RequestBuilder<'_>, statuses: &[u16]) -> Result<Response, String> {
    let response = request.try_send().await?;
    if statuses.contains(&response.status) {
        return Ok(response);
    }
    Err(format!("status {}: {}", response.status, String::from_utf8_lossy(&response.body)))
}
