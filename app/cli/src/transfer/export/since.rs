//! `dockless export --since`: writes blobs as their difference from earlier images.

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use dockless_backup::images::{Base, Bundle, FileSlice, NamedImage, Output, difference_path};
use dockless_config::failure::{Exit, Failure};
use dockless_delta::{Encoder, Input, Wanted};
use dockless_oci::digest::Hasher;
use dockless_oci::layout::blob_path;
use dockless_oci::manifest::ParsedManifest;
use dockless_oci::{Descriptor, Digest, ImageManifest, ImageWalk, Reference, RepositoryName};
use dockless_registry::similar_layers;
use dockless_runtime::Disk;
use dockless_runtime::disk::RealDisk;

use crate::admin_client::{AdminClient, missing};
use crate::target::Target;
use crate::transfer::image_list::ImageArgument;
use crate::transfer::import::parts::Parts;
use crate::transfer::receipt::Receipt;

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
    /// Their files, which have the bases of deltas even if the node has collected them.
    deliveries: Vec<Bundle>,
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
    /// Reads what the values of `--since` name. The export goes `to` a path, and its user has `named` these images.
    pub(super) async fn read(
        client: &mut AdminClient,
        since: &[String],
        named: &HashSet<String>,
        to: &Path,
    ) -> Result<Self, Failure> {
        let mut earlier = Self::default();
        for (number, text) in (0..).zip(since) {
            let path = Path::new(text);
            if is_same_file(path, to) {
                return Err(compared_with_itself(text));
            }
            if RealDisk.stat(path).is_ok() {
                earlier.add_delivery(number, path)?;
                continue;
            }
            if !text.contains([':', '@']) {
                return Err(Failure::usage(format!(
                    "`--since {text}` names no image, and there is no such file"
                ))
                .hint("name the previous delivery or its receipt, or an image with its tag or digest"));
            }
            let target = ImageArgument::resolve(client, text).await?.target;
            // The tag may have moved since the site got it.
            if named.contains(&target.to_string()) {
                return Err(compared_with_itself(text));
            }
            earlier.add_image(client, number, &target).await?;
        }
        Ok(earlier)
    }

    fn add_delivery(&mut self, number: u64, path: &Path) -> Result<(), Failure> {
        let (receipt, files) = Receipt::read(path)?;
        for image in receipt.images {
            let target =
                Target { repository: image.repository, reference: Some(Reference::Digest(image.digest)) };
            for manifest in image.manifests {
                self.add(number, &target, manifest);
            }
        }
        self.deliveries.extend(files);
        Ok(())
    }

    /// Reads the manifests of an image, with the platforms that the node has.
    async fn add_image(
        &mut self,
        client: &mut AdminClient,
        number: u64,
        target: &Target,
    ) -> Result<(), Failure> {
        let repository = &target.repository;
        let reference = target.reference.as_ref().map_or("latest", Reference::as_str);
        let Some(top) = client.manifest(repository, reference).await? else {
            let (message, hint) = (format!("there is no image `{target}`"), "`dockless tags` lists them");
            return Err(Failure { exit: Exit::NotFound, message, hint: Some(hint.to_owned()) });
        };
        let mut walk = ImageWalk::new(top.digest);
        while let Some(digest) = walk.next() {
            let Some(manifest) = client.manifest(repository, digest.as_str()).await? else { continue };
            // What is left out here is exported whole.
            if let Ok(image) = serde_json::from_slice(&manifest.bytes) {
                self.add(number, target, image);
            }
            if let Ok(parsed) = ParsedManifest::parse(&manifest.bytes, Some(&manifest.media_type)) {
                walk.add_entries(&parsed.facts.references);
            }
        }
        Ok(())
    }

    fn add(&mut self, number: u64, target: &Target, image: ImageManifest) {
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
            let delivered = self.deliveries.iter().find_map(|files| files.blob(&base.digest).ok()?);
            let delivered = delivered.filter(|file| is_intact(file, &base.digest));
            if delivered.is_none() && !client.has_blob(&base.repository, &base.digest).await.unwrap_or(false)
            {
                continue;
            }
            let mut file = output.begin_unsized(&name).map_err(failed)?;
            file.write(&base.line().map_err(failed)?).map_err(failed)?;
            let write = |window: &[u8]| file.write(window).map_err(failed);
            match write_delta(client, blob, base, layer.size, delivered.as_ref(), write).await? {
                Some(bytes) => {
                    return output.end_unsized(&name, &mut file).map(|()| Some(bytes)).map_err(failed);
                }
                None => output.abandon(&file).map_err(failed)?,
            }
        }
        Ok(None)
    }

    /// Reads the finished files as `import` does, and checks that each difference has its base.
    pub(super) fn prove_import(&self, path: &Path, images: &[NamedImage]) -> Result<(), Failure> {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        let files = Bundle::open(&disk, path, None, path)?;
        for image in images {
            let unusable = |why: String| {
                Failure::failed(format!(
                    "the site could not import `{}` from `{}`: {why}",
                    image.target,
                    path.display()
                ))
                .hint("export into an empty directory")
            };
            for (digest, base) in Parts::of(&files, &image.manifest.digest).map_err(unusable)?.bases {
                if !self.reaches(&files, &digest) {
                    return Err(unusable(format!(
                        "it needs a blob of {}, which `--since` does not name",
                        base.image
                    )));
                }
            }
        }
        Ok(())
    }

    /// Whether the receiver has a blob, or can make it from the files.
    fn reaches(&self, files: &Bundle, digest: &Digest) -> bool {
        let mut seen = HashSet::new();
        let mut needed = digest.clone();
        while seen.insert(needed.clone()) {
            if self.blobs.contains_key(&needed) || matches!(files.blob(&needed), Ok(Some(_))) {
                return true;
            }
            let Ok(Some(difference)) = files.difference(&needed) else { return false };
            needed = difference.base.digest;
        }
        false
    }
}

