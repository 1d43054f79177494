//! The images of the lazy start: a Debian root, each with a small layer of its own on top.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::bench::hosts::Hosts;
use crate::bench::seed::digest_of;
use crate::bench::{OCI_MANIFEST, driver};

pub(super) const IMAGES: usize = 20;
const REPOSITORY: &str = "https://127.0.0.1:5000/v2/app";
/// How long the registry may take to index the images.
const INDEXED_WITHIN: Duration = Duration::from_secs(600);

/// Pushes them to host 0 as `app:0` and so on, and returns the digests of their SOCI indexes.
pub(super) fn push(debian: &Path, folder: &Path) -> Result<Vec<String>, String> {
    let failed = |error: std::io::Error| format!("{}: {error}", folder.display());
    let base = layer(debian, &["bin", "etc", "lib", "lib64", "sbin", "usr", "var"], folder)?;
    let mut manifests = Vec::new();
    for number in 0..IMAGES {
        std::fs::write(folder.join("version"), number.to_string()).map_err(failed)?;
        let top = layer(folder, &["version"], folder)?;
        let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
        let config = json!({
            "architecture": architecture, "os": "linux", "config": { "Env": ["PATH=/usr/sbin:/usr/bin"] },
            "rootfs": { "type": "layers", "diff_ids": [base.0, top.0] },
        });
        let file = folder.join("document");
        std::fs::write(&file, config.to_string()).map_err(failed)?;
        let config = blob(&file, "config.v1+json")?;
        let manifest = json!({ "schemaVersion": 2, "mediaType": OCI_MANIFEST, "config": config, "layers": [base.1, top.1] });
        std::fs::write(&file, manifest.to_string()).map_err(failed)?;
        let kind = format!("Content-Type: {OCI_MANIFEST}");
        driver::run(curl(&format!("manifests/{number}")).args(["-H", &kind, "-T"]).arg(&file))?;
        manifests.push(digest_of(&file)?);
    }
    manifests.iter().map(|manifest| soci_index(manifest)).collect()
}

/// Pushes those of `names` that `directory` has as a layer. Returns its diff ID and its descriptor.
fn layer(directory: &Path, names: &[&str], folder: &Path) -> Result<(String, Value), String> {
    let (tar, names) = (folder.join("layer.tar"), names.iter().filter(|name| directory.join(name).exists()));
    driver::run(Command::new("tar").arg("-cf").arg(&tar).arg("-C").arg(directory).args(names))?;
    let diff_id = digest_of(&tar)?;
    driver::run(Command::new("gzip").arg("-fn").arg(&tar))?;
    Ok((diff_id, blob(&folder.join("layer.tar.gz"), "layer.v1.tar+gzip")?))
}

fn blob(file: &Path, kind: &str) -> Result<Value, String> {
    let (digest, size) =
        (digest_of(file)?, std::fs::metadata(file).map_err(|error| error.to_string())?.len());
    let content = format!("@{}", file.display());
    let kind_of_body = "Content-Type: application/octet-stream";
    driver::run(curl(&format!("blobs/uploads/?digest={digest}")).args([
        "-H",
        kind_of_body,
        "--data-binary",
        &content,
    ]))?;
    Ok(json!({ "mediaType": format!("application/vnd.oci.image.{kind}"), "digest": digest, "size": size }))
}

fn soci_index(manifest: &str) -> Result<String, String> {
    let began = Instant::now();
    while began.elapsed() < INDEXED_WITHIN {
        let list = curl(&format!("referrers/{manifest}")).output().map_err(|error| error.to_string())?;
        let list: Value = serde_json::from_slice(&list.stdout).unwrap_or_default();
        if let Some(digest) = list["manifests"][0]["digest"].as_str() {
            return Ok(digest.to_owned());
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    Err(format!("{manifest} got no SOCI index"))
}

fn curl(path: &str) -> Command {
    let mut command = Hosts::within(0, "curl");
    command.args([
        "-fsSk",
        "--retry",
        "5",
        "--retry-connrefused",
        "--noproxy",
        "*",
        &format!("{REPOSITORY}/{path}"),
    ]);
    command
}
