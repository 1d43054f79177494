//! The image in one file that all engines can load: an OCI image layout that is also a docker archive, with shared
//! blobs.

use serde_json::{Value, json};

use super::busybox::Busybox;
use super::tar::Archive;
use super::{gzip, sha256};

/// The name of the image after loading.
pub(crate) const NAME: &str = "dockless:latest";
/// The path of the binary. `PATH` contains its directory, so that `docker exec NAME dockless ls` works.
const BINARY: &str = "/dockless";
/// The two volumes that can have the data: the node's own, and that of distribution's image.
const DATA: &str = "/var/lib/dockless";
const REGISTRY: &str = "/var/lib/registry";
/// A constant, so that the same binary gives the same image.
const CREATED: &str = "1970-01-01T00:00:00Z";
/// A second in nanoseconds, the unit in health checks.
const SECOND: u64 = 1_000_000_000;

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const INDEX: &str = "application/vnd.oci.image.index.v1+json";

/// An image archive and the digests that identify the image.
pub(crate) struct Image {
    /// The archive.
    pub(crate) bytes: Vec<u8>,
    /// The same image under its version, which the chart names. With both names in one archive, podman would load the
    /// wrong architecture.
    pub(crate) for_kubernetes: Vec<u8>,
    /// The digest of the index, or of the only manifest, which registries use.
    pub(crate) digest: String,
    /// The digest of the first configuration, which docker and podman use.
    pub(crate) id: String,
}

/// The programs of the image for one architecture.
pub(crate) struct Platform<'a> {
    /// In the notation of OCI.
    pub(crate) architecture: &'a str,
    /// The static binary of the node.
    pub(crate) binary: &'a [u8],
    pub(crate) busybox: Option<Busybox>,
}

/// The image for these platforms. The format of docker has no
/// platforms, so there the first one gets [`NAME`], and each other one its architecture as its tag.
pub(crate) fn write(contents: &[Platform<'_>], notices: &str) -> Result<Image, String> {
    let (mut blobs, mut platforms, mut docker, mut id) = (Vec::new(), Vec::new(), Vec::new(), None);
    for Platform { architecture, binary, busybox } in contents {
        let files = layer(binary, busybox.as_ref(), notices)?;
        let layer = Blob::new("application/vnd.oci.image.layer.v1.tar+gzip", gzip(&files)?);
        let config = configuration(architecture, &format!("sha256:{}", sha256(&files)));
        let config = Blob::json("application/vnd.oci.image.config.v1+json", &config);
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": config.descriptor(),
            "layers": [layer.descriptor()],
        });
        let manifest = Blob::json(MANIFEST, &manifest);
        let mut platform = manifest.descriptor();
        platform["platform"] = json!({ "architecture": architecture, "os": "linux" });
        platforms.push(platform);
        let name = format!("dockless:{architecture}");
        docker.push(json!({ "Config": config.path(), "RepoTags": [name], "Layers": [layer.path()] }));
        id.get_or_insert(config.digest.clone());
        blobs.extend([manifest, config, layer]);
    }
    let top = match &platforms[..] {
        [only] => only.clone(),
        _ => {
            // The digest does not depend on which machine wrote the image.
            platforms.sort_by_key(|one| one["platform"].to_string());
            let index = Blob::json(INDEX, &index(&platforms));
            let descriptor = index.descriptor();
            blobs.push(index);
            descriptor
        }
    };
    Ok(Image {
        id: id.ok_or("an image needs a binary")?,
        digest: top["digest"].as_str().unwrap_or_default().to_owned(),
        bytes: archive("latest", top.clone(), json!(docker), &blobs)?,
        for_kubernetes: archive(env!("CARGO_PKG_VERSION"), top, json!(docker), &blobs)?,
    })
}

