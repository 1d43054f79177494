//! Rewrites manifests and indexes with different layers or entries.

use dockless_oci::manifest::MANIFEST_BYTES_MAX;
use dockless_oci::{Descriptor, Digest, media_type};
use serde::Deserialize;

use super::EncryptionError;
use super::json_edit::{get, map, remove, set, string};

/// The maximum size of an image configuration that is read. podman and skopeo have the same limit.
pub const CONFIG_BYTES_MAX: usize = 4 << 20;

/// The maximum number of layers in an image, or of entries in an index. Container engines run images of up to 500
/// layers.
const CHILDREN_MAX: usize = 512;

/// Edits the text of an image manifest or index, and keeps the JSON members that it does not know.
#[derive(Clone, Debug)]
pub struct ManifestEditor {
    text: String,
    media_type: String,
    /// The configuration; `None` for an index.
    pub config: Option<Descriptor>,
    /// The layers of an image, or the entries of an index.
    pub children: Vec<Descriptor>,
}

#[derive(Deserialize)]
struct Members {
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
    manifests: Option<Vec<Descriptor>>,
}

impl ManifestEditor {
    /// Reads a manifest of this media type.
    pub fn parse(bytes: &[u8], media_type: &str) -> Result<Self, EncryptionError> {
        let invalid = |why: String| EncryptionError::Invalid(format!("the manifest {why}"));
        let text = String::from_utf8(bytes.to_vec()).map_err(|_| invalid("is not UTF-8".to_owned()))?;
        let members: Members =
            serde_json::from_str(&text).map_err(|error| invalid(format!("cannot be read: {error}")))?;
        let (config, children) = match (media_type, members.config) {
            (media_type::OCI_INDEX | media_type::DOCKER_LIST, _) => (None, members.manifests),
            (media_type::OCI_MANIFEST | media_type::DOCKER_MANIFEST, Some(config)) => {
                (Some(config), members.layers)
            }
            _ => return Err(invalid(format!("of type {media_type} is neither an image nor an index"))),
        };
        let children = children.unwrap_or_default();
        if children.len() > CHILDREN_MAX {
            return Err(invalid(format!("has more than {CHILDREN_MAX} layers or entries")));
        }
        Ok(Self { text, media_type: media_type.to_owned(), config, children })
    }

    /// Converts Docker's media types to those of OCI, because Docker has no media types for encrypted layers.
    pub fn convert_to_oci(&mut self) -> Result<(), EncryptionError> {
        let oci = match self.media_type.as_str() {
            media_type::DOCKER_MANIFEST => media_type::OCI_MANIFEST,
            media_type::DOCKER_LIST => media_type::OCI_INDEX,
            _ => return Ok(()),
        };
        let convert = || {
            let text = set(&self.text, "mediaType", &string(oci))?;
            if self.config.as_ref().is_none_or(|config| config.media_type != media_type::DOCKER_CONFIG) {
                return Some(text);
            }
            let config = set(get(&text, "config")?, "mediaType", &string(media_type::OCI_CONFIG))?;
            set(&text, "config", &config)
        };
        *self = Self::parse(convert().ok_or_else(unwritable)?.as_bytes(), oci)?;
        Ok(())
    }

    /// Replaces each child with the element of `children` at the same position; `None` removes the child. Returns the
    /// descriptor and the bytes of the new manifest.
    pub fn with_children(
        &self,
        children: &[Option<Descriptor>],
    ) -> Result<(Descriptor, Vec<u8>), EncryptionError> {
        let name = if self.config.is_some() { "layers" } else { "manifests" };
        let edit = |at: usize, text: &str| match children.get(at)? {
            Some(new) => replace(text, self.children.get(at)?, new).map(Some),
            None => Some(None),
        };
        let text = match get(&self.text, name) {
            Some(array) if !self.children.is_empty() => {
                map(array, edit).and_then(|array| set(&self.text, name, &array)).ok_or_else(unwritable)?
            }
            _ => self.text.clone(),
        };
        if text.len() > MANIFEST_BYTES_MAX {
            let why =
                format!("the manifest would be larger than {MANIFEST_BYTES_MAX} bytes; use fewer recipients");
            return Err(EncryptionError::Invalid(why));
        }
        let descriptor =
            Descriptor::new(&self.media_type, Digest::sha256(text.as_bytes()), text.len() as u64);
        Ok((descriptor, text.into_bytes()))
    }
}

/// Edits `text`, the JSON of the descriptor `old`, so that it matches `new`. Other members, such as the platform, stay.
fn replace(text: &str, old: &Descriptor, new: &Descriptor) -> Option<String> {
    let mut text = text.to_owned();
    if new.media_type != old.media_type {
        text = set(&text, "mediaType", &string(&new.media_type))?;
    }
    if new.digest != old.digest {
        text = set(&text, "digest", &string(new.digest.as_str()))?;
        text = set(&text, "size", &new.size.to_string())?;
        // Remove `data` and `urls`, because they hold the former content or point to it.
        text = remove(&text, |name| name == "data" || name == "urls")?;
    }
    if new.annotations == old.annotations {
        return Some(text);
    }
    let Some(annotations) = &new.annotations else { return remove(&text, |name| name == "annotations") };
    let object = get(&text, "annotations").filter(|object| *object != "null").unwrap_or("{}");
    let mut object = remove(object, |name| !annotations.contains_key(name))?;
    for (name, value) in annotations {
        if old.annotations.as_ref().and_then(|old| old.get(name)) != Some(value) {
            object = set(&object, name, &string(value))?;
        }
    }
    set(&text, "annotations", &object)
}

fn unwritable() -> EncryptionError {
    EncryptionError::Invalid("the manifest has a descriptor that is not a JSON object".to_owned())
}

/// Whether an entry of an index is BuildKit's provenance or SBOM of another entry.
pub fn is_attestation(entry: &Descriptor) -> bool {
    let kind = entry.annotations.as_ref().and_then(|all| all.get("vnd.docker.reference.type"));
    kind.is_some_and(|kind| kind == "attestation-manifest")
}

/// The digests of the uncompressed layers in an image's configuration; empty if `config` is not such a configuration.
pub fn diff_ids(config: &[u8]) -> Vec<Digest> {
    #[derive(Deserialize)]
    struct Config {
        rootfs: RootFs,
    }
    #[derive(Deserialize)]
    struct RootFs {
        diff_ids: Vec<Digest>,
    }
    serde_json::from_slice::<Config>(config).map(|config| config.rootfs.diff_ids).unwrap_or_default()
}
