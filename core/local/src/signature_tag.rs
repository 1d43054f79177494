//! Tags that attach signatures to an image: the tags of cosign, and those of the referrers tag schema in the OCI
//! distribution specification.

use dockless_oci::{Digest, Tag};

/// The suffixes after the digest in such a tag. The referrers tag schema uses the empty suffix, and cosign the others.
const SUFFIXES: [&str; 4] = ["", ".sig", ".att", ".sbom"];

/// The manifest that a tag such as `sha256-HEX.sig` belongs to; `None` for an ordinary tag.
#[must_use]
pub fn signature_subject(tag: &Tag) -> Option<Digest> {
    let hex = tag.as_str().strip_prefix("sha256-")?.split('.').next()?;
    Digest::parse(&format!("sha256:{hex}")).ok()
}

/// The tags at which clients look for the signatures of a manifest. The first is that of the referrers tag schema.
#[must_use]
pub fn signature_tags(subject: &Digest) -> Vec<Tag> {
    let tag = |suffix| Tag::parse(&format!("{}-{:.64}{suffix}", subject.algorithm(), subject.hex())).ok();
    SUFFIXES.into_iter().filter_map(tag).collect()
}

/// Whether it is one of the [`signature_tags`] of some manifest.
pub(crate) fn is_signature_tag(tag: &Tag) -> bool {
    signature_subject(tag).is_some_and(|subject| signature_tags(&subject).contains(tag))
}

/// Whether cosign 2 keeps signatures under this tag.
pub fn is_cosign_tag(tag: &Tag) -> bool {
    tag.as_str().ends_with(".sig") && signature_subject(tag).is_some()
}
