//! Encrypted images with the real binary: the commands, and a node that decrypts for its clients.
#![expect(clippy::disallowed_methods, reason = "writes key files, and searches the node's files")]

mod commands;
mod node;

use std::path::{Path, PathBuf};

use dockless_oci::digest::Algorithm;
use dockless_oci::media_type;
use dockless_testkit::command::{CommandResult, on};
use dockless_testkit::process::Options;
use dockless_testkit::{Client, Content, Image, Process};
use serde_json::Value;

/// The path of a key of the unit tests.
pub(crate) fn key(name: &str) -> String {
    format!("{}/../core/trust/fixtures/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// Runs a command for a node. `%` stands for the folder of the keys.
fn command(node: &Process, words: &str) -> CommandResult {
    let words: Vec<_> = words.split(' ').map(|word| word.replace('%', &key(""))).collect();
    on(&node.data(), &words.iter().map(String::as_str).collect::<Vec<_>>())
}

async fn manifest(client: &Client, repository: &str, reference: &str) -> Value {
    client.get(&format!("/v2/{repository}/manifests/{reference}")).send().await.expect(200).json()
}

/// Checks that a name is `image`, byte for byte.
pub(crate) async fn assert_image(client: &Client, repository: &str, reference: &str, image: &Image) {
    let found = client.get(&format!("/v2/{repository}/manifests/{reference}")).send().await.expect(200);
    assert_eq!(found.body, image.manifest.bytes);
    assert_eq!(found.header("docker-content-digest"), Some(image.manifest.digest.as_str()));
    for blob in image.blobs() {
        let found = client.get(&format!("/v2/{repository}/blobs/{}", blob.digest)).send().await.expect(200);
        assert!(found.body == blob.bytes, "{}", blob.digest);
    }
}

/// Pushes the encrypted image `repository:1` again as `repository:changed`, with one byte of a layer changed.
async fn push_changed(client: &Client, repository: &str, layer: usize) {
    let mut changed = manifest(client, repository, "1").await;
    let target = format!("/v2/{repository}/blobs/{}", changed["layers"][layer]["digest"].as_str().unwrap());
    let mut bytes = client.get(&target).send().await.expect(200).body.to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    let blob = Content::new(Algorithm::Sha256, media_type::OCI_LAYER_GZIP, bytes);
    client.push_blob(repository, &blob).await;
    changed["layers"][layer]["digest"] = blob.digest.as_str().into();
    let changed = Content::json(Algorithm::Sha256, media_type::OCI_MANIFEST, &changed);
    client.push_manifest(repository, "changed", &changed).await;
}

/// Whether `bytes` contain a part of a layer of `image`.
pub(crate) fn has_plain_text(bytes: &[u8], image: &Image) -> bool {
    image.layers.iter().any(|layer| bytes.windows(32).any(|window| window == &layer.bytes[100..132]))
}

/// The files below `folder` that contain a part of a layer of `image`.
pub(crate) fn files_with_plain_text(folder: &Path, image: &Image) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            found.extend(files_with_plain_text(&path, image));
        } else if path.is_file() && has_plain_text(&std::fs::read(&path).unwrap_or_default(), image) {
            found.push(path);
        }
    }
    found
}

/// Writes the file of a key provider `kms`, which wants the parameters `alpha`.
fn provider(folder: &Path) -> String {
    let script = include_str!("encryption/provider.sh");
    let file = serde_json::json!({ "key-providers": { "kms": { "cmd": { "path": "/bin/sh", "args": ["-c", script] } } } });
    let path = folder.join("providers.json");
    std::fs::write(&path, file.to_string()).unwrap();
    path.to_str().unwrap().to_owned()
}

/// Adds `image` to a node, encrypted for the key `rsa`. Another node encrypts, so this one never has the plain layers.
pub(crate) async fn add_encrypted(node: &Process, name: &str, image: &Image) {
    let other = Process::start(&Options::default());
    other.client().push_image("plain", Some("1"), image).await;
    command(&other, &format!("encrypt plain:1 {name} --recipient jwe:%keys/rsa.pub")).expect(0);
    assert!(!files_with_plain_text(&other.data(), image).is_empty(), "the search finds plain layers");
    let archive = other.directory().path().join("image.tar");
    command(&other, &format!("export {name} --to {}", archive.display())).expect(0);
    command(node, &format!("import {}", archive.display())).expect(0);
}
