//! App Container images (ACI): one archive with a manifest and the files of all layers.

mod decompress;
mod file_name;
mod manifest;
mod read;
#[cfg(test)]
mod tests;

pub use decompress::Decompressor;
pub use file_name::{AciName, FileName};
pub use manifest::{ManifestError, configuration, dependencies, manifest};
pub use read::{AciFacts, AciReader, MANIFEST_BYTES_MAX};

/// Architectures as OCI and AppC name them (appc/spec, types/labels.go).
const ARCHITECTURES: [(&str, &str); 8] = [
    ("amd64", "amd64"),
    ("386", "i386"),
    ("arm64", "aarch64"),
    ("arm", "armv7l"),
    ("arm", "armv6l"),
    ("ppc64le", "ppc64le"),
    ("ppc64", "ppc64"),
    ("s390x", "s390x"),
];

/// The architecture of OCI for one of AppC.
#[must_use]
pub fn architecture_of_oci(appc: &str) -> &str {
    ARCHITECTURES.iter().find(|(_, own)| *own == appc).map_or(appc, |(oci, _)| oci)
}

/// The architecture of AppC for one of OCI.
#[must_use]
pub fn architecture_of_appc(oci: &str) -> &str {
    ARCHITECTURES.iter().find(|(own, _)| *own == oci).map_or(oci, |(_, appc)| appc)
}
