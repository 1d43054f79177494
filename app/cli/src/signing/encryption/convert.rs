//! Decides what happens to each layer, and derives the new manifests.

use std::collections::BTreeMap;
use std::sync::Arc;

use dockless_config::failure::Failure;
use dockless_oci::Descriptor;
use dockless_oci::digest::Algorithm;
use dockless_runtime::{Runtime, TaskLost};
use dockless_trust::encryption::{
    DecryptionKeys, EncryptedLayer, LayerKey, Recipients, encrypted_type, is_attestation,
};
use serde::Serialize;

use super::source::Source;
use super::stream::Cipher;
use super::writer::Writer;
use crate::terminal::progress::CopyBar;

/// Encrypts an image if there are recipients, and otherwise decrypts it.
pub(super) struct Conversion<'a> {
    pub(super) runtime: &'a Runtime,
    pub(super) keys: Arc<DecryptionKeys>,
    pub(super) recipients: Option<Arc<Recipients>>,
}

/// How many layers were treated in each way. A layer that platforms share counts once.
#[derive(Default, Serialize)]
pub(super) struct Counts {
    encrypted: usize,
    decrypted: usize,
    recipients_added: usize,
    pub(super) attestations_dropped: usize,
}

enum Step {
    Encrypt { media_type: String },
    Decrypt(EncryptedLayer, LayerKey),
    AddRecipients(EncryptedLayer, LayerKey),
}

/// New descriptors of layers by [`identity`].
type Converted = BTreeMap<String, Descriptor>;

/// The same for layers with the same content and annotations.
fn identity(layer: &Descriptor) -> String {
    format!("{layer:?}")
}

impl Conversion<'_> {
    /// Gives all that the new image needs to `writer`.
    pub(super) async fn run(&self, source: &Source, writer: &mut Writer<'_>) -> Result<Counts, Failure> {
        // All keys are unwrapped first, so that a wrong one is refused before any layer is read.
        let mut steps = BTreeMap::new();
        for (image, layer) in source.layers() {
            if !steps.contains_key(&identity(layer))
                && let Some(step) = self.step(layer).await?
            {
                steps.insert(identity(layer), (image, layer, step));
            }
        }
        if steps.is_empty() {
            let what = if self.recipients.is_some() { "layer" } else { "encrypted layer" };
            return Err(Failure::failed(format!("the image has no {what}")));
        }
        let streamed = steps.values().filter(|(.., step)| !matches!(step, Step::AddRecipients(..)));
        let progress = CopyBar::of(streamed.fold(0, |sum, (_, layer, _)| layer.size.saturating_add(sum)));
        let (mut converted, mut counts) = (Converted::new(), Counts::default());
        for (identity, (image, layer, step)) in steps {
            progress.begin(format!("{:.12}", layer.digest.hex()));
            let new = match step {
                Step::Encrypt { media_type } => {
                    let key = LayerKey::generate(layer.digest.clone());
                    let (mac, digest) = writer
                        .stage(layer, Cipher::Encrypt(key.clone()), Algorithm::Sha256, &progress)
                        .await?;
                    counts.encrypted += 1;
                    self.wrap(EncryptedLayer::new(layer, media_type, digest, mac), key).await?
                }
                Step::Decrypt(encrypted, key) => {
                    let expected = encrypted.plain_digest(&key, &image.diff_ids);
                    let algorithm = expected.as_ref().map_or(Algorithm::Sha256, |digest| digest.algorithm());
                    let (mac, digest) =
                        writer.stage(layer, Cipher::Decrypt(key), algorithm, &progress).await?;
                    encrypted.verify(mac, &digest, expected.as_ref())?;
                    counts.decrypted += 1;
                    encrypted.decrypted(digest)
                }
                Step::AddRecipients(encrypted, key) => {
                    counts.recipients_added += 1;
                    self.wrap(encrypted, key).await?
                }
            };
            converted.insert(identity, new);
        }
        self.add_manifests(source, &converted, writer, &mut counts)?;
        Ok(counts)
    }

    /// `None` for a layer that stays as it is.
    async fn step(&self, layer: &Descriptor) -> Result<Option<Step>, Failure> {
        let encrypts = self.recipients.is_some();
        let Some(encrypted) = EncryptedLayer::parse(layer)? else {
            return match encrypted_type(&layer.media_type) {
                _ if !encrypts => Ok(None),
                Some(media_type) => Ok(Some(Step::Encrypt { media_type })),
                None => Err(Failure::failed(format!(
                    "layer {} has the type {}, but only tar layers that registries store can be encrypted",
                    layer.digest, layer.media_type
                ))),
            };
        };
        if self.keys.is_empty() {
            return Err(Failure::usage(format!("layer {} is encrypted already", layer.digest))
                .hint("to add recipients, give the private key of a present one with `--key`"));
        }
        let keys = self.keys.clone();
        let unwrap = move || keys.unwrap(&encrypted).map(|key| (encrypted, key));
        let (encrypted, key) = self.runtime.blocking("unwrap a key", unwrap).await.map_err(lost)??;
        Ok(Some(if encrypts { Step::AddRecipients(encrypted, key) } else { Step::Decrypt(encrypted, key) }))
    }

    async fn wrap(&self, mut layer: EncryptedLayer, key: LayerKey) -> Result<Descriptor, Failure> {
        let recipients = self.recipients.clone().unwrap_or_default();
        let wrap = move || recipients.wrap(&key, &mut layer).map(|()| layer.descriptor().clone());
        Ok(self.runtime.blocking("wrap a key", wrap).await.map_err(lost)??)
    }

    /// Adds the new form of a manifest after those below it, and returns its descriptor.
    fn add_manifests(
        &self,
        source: &Source,
        converted: &Converted,
        writer: &mut Writer<'_>,
        counts: &mut Counts,
    ) -> Result<Descriptor, Failure> {
        let (mut manifest, mut children) = (source.manifest.clone(), Vec::new());
        if self.recipients.is_some() {
            manifest.convert_to_oci()?;
        }
        if let Some(config) = &manifest.config {
            children.extend(
                manifest
                    .children
                    .iter()
                    .map(|layer| Some(converted.get(&identity(layer)).unwrap_or(layer).clone())),
            );
            children.iter().flatten().chain([config]).for_each(|blob| writer.need(blob));
        }
        for (entry, source) in manifest.children.iter().zip(&source.entries) {
            if self.recipients.is_some() && is_attestation(entry) {
                counts.attestations_dropped += 1;
                children.push(None);
                continue;
            }
            let new = self.add_manifests(source, converted, writer, counts)?;
            children.push(Some(Descriptor { annotations: entry.annotations.clone(), ..new }));
        }
        let (descriptor, bytes) = manifest.with_children(&children)?;
        writer.add_manifest(descriptor.clone(), bytes.into());
        Ok(descriptor)
    }
}

pub(super) fn lost(error: TaskLost) -> Failure {
    Failure::failed(error.to_string())
}
