//! OCI image layouts (image-spec, image-layout.md): `index.json` lists the images, and `blobs/` has all content by digest.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::descriptor::Descriptor;
use crate::digest::Digest;
use crate::media_type::{self, OCI_INDEX};
use crate::{ImageManifest, Index, Platform};

/// The file that lists the images.
pub const INDEX_FILE: &str = "index.json";

/// The file that lists the images in the older format of `docker save`.
pub const SAVED_FILE: &str = "manifest.json";

/// The annotation with the name of an image. Depending on the program, it contains only the tag or the full name.
pub const REF_NAME: &str = "org.opencontainers.image.ref.name";

/// The annotation with the full name in layouts of containerd and docker.
pub const CONTAINERD_NAME: &str = "io.containerd.image.name";

/// The annotation with the manifest to which an entry belongs. containerd makes no image of such an entry without a name.
pub const CONTAINERD_SUBJECT: &str = "io.containerd.manifest.subject";

/// The path of a blob or manifest in a layout.
#[must_use]
pub fn blob_path(digest: &Digest) -> String {
    format!("blobs/{}/{}", digest.algorithm(), digest.hex())
}

/// The images of a layout: its `index.json`.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Layout {
    schema_version: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    media_type: Option<String>,
    /// Untyped, so that entries of other programs are written back whole.
    #[serde(default)]
    manifests: Vec<Value>,
}

impl Default for Layout {
    fn default() -> Self {
        Self { media_type: Some(OCI_INDEX.to_owned()), ..Self::without_media_type() }
    }
}

impl Layout {
    /// An empty layout whose index lacks the optional `mediaType`.
    #[must_use]
    pub fn without_media_type() -> Self {
        Self { schema_version: 2, media_type: None, manifests: Vec::new() }
    }

    /// A layout with one image, which containerd and docker load under `name`.
    #[must_use]
    pub fn of_image(name: &str, mut manifest: Descriptor) -> Self {
        manifest.annotations = Some([(CONTAINERD_NAME.to_owned(), name.to_owned())].into());
        let mut layout = Self::default();
        layout.add(&manifest);
        layout
    }

    /// Adds an image. It replaces one with the same [`REF_NAME`].
    pub fn add(&mut self, manifest: &Descriptor) {
        if let Some(name) = manifest.annotations.as_ref().and_then(|annotations| annotations.get(REF_NAME)) {
            self.manifests.retain(|known| known["annotations"][REF_NAME] != **name);
        }
        self.manifests.push(serde_json::to_value(manifest).expect("strings and integers always serialise"));
    }

    /// The [`REF_NAME`] of each image that has one.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.manifests.iter().filter_map(|image| image["annotations"][REF_NAME].as_str())
    }

    /// The images. An invalid entry does not hide the others.
    pub fn into_images(self) -> impl Iterator<Item = Result<Descriptor, serde_json::Error>> {
        self.manifests.into_iter().map(serde_json::from_value)
    }

    /// The files beside `blobs/` with their content, the index last. Members are sorted by name, so that the same
    /// images always give the same bytes.
    #[must_use]
    pub fn files(&self) -> [(&'static str, String); 2] {
        let index = serde_json::to_value(self).expect("strings and JSON values always serialise");
        [("oci-layout", r#"{"imageLayoutVersion":"1.0.0"}"#.to_owned()), (INDEX_FILE, index.to_string())]
    }
}

/// An image in [`SAVED_FILE`]. Its config and its layers are paths in the archive.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Saved {
    pub config: String,
    #[serde(default)]
    pub repo_tags: Option<Vec<String>>,
    #[serde(default)]
    pub layers: Vec<String>,
}

impl Saved {
    #[must_use]
    pub fn new(name: &str, config: String, layers: Vec<String>) -> Self {
        Self { config, repo_tags: Some(vec![name.to_owned()]), layers }
    }

    /// The file that lists these images, with its content.
    #[must_use]
    pub fn file(images: &[Self]) -> (&'static str, String) {
        let list = serde_json::to_value(images).expect("strings always serialise");
        (SAVED_FILE, list.to_string())
    }

    /// The entry for an image in a layout. For an index, describes the image for this machine. `None` if engines cannot run
    /// it.
    pub fn of<'a>(
        name: &str,
        manifest: &'a [u8],
        find: impl Fn(&Digest) -> Option<&'a [u8]>,
    ) -> Option<Self> {
        let index: Index = serde_json::from_slice(manifest).ok()?;
        let image = index.find("linux", Platform::own_architecture()).map_or(Some(manifest), find)?;
        let ImageManifest { config, layers, .. } = serde_json::from_slice(image).ok()?;
        [media_type::OCI_CONFIG, media_type::DOCKER_CONFIG].contains(&config.media_type.as_str()).then(|| {
            Self::new(
                name,
                blob_path(&config.digest),
                layers.iter().map(|layer| blob_path(&layer.digest)).collect(),
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_an_index_are_stable() {
        let (mut layout, digest) = (Layout::without_media_type(), Digest::sha256(b""));
        layout.add(&Descriptor::new("a/b", digest.clone(), 1));
        let expected = format!(
            r#"{{"manifests":[{{"digest":"{digest}","mediaType":"a/b","size":1}}],"schemaVersion":2}}"#
        );
        assert_eq!(layout.files()[1], ("index.json", expected));
    }

    #[test]
    fn entries_of_other_programs_are_kept_whole() {
        let mut layout: Layout =
            serde_json::from_str(r#"{"schemaVersion":2,"manifests":[{"x":1}]}"#).unwrap();
        layout.add(&Descriptor::new("a/b", Digest::sha256(b""), 1));
        assert!(layout.files()[1].1.starts_with(r#"{"manifests":[{"x":1},{"#));
        assert_eq!(Vec::from_iter(layout.into_images().map(|image| image.is_ok())), [false, true]);
    }
}
