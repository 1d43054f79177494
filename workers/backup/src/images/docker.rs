//! The archives of `docker save` and `podman save`. Their `manifest.json` lists the files of each image, but they
//! contain no manifests for a registry. Engines from before 2024 cannot load other formats, so exported archives also
//! contain a `manifest.json`.

use std::collections::HashMap;
use std::io;
use std::path::Path;

use bytes::Bytes;
use dockless_oci::generated::{Part, image_manifest};
use dockless_oci::layout::blob_path;
use dockless_oci::layout::{SAVED_FILE, Saved};
use dockless_oci::manifest::MANIFEST_BYTES_MAX;
use dockless_oci::{Algorithm, Descriptor, Digest, Reference, media_type};
use serde::Deserialize;
use serde_json::json;

use super::bundle::{Bundle, Image};
use super::compression::{Compression, Scratch};
use super::files::Files;
use super::layout::{INDEX_BYTES_MAX, familiar};
use super::slice::{FileSlice, digest_of};
use crate::error::Error;

/// The parts of a config that are used here.
#[derive(Deserialize)]
struct Config {
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Vec<Digest>,
}

/// Why the file with this name in an archive cannot be used.
#[derive(Debug, thiserror::Error)]
enum FileError {
    #[error("`{0}` is missing")]
    Missing(String),
    #[error("`{0}`: {1}")]
    Unreadable(String, #[source] io::Error),
    #[error("`{0}`: {1}")]
    Invalid(String, #[source] serde_json::Error),
    #[error("`{0}` has other layers than `manifest.json`")]
    OtherLayers(String),
    #[error("`{0}` is damaged: its content is not the layer that the image names")]
    Damaged(String),
}

/// Reads the images of an archive.
pub(super) fn read(scratch: Scratch<'_>, files: Files, path: &Path) -> Result<Bundle, Error> {
    let broken =
        |why: FileError| Error::failed(format!("cannot read the images in `{}`: {why}", path.display()));
    let mut bundle = Bundle::new(files, "archive of docker", blob_path);
    let list = whole(&bundle, SAVED_FILE, INDEX_BYTES_MAX).map_err(broken)?;
    let list: Vec<Saved> = serde_json::from_slice(&list)
        .map_err(|error| broken(FileError::Invalid(SAVED_FILE.to_owned(), error)))?;
    let mut layers = Layers { scratch, known: HashMap::new() };
    for saved in list {
        let name = saved.repo_tags.iter().flatten().next().unwrap_or(&saved.config).clone();
        if let Err(why) = add(&mut bundle, &mut layers, saved) {
            bundle.unreadable.push((name, why.to_string()));
        }
    }
    Ok(bundle)
}

fn file(bundle: &Bundle, name: &str) -> Result<FileSlice, FileError> {
    bundle
        .file(name)
        .map_err(|error| FileError::Unreadable(name.to_owned(), error))?
        .ok_or_else(|| FileError::Missing(name.to_owned()))
}

fn whole(bundle: &Bundle, name: &str, bytes_max: usize) -> Result<Bytes, FileError> {
    file(bundle, name)?.whole(bytes_max).map_err(|error| FileError::Unreadable(name.to_owned(), error))
}

/// Finds out what the files of layers are. Images share them.
struct Layers<'a> {
    scratch: Scratch<'a>,
    known: HashMap<(String, Digest), Descriptor>,
}

impl Layers<'_> {
    /// The descriptor of the layer in a file. `diff_id` is the digest that it has without compression.
    fn add(&mut self, bundle: &mut Bundle, name: String, diff_id: Digest) -> Result<Descriptor, FileError> {
        let key = (name, diff_id);
        if let Some(known) = self.known.get(&key) {
            return Ok(known.clone());
        }
        let ((name, diff_id), file) = (key.clone(), file(bundle, &key.0)?);
        let unreadable = |error: io::Error| FileError::Unreadable(name.clone(), error);
        let layer = match Compression::of(&file).map_err(unreadable)? {
            None => Descriptor::new(media_type::OCI_LAYER, diff_id, file.size),
            Some(compression @ (Compression::Gzip | Compression::Zstd)) => {
                // The node verifies only the bytes that it stores.
                let content =
                    compression.reader(&file).and_then(|reader| digest_of(reader, diff_id.algorithm()));
                if content.ok() != Some(diff_id) {
                    return Err(FileError::Damaged(name));
                }
                let suffix = if compression == Compression::Gzip { "gzip" } else { "zstd" };
                let digest = digest_of(file.reader(), Algorithm::Sha256).map_err(unreadable)?;
                Descriptor::new(format!("{}+{suffix}", media_type::OCI_LAYER), digest, file.size)
            }
            // No media type of a layer has these.
            Some(compression) => {
                let unpacked = compression.unpack(self.scratch, &file).map_err(unreadable)?;
                let layer = Descriptor::new(media_type::OCI_LAYER, diff_id.clone(), unpacked.size);
                bundle.unpacked.insert(diff_id, unpacked);
                layer
            }
        };
        bundle.elsewhere.insert(layer.digest.clone(), name);
        Ok(self.known.entry(key).or_insert(layer).clone())
    }
}

fn manifest(config: &Part, layers: Vec<Descriptor>) -> String {
    if layers.iter().all(|layer| layer.media_type == media_type::OCI_LAYER) {
        // The same digest as the image has when a node serves it from an engine.
        let layers =
            Vec::from_iter(layers.into_iter().map(|layer| Part { digest: layer.digest, size: layer.size }));
        return image_manifest(config, &layers);
    }
    let config = Descriptor::new(media_type::OCI_CONFIG, config.digest.clone(), config.size);
    json!({ "schemaVersion": 2, "mediaType": media_type::OCI_MANIFEST, "config": config, "layers": layers })
        .to_string()
}

/// Generates the manifest of an image, and adds the image with each of its names.
fn add(bundle: &mut Bundle, files: &mut Layers<'_>, saved: Saved) -> Result<(), FileError> {
    let config = whole(bundle, &saved.config, MANIFEST_BYTES_MAX)?;
    let read: Config =
        serde_json::from_slice(&config).map_err(|error| FileError::Invalid(saved.config.clone(), error))?;
    if read.rootfs.diff_ids.len() != saved.layers.len() {
        return Err(FileError::OtherLayers(saved.config));
    }
    let layers = saved.layers.into_iter().zip(read.rootfs.diff_ids);
    let layers = layers.map(|(name, diff_id)| files.add(bundle, name, diff_id)).collect::<Result<_, _>>()?;
    let config = Part { digest: Digest::sha256(&config), size: config.len() as u64 };
    bundle.elsewhere.insert(config.digest.clone(), saved.config);
    let manifest = Bytes::from(manifest(&config, layers));
    let digest = Digest::sha256(&manifest);
    let image =
        |repository, reference| Image { repository, reference, manifest: digest.clone(), pushed_ms: None };
    let names = saved.repo_tags.unwrap_or_default();
    bundle.engine_names.extend(names.iter().map(|name| (name.clone(), digest.clone())));
    if names.iter().all(|name| familiar(name).is_none()) {
        bundle.images.push(image(None, None::<Reference>));
    } else {
        for name in names {
            match familiar(&name) {
                Some(target) => bundle.images.push(image(Some(target.repository), target.reference)),
                None => bundle.unreadable.push((name, "its name is not valid".to_owned())),
            }
        }
    }
    bundle.made.insert(digest.clone(), manifest);
    Ok(())
}
