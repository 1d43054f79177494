//! Collects the manifests and blobs of a tag, to load them into an engine.

use std::collections::VecDeque;
use std::sync::Arc;

use dockless_engines::{Load, LoadManifest};
use dockless_meta::view::View;
use dockless_meta::{Ledger, ManifestRecord};
use dockless_oci::{
    Digest, IMAGE_MANIFESTS_MAX, ImageManifest, ImageWalk, Index, Platform, RepositoryName, Tag, media_type,
};
use dockless_registry::{Manifest, RequestContext};
use dockless_store::BlobStore;

/// Media types of configs that engines can run. Other artifacts, such as charts and signatures, are not loaded.
const CONFIGS: [&str; 2] = [media_type::OCI_CONFIG, media_type::DOCKER_CONFIG];

/// The maximum size of the manifests of an image, which are all in memory at once. The largest real indexes have a few
/// dozen manifests of a few KiB.
const MANIFESTS_BYTES_MAX: usize = 64 << 20;

/// Why an image is not loaded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failed {
    /// The tag was changed or deleted by a later push, which is handled by itself.
    #[error("the tag has changed meanwhile")]
    Superseded,
    /// Engines of this machine cannot run it.
    #[error("it is not an image for this machine")]
    OtherPlatform,
    /// The node does not have all of it.
    #[error("{0} is not here")]
    Missing(Digest),
    /// It has too many manifests.
    #[error(
        "it has more than {IMAGE_MANIFESTS_MAX} manifests, or more than {MANIFESTS_BYTES_MAX} bytes of them"
    )]
    TooLarge,
    #[error("{0}")]
    Broken(String),
}

/// The image of a tag, if the tag still points to `digest`, with everything that the repository has of it.
pub(crate) fn image(
    ledger: &dyn Ledger,
    blobs: &Arc<dyn BlobStore>,
    repository: &RepositoryName,
    tag: &Tag,
    digest: &Digest,
) -> Result<Load, Failed> {
    let view = ledger.view().map_err(broken)?;
    if view.tag(repository, tag).map_err(broken)?.as_ref() != Some(digest) {
        return Err(Failed::Superseded);
    }
    let (target, listed) = manifests(&view, repository, digest)?;
    let image = image_in(&target, &listed)?;
    if !CONFIGS.contains(&image.config.media_type.as_str()) {
        return Err(Failed::OtherPlatform);
    }
    Ok(Load {
        context: RequestContext::by_owner(repository),
        tag: tag.clone(),
        target,
        listed,
        config: image.config.digest,
        layers: image.layers.into_iter().map(|layer| layer.digest).collect(),
        blobs: blobs.clone(),
    })
}

/// The manifest with this digest, and all manifests below it that the repository has, without duplicates.
fn manifests(
    view: &View,
    repository: &RepositoryName,
    digest: &Digest,
) -> Result<(LoadManifest, Vec<LoadManifest>), Failed> {
    let (mut walk, mut found, mut bytes) = (ImageWalk::new(digest.clone()), VecDeque::new(), 0);
    while let Some(next) = walk.next() {
        let Some(record) = view.manifest_record(repository, &next).map_err(broken)? else { continue };
        walk.add_entries(&record.facts.references);
        bytes += record.bytes.len();
        if walk.check().is_err() || bytes > MANIFESTS_BYTES_MAX {
            return Err(Failed::TooLarge);
        }
        found.push_back(loaded(record));
    }
    let target = found.pop_front().ok_or_else(|| Failed::Missing(digest.clone()))?;
    Ok((target, found.into()))
}

fn loaded(record: ManifestRecord) -> LoadManifest {
    let ManifestRecord { digest, media_type, bytes, facts } = record;
    LoadManifest { manifest: Manifest { digest, media_type, bytes }, references: facts.references }
}

/// The image of a tag, or the one for this machine if the tag points to an index.
fn image_in(target: &LoadManifest, listed: &[LoadManifest]) -> Result<ImageManifest, Failed> {
    let manifest = if media_type::is_index(&target.manifest.media_type) {
        let digest = own_platform(&target.manifest.bytes).ok_or(Failed::OtherPlatform)?;
        let found = listed.iter().find(|entry| entry.manifest.digest == digest);
        &found.ok_or(Failed::Missing(digest))?.manifest
    } else {
        &target.manifest
    };
    serde_json::from_slice(&manifest.bytes).map_err(|_| Failed::OtherPlatform)
}

/// The image in an index that engines of this machine can run.
fn own_platform(index: &[u8]) -> Option<Digest> {
    let index: Index = serde_json::from_slice(index).ok()?;
    index.find(std::env::consts::OS, Platform::own_architecture()).cloned()
}

