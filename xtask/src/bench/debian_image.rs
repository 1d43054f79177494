//! A real image: the Debian 13 root of the client tests without its largest files, as three gzip layers.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::seed::digest_of;
use super::{OCI_MANIFEST, driver};

/// Its repository and tag.
pub(super) const NAME: (&str, &str) = ("bench/debian", "1");

/// The directories of each layer.
const LAYERS: [&str; 3] = ["bin etc lib lib64 sbin usr/lib usr/lib64 var", "usr/share", "usr/bin usr/sbin"];

/// Writes the directories `$1` to the archive `$2`. Not every architecture has them all.
const PACK: &str =
    r#"find $(ls -d $1 2>/dev/null) ! -size +20M -print0 | tar --null --no-recursion -T - -cf "$2""#;

/// The files of the image.
pub(super) struct DebianImage {
    /// Each with its digest.
    blobs: Vec<(PathBuf, String)>,
    manifest: String,
    /// Of all blobs.
    pub(super) bytes: u64,
}

/// Where the client tests keep the root.
pub(super) fn debian_root(root: &Path) -> PathBuf {
    root.join("target/tools/trixie")
}

impl DebianImage {
    pub(super) fn make(root: &Path, folder: &Path) -> Result<Self, String> {
        let (debian, failed) =
            (debian_root(root), |error: std::io::Error| format!("{}: {error}", folder.display()));
        if !debian.join("usr/bin/ctr").exists() {
            return Err("the Debian 13 root is missing: `cargo xtask test --clients` makes it".to_owned());
        }
        std::fs::create_dir_all(folder).map_err(failed)?;
        let mut image = Self { blobs: Vec::new(), manifest: String::new(), bytes: 0 };
        let (mut diff_ids, mut layers) = (Vec::new(), Vec::new());
        for (number, directories) in LAYERS.into_iter().enumerate() {
            let tar = folder.join(format!("{number}.tar"));
            driver::run(
                Command::new("sh").args(["-ec", PACK, "sh", directories]).arg(&tar).current_dir(&debian),
            )?;
            diff_ids.push(digest_of(&tar)?);
            driver::run(Command::new("gzip").arg("-fn").arg(&tar))?;
            layers.push(image.add(tar.with_extension("tar.gz"), "layer.v1.tar+gzip")?);
        }
        let config = json!({
            "architecture": architecture(), "os": "linux", "config": { "Env": ["PATH=/usr/sbin:/usr/bin"] },
            "rootfs": { "type": "layers", "diff_ids": diff_ids },
        });
        std::fs::write(folder.join("config"), config.to_string()).map_err(failed)?;
        let config = image.add(folder.join("config"), "config.v1+json")?;
        image.manifest =
            json!({ "schemaVersion": 2, "mediaType": OCI_MANIFEST, "config": config, "layers": layers })
                .to_string();
        Ok(image)
    }

    /// Returns the descriptor of the blob.
    fn add(&mut self, file: PathBuf, kind: &str) -> Result<Value, String> {
        let (digest, size) = (digest_of(&file)?, file.metadata().map_err(|error| error.to_string())?.len());
        let descriptor = json!({ "mediaType": format!("application/vnd.oci.image.{kind}"), "digest": digest, "size": size });
        self.bytes += size;
        self.blobs.push((file, digest));
        Ok(descriptor)
    }

    /// Pushes it to the registry at `address`. `program` starts a program where that is reachable.
    pub(super) fn push(
        &self,
        root: &Path,
        address: &str,
        program: impl Fn(&str) -> Command,
    ) -> Result<(), String> {
        let (generator, (repository, tag)) = (driver::generator(root, &[]), NAME);
        for (file, digest) in &self.blobs {
            let mut push = program(&generator.get_program().to_string_lossy());
            push.args(["push-file", &format!("to={address}"), &format!("repository={repository}")]);
            push.args([format!("path={}", file.display()), format!("digest={digest}")]);
            driver::run(push.stdout(Stdio::null()))?;
        }
        let mut put = program("curl");
        put.args(["-sSf", "--noproxy", "*", "-XPUT", "-H", &format!("content-type: {OCI_MANIFEST}")]);
        driver::run(put.args([
            "-d",
            &self.manifest,
            &format!("http://{address}/v2/{repository}/manifests/{tag}"),
        ]))
    }
}

/// That of this machine, as images name it.
pub(super) fn architecture() -> &'static str {
    if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" }
}
