//! containerd's blobs apart from its images. An image appears only at the end of its pull, so until then the labels of
//! the blobs are all that says where they belong.

use std::collections::BTreeMap;

use dockless_oci::Digest;

use super::directory::Directory;
use super::services::Services;

/// A manifest has such a label for each blob that the garbage collection must keep. With `discard_unpacked_layers`, its
/// layers get none.
const KEPT_CHILD: &str = "containerd.io/gc.ref.content.";

/// Followed by the host of a registry, without its port. The value lists the repositories from which a blob was pulled.
const SOURCE: &str = "containerd.io/distribution.source.";

type Labels = BTreeMap<String, String>;

/// The blobs of a containerd whose files can be read.
pub(crate) struct ContentStore<'a> {
    pub(super) services: &'a Services,
    pub(crate) directory: &'a Directory,
}

impl ContentStore<'_> {
    /// Whether containerd has pulled `manifest` from one of the `repositories`, and keeps its `layer`.
    pub(crate) async fn keeps(&self, repositories: &[String], manifest: &Digest, layer: &Digest) -> bool {
        self.labels(manifest).await.iter().any(|labels| keeps(labels, repositories, layer))
    }

    /// The paths of the repositories from which a blob was pulled, without their registries.
    pub(crate) async fn sources(&self, digest: &Digest) -> Vec<String> {
        let labels = self.labels(digest).await;
        labels.iter().flat_map(sources).map(|(_, path)| path.to_owned()).collect()
    }

    /// The labels of a blob in each namespace that has it. None if containerd does not answer.
    async fn labels(&self, digest: &Digest) -> Vec<Labels> {
        let mut labels = Vec::new();
        for namespace in self.services.namespaces().await.unwrap_or_default() {
            if let Ok(Some(info)) = self.services.info(&namespace, digest).await {
                labels.push(info.labels);
            }
        }
        labels
    }
}

/// The hosts and paths of the repositories from which a blob was pulled.
fn sources(labels: &Labels) -> impl Iterator<Item = (&str, &str)> {
    let by_host = labels.iter().filter_map(|(key, paths)| Some((key.strip_prefix(SOURCE)?, paths)));
    by_host.flat_map(|(host, paths)| paths.split(',').map(move |path| (host, path)))
}

fn keeps(of_manifest: &Labels, repositories: &[String], layer: &Digest) -> bool {
    let is_source = |repository: &String| {
        let (address, path) = repository.split_once('/').unwrap_or_default();
        let host = address.split_once(':').map_or(address, |(host, _)| host);
        sources(of_manifest).any(|source| source == (host, path))
    };
    repositories.iter().any(is_source)
        && of_manifest.iter().any(|(key, child)| key.starts_with(KEPT_CHILD) && child == layer.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_layer_is_kept_only_with_a_label_and_under_the_name_that_was_pulled() {
        let layer = Digest::sha256(b"layer");
        let labels = Labels::from([
            (format!("{KEPT_CHILD}l.0"), layer.to_string()),
            (format!("{SOURCE}hub.test"), "team/blog,team/shop".to_owned()),
        ]);
        let keeps = |repository: &str, layer| keeps(&labels, &[repository.to_owned()], layer);
        assert!(keeps("hub.test/team/shop", &layer) && keeps("hub.test:5000/team/blog", &layer));
        assert!(!keeps("hub.test/team", &layer) && !keeps("docker.io/team/shop", &layer));
        assert!(!keeps("hub.test/team/shop", &Digest::sha256(b"discarded")));
    }
}