/// The archive in which the descriptor `top`, and the first image of docker's list, have this tag.
fn archive(tag: &str, mut top: Value, mut docker: Value, blobs: &[Blob]) -> Result<Vec<u8>, String> {
    // The annotations of `docker save`, from which podman and containerd take the name.
    top["annotations"] = json!({
        "org.opencontainers.image.ref.name": tag,
        "io.containerd.image.name": format!("docker.io/library/dockless:{tag}"),
    });
    docker[0]["RepoTags"] = json!([format!("dockless:{tag}")]);
    let mut archive = Archive::default();
    archive.file("oci-layout", 0o644, br#"{"imageLayoutVersion":"1.0.0"}"#)?;
    archive.file("index.json", 0o644, index(&[top]).to_string().as_bytes())?;
    archive.file("manifest.json", 0o644, docker.to_string().as_bytes())?;
    for blob in blobs {
        archive.file(&blob.path(), 0o644, &blob.bytes)?;
    }
    Ok(archive.finish())
}

/// The files of the container: the programs with their other names and their licences, and required directories.
fn layer(binary: &[u8], busybox: Option<&Busybox>, notices: &str) -> Result<Vec<u8>, String> {
    let mut archive = Archive::default();
    archive.file(&BINARY[1..], 0o755, binary)?;
    // Commands and charts for distribution's image name these.
    archive.folder("bin/", 0o755)?;
    archive.link("bin/registry", "../dockless")?;
    archive.link("entrypoint.sh", "dockless")?;
    let mut notices = notices.to_owned();
    if let Some(busybox) = busybox {
        archive.file("bin/busybox", 0o755, &busybox.bytes)?;
        for tool in &busybox.tools {
            archive.link(&format!("bin/{tool}"), "busybox")?;
        }
        archive.folder("usr/", 0o755)?;
        archive.link("usr/bin", "../bin")?;
        notices.push_str(&busybox.notice());
    }
    archive.folder("licenses/", 0o755)?;
    archive.file("licenses/LICENSE", 0o644, include_bytes!("../../../LICENSE"))?;
    archive.file("licenses/NOTICES", 0o644, notices.as_bytes())?;
    archive.folder("tmp/", 0o1777)?;
    archive.folder("var/", 0o755)?;
    archive.folder("var/lib/", 0o755)?;
    archive.folder(&format!("{}/", &DATA[1..]), 0o700)?;
    // The node creates its private directory in there, whichever user runs it.
    archive.folder(&format!("{}/", &REGISTRY[1..]), 0o1777)?;
    Ok(archive.finish())
}

fn configuration(architecture: &str, diff_id: &str) -> Value {
    json!({
        "architecture": architecture,
        "os": "linux",
        "created": CREATED,
        "config": {
            "Entrypoint": [BINARY],
            "Cmd": ["serve"],
            "Env": [
                "PATH=/:/bin",
                // The node then listens on all addresses, chooses its volume, and reads distribution's configuration.
                "DOCKLESS_IN_IMAGE=true",
                "DOCKLESS_ENGINE=unix:///var/run/docker.sock",
            ],
            "ExposedPorts": { "5000/tcp": {} },
            "Volumes": { DATA: {}, REGISTRY: {} },
            // An extension of docker. Other engines ignore it.
            "Healthcheck": {
                "Test": ["CMD", BINARY, "healthcheck"],
                "Interval": 30 * SECOND,
                "Timeout": 10 * SECOND,
                "StartPeriod": 30 * SECOND,
                "Retries": 3,
            },
            "Labels": {
                "org.opencontainers.image.title": "dockless",
                "org.opencontainers.image.description": "A container registry without a dock",
                "org.opencontainers.image.licenses": env!("CARGO_PKG_LICENSE"),
                "org.opencontainers.image.version": env!("CARGO_PKG_VERSION"),
            },
        },
        "rootfs": { "type": "layers", "diff_ids": [diff_id] },
        "history": [{ "created": CREATED, "created_by": "cargo xtask image" }],
    })
}

fn index(manifests: &[Value]) -> Value {
    json!({ "schemaVersion": 2, "mediaType": INDEX, "manifests": manifests })
}

/// Content with its digest.
struct Blob {
    media_type: &'static str,
    bytes: Vec<u8>,
    digest: String,
}

impl Blob {
    fn new(media_type: &'static str, bytes: Vec<u8>) -> Self {
        Self { media_type, digest: format!("sha256:{}", sha256(&bytes)), bytes }
    }

    fn json(media_type: &'static str, value: &Value) -> Self {
        Self::new(media_type, value.to_string().into_bytes())
    }

    /// The path in the archive.
    fn path(&self) -> String {
        format!("blobs/{}", self.digest.replacen(':', "/", 1))
    }

    fn descriptor(&self) -> Value {
        json!({ "mediaType": self.media_type, "digest": self.digest, "size": self.bytes.len() })
    }
}
