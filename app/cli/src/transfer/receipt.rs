//! What a site has from a delivery: the blobs of each image. `import` writes it, and `export --since` reads it.

use std::path::Path;
use std::sync::Arc;

use dockless_backup::images::Bundle;
use dockless_config::failure::Failure;
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Descriptor, Digest, ImageManifest, RepositoryName};
use dockless_runtime::Disk;
use dockless_runtime::decode_text;
use dockless_runtime::disk::{RealDisk, read_file};
use serde::{Deserialize, Serialize};

use super::import::parts::Parts;
use crate::terminal::output;

/// The version of the format. Only optional fields may be added to it.
const VERSION: u32 = 1;

/// The largest receipt. An image takes about 2 KiB.
const BYTES_MAX: usize = 256 << 20;

#[derive(Serialize, Deserialize)]
pub(super) struct Receipt {
    dockless_receipt: u32,
    pub(super) images: Vec<ReceivedImage>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct ReceivedImage {
    pub(super) repository: RepositoryName,
    pub(super) digest: Digest,
    /// One for each platform that has arrived, with the config and the layers that came with it.
    pub(super) manifests: Vec<ImageManifest>,
}

impl Receipt {
    pub(super) fn new() -> Self {
        Self { dockless_receipt: VERSION, images: Vec::new() }
    }

    pub(super) fn add(&mut self, repository: &RepositoryName, digest: &Digest, parts: &Parts) {
        let bare = |blob: &Descriptor| Descriptor::new(&blob.media_type, blob.digest.clone(), blob.size);
        let mut manifests = Vec::new();
        for step in &parts.steps {
            let Ok(mut image) = serde_json::from_slice::<ImageManifest>(&step.bytes) else { continue };
            let is_carried = |layer: &&Descriptor| {
                let mut references = step.parsed.facts.references.iter();
                references
                    .any(|one| one.digest == layer.digest && one.kind == ReferenceKind::Blob && !one.foreign)
            };
            image.layers = image.layers.iter().filter(is_carried).map(bare).collect();
            image.config = bare(&image.config);
            image.annotations = None;
            manifests.push(image);
        }
        self.images.push(ReceivedImage { repository: repository.clone(), digest: digest.clone(), manifests });
    }

    /// Reads a receipt, or derives it from the files of a delivery, which are then returned too.
    pub(super) fn read(path: &Path) -> Result<(Self, Option<Bundle>), Failure> {
        let is_archive = path.extension().is_some_and(|extension| extension == "tar");
        if !is_archive && !RealDisk.stat(path).is_ok_and(|stat| stat.is_dir) {
            return Ok((Self::read_file(path)?, None));
        }
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let bundle = Bundle::open(&disk, path, None, path.parent().unwrap_or(path))?;
        let mut receipt = Self::new();
        for image in &bundle.images {
            let Some(repository) = &image.repository else { continue };
            match Parts::of(&bundle, &image.manifest) {
                Ok(parts) => receipt.add(repository, &image.manifest, &parts),
                Err(why) => output::note(&format!(
                    "`{}` has a damaged image of {repository}, which does not count as delivered: {why}",
                    path.display()
                )),
            }
        }
        Ok((receipt, Some(bundle)))
    }

    fn read_file(path: &Path) -> Result<Self, Failure> {
        let invalid = |why: &dyn std::fmt::Display| {
            Failure::usage(output::visible(&format!("cannot read the receipt `{}`: {why}", path.display())))
                .hint("`--since` takes the file of `dockless import --receipt`, or the directory or .tar of an export")
        };
        let bytes = read_file(&RealDisk, path, BYTES_MAX).map_err(|error| invalid(&error))?;
        let text = decode_text(&bytes).map_err(|error| invalid(&error))?;
        let receipt: Self = serde_json::from_str(&text).map_err(|error| invalid(&error))?;
        if receipt.dockless_receipt != VERSION {
            return Err(invalid(&"a later release wrote it"));
        }
        Ok(receipt)
    }

    /// Writes it into a file, or prints it if that is `-`.
    pub(super) fn write(&self, path: &Path) -> Result<(), Failure> {
        let text = serde_json::to_string(self).map_err(|error| Failure::failed(error.to_string()))?;
        if path == Path::new("-") {
            return output::line(&text);
        }
        dockless_runtime::disk::write_file_durable(&RealDisk, path, text.as_bytes(), false).map_err(|error| {
            Failure::failed(format!("cannot write the receipt `{}`: {error}", path.display())).hint(
                "the images are imported; repeat the command with another path, which copies nothing again",
            )
        })
    }
}
