//! The REST API's requests and responses for fetching images from upstream registries in advance.
//!
//! A client works in three steps, so that it can show the progress. `FindImages` lists the images that match a pattern,
//! `PlanImage` lists the blobs of one image, and `FetchBlob` is repeated until the node has the blob.

use dockless_oci::{Digest, RepositoryName, Tag};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request for the images that match a pattern.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FindImages {
    /// `REPOSITORIES[:TAGS]`, where `*` matches any text.
    pub pattern: String,
}

/// The images that match a pattern.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Images {
    /// Their names.
    pub images: Vec<Image>,
    /// The lists that could not be read, one sentence for each. They may have more images.
    pub unlisted: Vec<String>,
}

/// The name of an image.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Image {
    /// The repository.
    pub repository: RepositoryName,
    /// The tag.
    pub tag: Tag,
}

/// A request to fetch the manifests of an image, and to list its blobs.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PlanImage {
    /// The repository.
    pub repository: RepositoryName,
    /// A tag or digest.
    pub reference: String,
    /// Such as `linux/arm64`; empty for all.
    #[serde(default)]
    pub platforms: Vec<String>,
    /// Whether signatures and other referrers are included.
    #[serde(default)]
    pub referrers: bool,
}

/// The blobs of an image.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ImageBlobs {
    /// The repository.
    pub repository: RepositoryName,
    /// The manifest.
    pub digest: Digest,
    /// Configs and layers.
    pub blobs: Vec<Blob>,
    /// Why the image will not be as requested even with these blobs, one sentence for each reason.
    pub problems: Vec<String>,
}

/// A blob of an image.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Blob {
    /// Its digest.
    pub digest: Digest,
    /// In bytes.
    pub size: u64,
    /// Whether the node has it.
    pub here: bool,
}

/// A request to fetch a blob. It is repeated until that is done.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FetchBlob {
    /// The repository.
    pub repository: RepositoryName,
    /// The blob.
    pub digest: Digest,
}

/// The progress of fetching a blob.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct BlobProgress {
    /// The bytes so far.
    pub received: u64,
    /// Whether the node has it.
    pub done: bool,
}