fn broken(error: impl std::fmt::Display) -> Failed {
    Failed::Broken(error.to_string())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dockless_meta::command::PutManifest;
    use dockless_meta::{Command, MemoryLedger};
    use dockless_oci::manifest::ParsedManifest;
    use dockless_runtime::Runtime;
    use dockless_store::{MemoryStore, Settings};
    use serde_json::{Value, json};

    use super::*;

    /// A ledger with one repository.
    struct Repository {
        ledger: Arc<MemoryLedger>,
        blobs: Arc<dyn BlobStore>,
        name: RepositoryName,
        tag: Tag,
    }

    impl Repository {
        fn new() -> Self {
            let blobs = MemoryStore::new(Runtime::real(), Settings::default());
            let (name, tag) = (RepositoryName::parse("team/app").unwrap(), Tag::parse("1").unwrap());
            Self { ledger: MemoryLedger::new(), blobs, name, tag }
        }

        /// Pushes a manifest with a tag.
        async fn put(&self, manifest: &Value) -> Digest {
            let bytes = Bytes::from(format!("{:<SIZE$}", manifest.to_string()));
            let ParsedManifest { media_type, facts } = ParsedManifest::parse(&bytes, None).unwrap();
            let digest = Digest::sha256(&bytes);
            let put = PutManifest {
                repository: self.name.clone(),
                digest: digest.clone(),
                media_type,
                bytes,
                facts,
                tags: vec![self.tag.clone()],
                only_if: None,
                immutable_tags: false,
                require_references: false,
            };
            self.ledger.submit(Command::PutManifest(put)).await.unwrap().outcome.unwrap();
            digest
        }

        fn image(&self, digest: &Digest) -> Result<Load, Failed> {
            image(&*self.ledger, &self.blobs, &self.name, &self.tag, digest)
        }
    }

    const HERE: &str = if cfg!(target_arch = "x86_64") { "amd64" } else { "arm64" };
    /// The size of a manifest, padded with spaces.
    const SIZE: usize = 1000;

    fn manifest(seed: &str) -> Value {
        let part = |name: &str, media_type: &str| json!({"mediaType": media_type, "size": 1, "digest": Digest::sha256(format!("{seed} {name}").as_bytes())});
        json!({
            "schemaVersion": 2, "mediaType": media_type::OCI_MANIFEST, "config": part("config", media_type::OCI_CONFIG),
            "layers": [part("layer", media_type::OCI_LAYER), part("layer", media_type::OCI_LAYER)],
        })
    }

    fn index(entries: &[(&Digest, &str)]) -> Value {
        let entry = |(digest, architecture): &(&Digest, &str)| {
            json!({
                "mediaType": media_type::OCI_MANIFEST, "size": SIZE, "digest": digest,
                "platform": {"os": "linux", "architecture": architecture},
            })
        };
        let manifests: Vec<_> = entries.iter().map(entry).collect();
        json!({"schemaVersion": 2, "mediaType": media_type::OCI_INDEX, "manifests": manifests})
    }

    #[tokio::test]
    async fn an_index_is_loaded_with_all_available_images() {
        let repository = Repository::new();
        let (other, ours) =
            (repository.put(&manifest("other")).await, repository.put(&manifest("ours")).await);
        let missing = Digest::sha256(b"missing");
        let entries = [(&missing, "riscv64"), (&other, "s390x"), (&ours, HERE), (&ours, HERE)];
        let target = repository.put(&index(&entries)).await;
        let load = repository.image(&target).unwrap();
        let digests: Vec<_> = load.listed.iter().map(|entry| &entry.manifest.digest).collect();
        assert_eq!((&load.target.manifest.digest, digests), (&target, vec![&other, &ours]));
        assert_eq!(load.config, Digest::sha256(b"ours config"));
        assert_eq!(load.layers, [Digest::sha256(b"ours layer"), Digest::sha256(b"ours layer")]);
        assert!(matches!(repository.image(&ours), Err(Failed::Superseded)));
    }

    #[tokio::test]
    async fn images_for_other_machines_or_too_large_ones_are_not_loaded() {
        let repository = Repository::new();
        let other = repository.put(&manifest("other")).await;
        let target = repository.put(&index(&[(&other, "s390x")])).await;
        assert!(matches!(repository.image(&target), Err(Failed::OtherPlatform)));
        let missing = Digest::sha256(b"missing");
        let target = repository.put(&index(&[(&missing, HERE)])).await;
        assert!(matches!(repository.image(&target), Err(Failed::Missing(digest)) if digest == missing));
        let mut chart = manifest("chart");
        chart["config"]["mediaType"] = "application/vnd.cncf.helm.config.v1+json".into();
        let target = repository.put(&chart).await;
        assert!(matches!(repository.image(&target), Err(Failed::OtherPlatform)));
        let many: Vec<_> =
            (0..IMAGE_MANIFESTS_MAX).map(|number| Digest::sha256(&number.to_le_bytes())).collect();
        let target =
            repository.put(&index(&many.iter().map(|digest| (digest, HERE)).collect::<Vec<_>>())).await;
        assert!(matches!(repository.image(&target), Err(Failed::TooLarge)));
    }

    #[test]
    fn the_image_for_this_machine_is_selected_from_an_index() {
        let entry = |name: &str, os: &str, architecture: &str| {
            let digest = Digest::sha256(name.as_bytes());
            json!({ "digest": digest, "size": 1, "platform": { "os": os, "architecture": architecture } })
        };
        let plain = json!({ "digest": Digest::sha256(b"plain"), "size": 1 });
        let others = [plain, entry("elsewhere", "plan9", HERE), entry("signature", "unknown", "unknown")];
        let chosen = |entries: &[Value]| own_platform(json!({ "manifests": entries }).to_string().as_bytes());
        assert_eq!(chosen(&others), None);
        let all = [&others[..], &[entry("this", "linux", HERE), entry("later", "linux", HERE)]].concat();
        assert_eq!(chosen(&all), Some(Digest::sha256(b"this")));
        assert_eq!(own_platform(b"[]"), None);
    }
}