/// A delta from a base that a stick has damaged would pass its check here, and fail at the site.
fn is_intact(file: &FileSlice, digest: &Digest) -> bool {
    let mut hasher = Hasher::new(digest.algorithm());
    file.pieces(0).all(|piece| piece.map(|piece| hasher.update(&piece)).is_ok()) && hasher.finish() == *digest
}

fn compared_with_itself(since: &str) -> Failure {
    Failure::usage(format!("`--since {since}` would compare the export with itself")).hint(
        "name the previous delivery: its directory, its .tar, or the file of `dockless import --receipt`; and write \
         the new one to another place",
    )
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    match (rustix::fs::stat(one), rustix::fs::stat(other)) {
        (Ok(one), Ok(other)) => one.st_dev == other.st_dev && one.st_ino == other.st_ino,
        _ => false,
    }
}

/// Passes on the windows of a delta, and returns their size; `None` if they save too little. Nobody can ask for the
/// whole layer across an air gap, so it is rebuilt once here.
async fn write_delta(
    client: &mut AdminClient,
    blob: &Blob<'_>,
    base: &Base,
    base_size: u64,
    delivered_base: Option<&FileSlice>,
    mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<Option<u64>, Failure> {
    let mut encoder = Encoder::new(base.digest.as_str(), base_size, blob.size);
    let (mut hasher, mut written) = (Hasher::new(blob.digest.algorithm()), 0);
    while let Some(Wanted { input, ranges }) = encoder.wanted() {
        let (repository, digest) = match input {
            Input::Base => (&base.repository, &base.digest),
            Input::Target => (blob.repository, blob.digest),
        };
        let bytes = match (input, delivered_base) {
            (Input::Base, Some(file)) => file.ranges(&ranges).map_err(|error| {
                Failure::failed(format!("cannot read {digest} of the previous delivery: {error}"))
            }),
            _ => client.blob_ranges(repository, digest, &ranges).await,
        };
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
