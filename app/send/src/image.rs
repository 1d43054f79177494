//! The image for one platform: its manifest, config and layers.

use std::io::Read as _;

use bytes::Bytes;
use dockless_config::failure::Failure;
use dockless_fetch::Manifest;
use dockless_oci::manifest::MANIFEST_BYTES_MAX;
use dockless_oci::{Algorithm, Descriptor, Digest, ImageManifest, Index, Platform, Reference, media_type};
use serde::Deserialize;

use crate::source::ImageSource;

pub(crate) struct Image<'a> {
    pub(crate) source: &'a ImageSource,
    pub(crate) manifest: Manifest,
    pub(crate) config: Bytes,
    pub(crate) platform: Platform,
    /// Lowest first.
    pub(crate) layers: Vec<Layer>,
}

pub(crate) struct Layer {
    /// As the source has it.
    pub(crate) blob: Descriptor,
    /// The digest of its uncompressed content.
    pub(crate) diff_id: Digest,
}

#[derive(Deserialize)]
pub(crate) struct Config {
    #[serde(flatten)]
    platform: Platform,
    pub(crate) rootfs: RootFs,
}

#[derive(Deserialize)]
pub(crate) struct RootFs {
    pub(crate) diff_ids: Option<Vec<Digest>>,
}

/// Parses `linux/arm64` or `linux/arm/v7`.
#[must_use]
pub fn parse_platform(text: &str) -> Option<Platform> {
    let mut parts = text.splitn(3, '/').map(str::to_owned);
    Some(Platform {
        os: parts.next()?,
        architecture: parts.next()?,
        variant: parts.next(),
        ..Platform::default()
    })
}

impl<'a> Image<'a> {
    /// The image that runs on a platform. Without one: the only image, or that for this machine's processor.
    pub(crate) fn read(source: &'a ImageSource, wanted: Option<&Platform>) -> Result<Self, Failure> {
        let own = Platform {
            os: "linux".into(),
            architecture: Platform::own_architecture().into(),
            ..Platform::default()
        };
        let manifest = match media_type::is_index(&source.manifest.media_type) {
            true => select(source, wanted.unwrap_or(&own))?,
            false => source.manifest.clone(),
        };
        let not_runnable =
            || Failure::failed(format!("{} is not an image that an engine can run", source.name));
        let parsed: ImageManifest = serde_json::from_slice(&manifest.bytes).map_err(|_| not_runnable())?;
        if parsed.layers.iter().any(|layer| layer.media_type.ends_with("+encrypted")) {
            return Err(
                Failure::failed(format!("{} is encrypted", source.name)).hint("run `dockless decrypt` first")
            );
        }
        let mut config = Vec::new();
        let read = source
            .open(&parsed.config)
            .and_then(|blob| blob.take(MANIFEST_BYTES_MAX as u64).read_to_end(&mut config));
        read.map_err(|error| source.unreadable(error))?;
        let Config { platform, rootfs } = serde_json::from_slice(&config).map_err(|_| not_runnable())?;
        let diff_ids = rootfs.diff_ids.unwrap_or_default();
        if diff_ids.len() != parsed.layers.len()
            || diff_ids.iter().any(|id| id.algorithm() != Algorithm::Sha256)
        {
            return Err(not_runnable());
        }
        if Digest::of(parsed.config.digest.algorithm(), &config) != parsed.config.digest {
            return Err(source.unreadable("its config does not match its digest"));
        }
        if let Some(wanted) = wanted.filter(|wanted| fit(&platform, wanted).is_none()) {
            return Err(other_platform(source, wanted, &[platform]));
        }
        let layers =
            parsed.layers.into_iter().zip(diff_ids).map(|(blob, diff_id)| Layer { blob, diff_id }).collect();
        Ok(Self { source, manifest, config: config.into(), platform, layers })
    }

    /// The id that docker's own storage and podman give it.
    pub(crate) fn id(&self) -> Digest {
        Digest::sha256(&self.config)
    }
}

impl Layer {
    pub(crate) fn is_compressed(&self) -> bool {
        self.blob.digest != self.diff_id
    }
}

/// The manifest of an index that fits a platform best.
fn select(source: &ImageSource, wanted: &Platform) -> Result<Manifest, Failure> {
    let index: Index =
        serde_json::from_slice(&source.manifest.bytes).map_err(|error| source.unreadable(error))?;
    let mut entries: Vec<_> =
        index.manifests.into_iter().filter_map(|entry| Some((entry.platform?, entry.digest))).collect();
    entries.retain(|(platform, _)| platform.os != "unknown");
    let fitting = entries.iter().filter_map(|(platform, digest)| Some((fit(platform, wanted)?, digest)));
    let Some((_, digest)) = fitting.min_by_key(|(distance, _)| *distance) else {
        return Err(other_platform(
            source,
            wanted,
            &Vec::from_iter(entries.into_iter().map(|entry| entry.0)),
        ));
    };
    source.manifest(&Reference::Digest(digest.clone()))?.ok_or_else(|| {
        Failure::failed(format!("{} has {} without its image for {wanted}", source.origin, source.name))
            .hint(format!("pull or build it with `--platform {wanted}`"))
    })
}

/// How far an image is from the best one for a platform; `None` if it does not run there.
fn fit(image: &Platform, wanted: &Platform) -> Option<u32> {
    let level = |platform: &Platform| platform.variant.as_ref()?.trim_start_matches('v').parse::<u32>().ok();
    (image.os == wanted.os && image.architecture == wanted.architecture).then_some(())?;
    match level(wanted) {
        Some(highest) => highest.checked_sub(level(image).unwrap_or(0)),
        None => Some(level(image).unwrap_or(0)),
    }
}

fn other_platform(source: &ImageSource, wanted: &Platform, held: &[Platform]) -> Failure {
    let held = Vec::from_iter(held.iter().map(ToString::to_string)).join(", ");
    Failure::failed(format!("{} is for {held}, not for {wanted}", source.name))
        .hint(format!("build it with `--platform {wanted}`; if the target emulates another platform, name that with `--platform`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_variant_that_runs_fits_best() {
        let fit = |image, wanted| fit(&parse_platform(image).unwrap(), &parse_platform(wanted).unwrap());
        assert!(fit("linux/arm/v7", "linux/arm/v7") < fit("linux/arm/v6", "linux/arm/v7"));
        assert_eq!(fit("linux/arm/v7", "linux/arm/v6"), None);
        assert!(fit("linux/amd64", "linux/amd64") < fit("linux/amd64/v3", "linux/amd64"));
        assert!(fit("linux/arm64/v8", "linux/arm64").is_some());
        assert_eq!(fit("linux/arm64", "linux/amd64"), None);
    }
}
