//! The archive of an image for `docker load`, `podman load` and `ctr images import`, written while it is sent.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use dockless_fetch::Manifest;
use dockless_oci::layout::{Layout, Saved, blob_path};
use dockless_oci::{Algorithm, Descriptor, Digest, ImageManifest, media_type};
use dockless_tar::{END, file_header, file_padding};
use serde_json::json;

use crate::codec::decompressed;
use crate::image::{Image, Layer};

/// The counters of a run, over all its archives.
#[derive(Default)]
pub struct SendProgress {
    /// The bytes of the archives, before their compression.
    pub total: AtomicU64,
    /// How many of them are written.
    pub done: AtomicU64,
}

/// The files that name the image.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// The older format of `docker save`, for engines that keep no manifests.
    Saved,
    /// An OCI layout.
    Layout,
    /// Both, for an unknown engine.
    Any,
}

/// The layers that the target has, by their diffIDs, each with the blob in which it keeps that.
pub(crate) type HeldLayers = BTreeMap<Digest, Descriptor>;

pub(crate) struct Archive<'a> {
    image: &'a Image<'a>,
    files: BTreeMap<(Order, String), Content<'a>>,
    /// The id that containerd gives the image.
    pub(crate) manifest: Digest,
}

/// An archive that is cut short has no index, so no engine loads a part of it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Order {
    Blob,
    Index,
}

enum Content<'a> {
    Text(Bytes),
    /// A layer as the source has it.
    Stored(&'a Layer),
    /// A layer that is decompressed, with the resulting size.
    Unpacked(&'a Layer, u64),
}

impl<'a> Archive<'a> {
    /// An archive without the `held` layers. Those for which `unpack` is true are decompressed, and read once more for
    /// their sizes.
    pub(crate) fn new(
        image: &'a Image<'a>,
        name: &str,
        format: Format,
        held: &HeldLayers,
        unpack: impl Fn(&Layer) -> bool,
    ) -> io::Result<Self> {
        let (mut files, mut known, mut layers) = (BTreeMap::new(), held.clone(), Vec::new());
        let mut add = |order, path: String, content| drop(files.insert((order, path), content));
        for layer in &image.layers {
            if held.contains_key(&layer.diff_id) && format == Format::Saved {
                // podman wants a file for each layer, but does not read that of one which it has.
                add(Order::Blob, blob_path(&layer.diff_id), Content::Text(Bytes::new()));
                layers.push(Descriptor::new(media_type::OCI_LAYER, layer.diff_id.clone(), 0));
                continue;
            }
            if !known.contains_key(&layer.diff_id) {
                // Engines know no other digests than SHA-256.
                let is_unpacked = layer.is_compressed()
                    && (unpack(layer) || layer.blob.digest.algorithm() != Algorithm::Sha256);
                let (blob, content) = if is_unpacked {
                    let size =
                        io::copy(&mut decompressed(image.source.open(&layer.blob)?)?, &mut io::sink())?;
                    (
                        Descriptor::new(media_type::OCI_LAYER, layer.diff_id.clone(), size),
                        Content::Unpacked(layer, size),
                    )
                } else {
                    (layer.blob.clone(), Content::Stored(layer))
                };
                add(Order::Blob, blob_path(&blob.digest), content);
                known.insert(layer.diff_id.clone(), blob);
            }
            layers.push(known[&layer.diff_id].clone());
        }
        let (config, manifest) = (blob_path(&image.id()), manifest_with(image, &layers, format));
        add(Order::Blob, config.clone(), Content::Text(image.config.clone()));
        let mut indexes = Vec::new();
        if format != Format::Saved {
            add(Order::Blob, blob_path(&manifest.digest), Content::Text(manifest.bytes.clone()));
            indexes.extend(Layout::of_image(name, manifest.descriptor()).files());
        }
        if format != Format::Layout {
            let layers = Vec::from_iter(layers.iter().map(|blob| blob_path(&blob.digest)));
            indexes.push(Saved::file(&[Saved::new(name, config, layers)]));
        }
        for (path, text) in indexes {
            add(Order::Index, path.to_owned(), Content::Text(text.into()));
        }
        Ok(Self { image, files, manifest: manifest.digest })
    }

    /// The bytes of its files.
    pub(crate) fn size(&self) -> u64 {
        self.files.values().map(Content::size).sum()
    }

    /// Whether compressing it would save little, because nearly all of it is compressed.
    pub(crate) fn is_compressed(&self) -> bool {
        let is_compressed =
            |content: &&Content<'_>| matches!(content, Content::Stored(layer) if layer.is_compressed());
        self.files.values().filter(is_compressed).map(Content::size).sum::<u64>() > self.size() / 100 * 99
    }

    /// The same for archives with the same bytes.
    pub(crate) fn key(&self) -> Digest {
        let describe = |((_, path), content): (&(Order, String), &Content<'_>)| match content {
            Content::Text(text) => format!("{path} {}\n", Digest::sha256(text)),
            layer => format!("{path} {}\n", layer.size()),
        };
        Digest::sha256(self.files.iter().map(describe).collect::<String>().as_bytes())
    }

    pub(crate) fn write_to(&self, output: &mut dyn Write, progress: &SendProgress) -> io::Result<()> {
        progress.total.fetch_add(self.size(), Ordering::Relaxed);
        let mut buffer = vec![0; 128 << 10];
        for ((_, path), content) in &self.files {
            let (size, mut written) = (content.size(), 0);
            let mut reader: Box<dyn Read> = match content {
                Content::Text(text) => Box::new(io::Cursor::new(text.clone())),
                Content::Stored(layer) => self.image.source.open(&layer.blob)?,
                Content::Unpacked(layer, _) => decompressed(self.image.source.open(&layer.blob)?)?,
            };
            output.write_all(&file_header(path, size)?)?;
            while let length @ 1.. = reader.read(&mut buffer)? {
                written += length as u64;
                if written > size {
                    break;
                }
                output.write_all(&buffer[..length])?;
                progress.done.fetch_add(length as u64, Ordering::Relaxed);
            }
            if written != size {
                return Err(io::Error::other(format!(
                    "{path} does not have the {size} bytes that its manifest states"
                )));
            }
            output.write_all(file_padding(size))?;
        }
        output.write_all(END)
    }
}

impl Content<'_> {
    fn size(&self) -> u64 {
        match self {
            Self::Text(text) => text.len() as u64,
            Self::Stored(layer) => layer.blob.size,
            Self::Unpacked(_, size) => *size,
        }
    }
}

