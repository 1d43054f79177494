//! The tiny images with which `dockless check` and the setups find out whether an engine reaches a node.
//!
//! A node computes such an image from its name, so nothing is pushed or stored. The name has a random part, so that no
//! engine has the image already, and no other registry has it at all.

use bytes::Bytes;
use dockless_oci::{Descriptor, Digest, RepositoryName, media_type};
use dockless_runtime::Entropy;
use dockless_runtime::entropy::hex_id;
use dockless_tar::{END_BYTES, Entry, Kind, write_head};
use http::HeaderName;
use serde_json::json;

/// Is in the response for an open probe if an image of that name may need a login. A guest cannot know.
pub const NEEDS_LOGIN: HeaderName = HeaderName::from_static("dockless-needs-login");

/// The annotation of a probe's layer. containerd passes those with this prefix to its snapshotter, as labels.
pub const SNAPSHOT_LABEL: &str = "containerd.io/snapshot/dockless.probe";

const OPEN: &str = "dockless-probe-";
const LOGIN: &str = "dockless-login-";

/// The random bytes in a name.
const NONCE_BYTES: usize = 16;

/// Who gets a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Everybody. The image depends on the host that the client has named, so its digest tells one mirror from another.
    Everybody,
    /// Every user, or everybody if the path before its name is public. Agents and guests pass the request on.
    Users,
}

/// A probe, by the last component of its repository: `dockless-probe-ARCHITECTURE-NONCE` or `dockless-login-…`.
#[derive(Clone, Copy, Debug)]
pub struct Probe<'a> {
    /// Who gets it.
    pub audience: Audience,
    name: &'a str,
    architecture: &'a str,
}

/// The content of a probe.
pub struct ProbeImage {
    /// An OCI manifest.
    pub manifest: Bytes,
    /// The config and the layer.
    pub blobs: [Bytes; 2],
}

impl<'a> Probe<'a> {
    /// The name of a new probe.
    pub fn new_name(audience: Audience, architecture: &str, entropy: &dyn Entropy) -> String {
        let prefix = if audience == Audience::Everybody { OPEN } else { LOGIN };
        format!("{prefix}{architecture}-{}", hex_id(entropy, NONCE_BYTES))
    }

    /// The probe that a repository stands for. Anything may precede its name, as mirrors need it.
    pub fn named(repository: &'a RepositoryName) -> Option<Self> {
        let name = repository.as_str().rsplit('/').next()?;
        let (audience, rest) = match name.strip_prefix(OPEN) {
            Some(rest) => (Audience::Everybody, rest),
            None => (Audience::Users, name.strip_prefix(LOGIN)?),
        };
        let (architecture, nonce) = rest.split_once('-')?;
        let is_nonce = nonce.len() == 2 * NONCE_BYTES && nonce.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_nonce.then_some(Self { audience, name, architecture })
    }

    /// The image for a client that has named `host`. Its layer has one empty file.
    pub fn image(&self, host: &str) -> ProbeImage {
        let mut layer = Vec::new();
        write_head(&Entry::new(self.name, Kind::File, 0o644, 0), "", &mut layer);
        layer.resize(layer.len() + END_BYTES, 0);
        let host = match self.audience {
            // Clients differ in whether they name a default port.
            Audience::Everybody => host.trim_end_matches(":443").trim_end_matches(":80").to_ascii_lowercase(),
            Audience::Users => String::new(),
        };
        let config = json!({
            "architecture": self.architecture,
            "os": "linux",
            "config": { "Labels": { "dockless.probe": host } },
            "rootfs": { "type": "layers", "diff_ids": [Digest::sha256(&layer)] },
        });
        let config = config.to_string().into_bytes();
        let describe = |kind, blob: &[u8]| Descriptor::new(kind, Digest::sha256(blob), blob.len() as u64);
        let annotations = Some([(SNAPSHOT_LABEL.to_owned(), "true".to_owned())].into());
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": media_type::OCI_MANIFEST,
            "config": describe(media_type::OCI_CONFIG, &config),
            "layers": [Descriptor { annotations, ..describe(media_type::OCI_LAYER, &layer) }],
        });
        ProbeImage { manifest: manifest.to_string().into(), blobs: [config.into(), layer.into()] }
    }
}
