//! `dockless export --since`: writes blobs as their difference from earlier images.

use std::collections::HashMap;
use std::io;

use dockless_backup::images::{Base, Bundle, NamedImage, Output, difference_path};
use dockless_config::failure::{Exit, Failure};
use dockless_delta::{Encoder, Input, Wanted};
use dockless_oci::digest::Hasher;
use dockless_oci::layout::blob_path;
use dockless_oci::manifest::ParsedManifest;
use dockless_oci::{Descriptor, Digest, ImageManifest, ImageWalk, Reference, RepositoryName};
use dockless_registry::{Manifest, similar_layers};

use crate::admin_client::{AdminClient, missing};
use crate::target::Target;

/// The number of similar layers that are tried as the base of one.
const BASES_TRIED: usize = 2;

/// A delta is written if it has at most this percentage of its layer.
const DELTA_PERCENT_MAX: u64 = 90;

/// The images that the receiver has.
#[derive(Default)]
pub(super) struct Earlier {
    /// Numbered in the order in which they were named.
    images: Vec<(u64, ImageManifest)>,
    blobs: HashMap<Digest, Base>,
    /// What earlier exports have written into the same directory.
    pub(super) exported: Option<Bundle>,
}

/// A blob that is to be written.
pub(super) struct Blob<'a> {
    pub(super) repository: &'a RepositoryName,
    pub(super) digest: &'a Digest,
    pub(super) size: u64,
    /// Its image, if it is a layer.
    pub(super) image: Option<&'a ImageManifest>,
}

impl Earlier {
    /// Reads the manifests of images, with the platforms that the node has.
    pub(super) async fn read(client: &mut AdminClient, targets: &[Target]) -> Result<Self, Failure> {
        let mut earlier = Self::default();
        for (number, target) in (0..).zip(targets) {
            let repository = &target.repository;
            let Some(reference) = target.reference.as_ref().map(Reference::as_str) else {
                return Err(Failure::usage(format!("`--since {target}` names no image"))
                    .hint("add the tag or digest of the image that the other side has"));
            };
            let Some(top) = client.manifest(repository, reference).await? else {
                let (message, hint) = (format!("there is no image `{target}`"), "`dockless tags` lists them");
                return Err(Failure { exit: Exit::NotFound, message, hint: Some(hint.to_owned()) });
            };
            let mut walk = ImageWalk::new(top.digest);
            while let Some(digest) = walk.next() {
                let Some(manifest) = client.manifest(repository, digest.as_str()).await? else { continue };
                earlier.add(number, target, &manifest);
                // What is left out here is exported whole.
                if let Ok(parsed) = ParsedManifest::parse(&manifest.bytes, Some(&manifest.media_type)) {
                    walk.add_entries(&parsed.facts.references);
                }
            }
        }
        Ok(earlier)
    }

    fn add(&mut self, number: u64, target: &Target, manifest: &Manifest) {
        let Ok(image) = serde_json::from_slice::<ImageManifest>(&manifest.bytes) else { return };
        for Descriptor { digest, .. } in image.layers.iter().chain([&image.config]) {
            let base = Base {
                digest: digest.clone(),
                repository: target.repository.clone(),
                image: target.to_string(),
            };
            self.blobs.insert(digest.clone(), base);
        }
        self.images.push((number, image));
    }

    /// The images of earlier exports that lose their tags to these, named by their digests.
    pub(super) fn replaced_by(&self, images: &[NamedImage]) -> Vec<NamedImage> {
        let Some(exported) = &self.exported else { return Vec::new() };
        let tagged: HashMap<String, &Digest> = images
            .iter()
            .filter(|image| image.is_for_engines())
            .map(|image| (image.target.to_string(), &image.manifest.digest))
            .collect();
        let replaced = exported.images.iter().filter_map(|old| {
            let mut target = Target { repository: old.repository.clone()?, reference: old.reference.clone() };
            if **tagged.get(&target.to_string())? == old.manifest {
                return None;
            }
            let (bytes, parsed) = exported.manifest(&old.manifest).ok()??;
            target.reference = Some(Reference::Digest(old.manifest.clone()));
            let manifest = Descriptor::new(&parsed.media_type, old.manifest.clone(), bytes.len() as u64);
            Some(NamedImage {
                target,
                manifest,
                pushed_ms: None,
                omitted: exported.omitted.get(&old.manifest).cloned(),
                subject: None,
            })
        });
        replaced.collect()
    }

    /// Writes the difference for a blob, and returns its size; `None` if the blob itself must be written.
    pub(super) async fn write(
        &self,
        client: &mut AdminClient,
        output: &mut Output,
        blob: &Blob<'_>,
        failed: &impl Fn(io::Error) -> Failure,
    ) -> Result<Option<u64>, Failure> {
        let name = difference_path(blob.digest);
        if output.has(&blob_path(blob.digest)) {
            return Ok(None);
        }
        if let Some(base) = self.blobs.get(blob.digest) {
            // A delta from an earlier export into this directory may be how the receiver gets that image.
            if !output.has(&name) {
                output.put(&name, &base.line().map_err(failed)?).map_err(failed)?;
            }
            return Ok(Some(0));
        }
        if output.has(&name) {
            let written =
                self.exported.as_ref().and_then(|exported| exported.difference(blob.digest).ok()?);
            match written.map(|difference| difference.base.digest) {
                Some(base) if self.blobs.contains_key(&base) => return Ok(Some(0)),
                Some(base) if base == *blob.digest => {}
                // An earlier export needs that delta.
                _ => return Ok(None),
            }
        }
        let similar = blob.image.map(|image| similar_layers(image, blob.digest, &self.images));
        for layer in similar.iter().flatten().take(BASES_TRIED) {
            let base = &self.blobs[&layer.digest];
            let mut file = output.begin_unsized(&name).map_err(failed)?;
            file.write(&base.line().map_err(failed)?).map_err(failed)?;
            let write = |window: &[u8]| file.write(window).map_err(failed);
            match write_delta(client, blob, base, layer.size, write).await? {
                Some(bytes) => return output.end_unsized(&name, &file).map(|()| Some(bytes)).map_err(failed),
                None => output.abandon(&file).map_err(failed)?,
            }
        }
        Ok(None)
    }
}

/// Passes on the windows of a delta, and returns their size; `None` if they save too little. Nobody can ask for the
/// whole layer across an air gap, so it is rebuilt once here.
async fn write_delta(
    client: &mut AdminClient,
    blob: &Blob<'_>,
    base: &Base,
    base_size: u64,
    mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<Option<u64>, Failure> {
    let mut encoder = Encoder::new(base.digest.as_str(), base_size, blob.size);
    let (mut hasher, mut written) = (Hasher::new(blob.digest.algorithm()), 0);
    while let Some(Wanted { input, ranges }) = encoder.wanted() {
        let (repository, digest) = match input {
            Input::Base => (&base.repository, &base.digest),
            Input::Target => (blob.repository, blob.digest),
        };
        let bytes = client.blob_ranges(repository, digest, &ranges).await;
        let bytes = bytes.map_err(missing::about(format!("{repository}@{digest}")))?;
        let Ok(window) = encoder.advance(&bytes) else { return Ok(None) };
        let Some(window) = window else { continue };
        let (Ok(rebuilt), window) = (window.rebuild(&bytes), window.to_bytes()) else { return Ok(None) };
        hasher.update(&rebuilt);
        written += window.len() as u64;
        if written > blob.size / 100 * DELTA_PERCENT_MAX {
            return Ok(None);
        }
        write(&window)?;
    }
    Ok((hasher.finish() == *blob.digest).then_some(written))
}