/// The manifest of an image with these blobs as its layers: its own if they are its own, so that it keeps its digest.
fn manifest_with(image: &Image<'_>, layers: &[Descriptor], format: Format) -> Manifest {
    let own = &image.manifest;
    let has_own_layers =
        layers.iter().map(|blob| &blob.digest).eq(image.layers.iter().map(|layer| &layer.blob.digest));
    let has_own_config =
        serde_json::from_slice(&own.bytes).is_ok_and(|own: ImageManifest| own.config.digest == image.id());
    // podman reads only OCI manifests from a layout.
    let is_read = format != Format::Any || own.media_type == media_type::OCI_MANIFEST;
    if has_own_layers && has_own_config && is_read && own.digest.algorithm() == Algorithm::Sha256 {
        return own.clone();
    }
    let as_oci = |blob: &Descriptor| match &*blob.media_type {
        media_type::DOCKER_LAYER => {
            Descriptor { media_type: media_type::OCI_LAYER_GZIP.to_owned(), ..blob.clone() }
        }
        _ => blob.clone(),
    };
    let config = Descriptor::new(media_type::OCI_CONFIG, image.id(), image.config.len() as u64);
    let layers = Vec::from_iter(layers.iter().map(as_oci));
    let text = json!({"schemaVersion": 2, "mediaType": media_type::OCI_MANIFEST, "config": config, "layers": layers});
    let bytes = Bytes::from(text.to_string());
    Manifest { digest: Digest::sha256(&bytes), media_type: media_type::OCI_MANIFEST.to_owned(), bytes }
}
