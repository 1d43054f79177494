//! Media types: constants for the known ones, and the grammar of all others.

/// OCI image manifest.
pub const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
/// OCI image index.
pub const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
/// OCI artifact manifest of image-spec 1.1-rc. It was withdrawn, but some clients still push it.
pub const OCI_ARTIFACT_MANIFEST: &str = "application/vnd.oci.artifact.manifest.v1+json";
/// OCI image config.
pub const OCI_CONFIG: &str = "application/vnd.oci.image.config.v1+json";
/// The config of artifacts that do not have one. Its content is `{}`.
pub const OCI_EMPTY: &str = "application/vnd.oci.empty.v1+json";
/// OCI layer, plain tar.
pub const OCI_LAYER: &str = "application/vnd.oci.image.layer.v1.tar";
/// OCI layer, gzip.
pub const OCI_LAYER_GZIP: &str = "application/vnd.oci.image.layer.v1.tar+gzip";
/// OCI layer, zstd.
pub const OCI_LAYER_ZSTD: &str = "application/vnd.oci.image.layer.v1.tar+zstd";
/// OCI layer that registries should not store, plain tar.
pub const OCI_LAYER_NONDISTRIBUTABLE: &str = "application/vnd.oci.image.layer.nondistributable.v1.tar";
/// OCI layer that registries should not store, gzip.
pub const OCI_LAYER_NONDISTRIBUTABLE_GZIP: &str =
    "application/vnd.oci.image.layer.nondistributable.v1.tar+gzip";
/// OCI layer that registries should not store, zstd.
pub const OCI_LAYER_NONDISTRIBUTABLE_ZSTD: &str =
    "application/vnd.oci.image.layer.nondistributable.v1.tar+zstd";
/// Docker image manifest, schema 2.
pub const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
/// Docker manifest list.
pub const DOCKER_LIST: &str = "application/vnd.docker.distribution.manifest.list.v2+json";
/// Docker image config.
pub const DOCKER_CONFIG: &str = "application/vnd.docker.container.image.v1+json";
/// Docker layer, gzip.
pub const DOCKER_LAYER: &str = "application/vnd.docker.image.rootfs.diff.tar.gzip";
/// Docker layer that registries should not store.
pub const DOCKER_LAYER_FOREIGN: &str = "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip";
/// The config of a build cache of BuildKit.
pub const BUILDKIT_CACHE_CONFIG: &str = "application/vnd.buildkit.cacheconfig.v0";
/// Docker image manifest, schema 1. Not supported.
pub const DOCKER_SCHEMA1: &str = "application/vnd.docker.distribution.manifest.v1+json";
/// Docker image manifest, schema 1 with a signature. Not supported.
pub const DOCKER_SCHEMA1_SIGNED: &str = "application/vnd.docker.distribution.manifest.v1+prettyjws";

/// Whether this is an OCI index or a Docker manifest list.
#[must_use]
pub fn is_index(media_type: &str) -> bool {
    matches!(media_type, OCI_INDEX | DOCKER_LIST)
}

/// Whether this is a manifest of one image or artifact.
#[must_use]
pub fn is_manifest(media_type: &str) -> bool {
    matches!(media_type, OCI_MANIFEST | DOCKER_MANIFEST | OCI_ARTIFACT_MANIFEST)
}

/// Whether registries are not expected to store blobs of this type.
#[must_use]
pub fn is_nondistributable(media_type: &str) -> bool {
    matches!(
        media_type,
        OCI_LAYER_NONDISTRIBUTABLE
            | OCI_LAYER_NONDISTRIBUTABLE_GZIP
            | OCI_LAYER_NONDISTRIBUTABLE_ZSTD
            | DOCKER_LAYER_FOREIGN
    )
}

/// The value of a `Content-Type` without parameters and surrounding white space.
#[must_use]
pub fn essence(content_type: &str) -> &str {
    content_type.split(';').next().unwrap_or_default().trim_matches([' ', '\t'])
}

/// Whether the text is `type/subtype` as in RFC 6838, section 4.2 (at most 127 bytes each), and thus valid in a
/// header.
#[must_use]
pub fn is_valid(media_type: &str) -> bool {
    let is_name = |name: &str| {
        name.bytes().next().is_some_and(|byte| byte.is_ascii_alphanumeric())
            && name.len() <= 127
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"!#$&-^_.+".contains(&byte))
    };
    media_type.split_once('/').is_some_and(|(kind, subtype)| is_name(kind) && is_name(subtype))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_essence_has_no_parameters() {
        for (content_type, expected) in [
            ("application/json", "application/json"),
            ("application/json; charset=utf-8", "application/json"),
            (" application/json ;charset=utf-8", "application/json"),
            ("application/json;", "application/json"),
            (";charset=utf-8", ""),
            ("", ""),
        ] {
            assert_eq!(essence(content_type), expected, "{content_type:?}");
        }
    }

    #[test]
    fn the_grammar_is_that_of_rfc_6838() {
        for valid in [OCI_MANIFEST, OCI_INDEX, DOCKER_LIST, OCI_EMPTY, "a/b", "application/vnd.a+b.c-d_1"] {
            assert!(is_valid(valid), "{valid}");
        }
        let long = format!("application/{}", "x".repeat(128));
        for invalid in
            ["", "/", "a", "a/", "/b", "a/b/c", "a/b c", "a/b\r\nx: y", "a/b;c=d", "a/é", ".a/b", &long]
        {
            assert!(!is_valid(invalid), "{invalid:?}");
        }
    }

    #[test]
    fn every_type_has_one_kind() {
        for (media_type, index, manifest, foreign) in [
            (OCI_INDEX, true, false, false),
            (DOCKER_LIST, true, false, false),
            (OCI_MANIFEST, false, true, false),
            (DOCKER_MANIFEST, false, true, false),
            (OCI_ARTIFACT_MANIFEST, false, true, false),
            (OCI_LAYER_NONDISTRIBUTABLE, false, false, true),
            (OCI_LAYER_NONDISTRIBUTABLE_GZIP, false, false, true),
            (OCI_LAYER_NONDISTRIBUTABLE_ZSTD, false, false, true),
            (DOCKER_LAYER_FOREIGN, false, false, true),
            (OCI_LAYER, false, false, false),
        ] {
            assert_eq!(is_index(media_type), index, "{media_type}");
            assert_eq!(is_manifest(media_type), manifest, "{media_type}");
            assert_eq!(is_nondistributable(media_type), foreign, "{media_type}");
        }
    }
}
