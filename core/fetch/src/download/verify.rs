//! Verifies content from sources (such as engines, other nodes and upstream registries) before it is served.

use bytes::{Bytes, BytesMut};
use dockless_local::Manifest;
use dockless_oci::manifest::{MANIFEST_BYTES_MAX, ParsedManifest};
use dockless_oci::{Algorithm, Digest, Reference};
use dockless_store::{Blob, StoreError};

use crate::source::SourceError;

/// Checks a manifest against the requested digest. If a tag was requested, checks it against the digest that the source
/// states. Returns the manifest with its computed digest and media type.
///
/// # Errors
/// [`SourceError::Damaged`].
pub(crate) fn manifest(given: Manifest, reference: &Reference) -> Result<Manifest, SourceError> {
    let damaged = |what: String| Err(SourceError::Damaged(what));
    if given.bytes.len() > MANIFEST_BYTES_MAX {
        return damaged(format!("the manifest {reference} has {} bytes", given.bytes.len()));
    }
    let expected = match reference {
        Reference::Digest(digest) => digest,
        Reference::Tag(_) => &given.digest,
    };
    let computed = Digest::of(expected.algorithm(), &given.bytes);
    if computed != *expected {
        return damaged(format!("the manifest {reference} should be {expected}, but is {computed}"));
    }
    let digest = match reference {
        Reference::Tag(_) if computed.algorithm() != Algorithm::Sha256 => Digest::sha256(&given.bytes),
        _ => computed,
    };
    match ParsedManifest::parse(&given.bytes, Some(&given.media_type)) {
        Ok(parsed) => Ok(Manifest { digest, media_type: parsed.media_type, bytes: given.bytes }),
        Err(error) => damaged(format!("the manifest {reference} cannot be read: {error}")),
    }
}

/// Reads and verifies a small blob.
///
/// # Errors
/// If it cannot be read or has wrong bytes.
pub(crate) async fn small_blob(blob: &Blob, digest: &Digest) -> Result<Bytes, SourceError> {
    let mut bytes = BytesMut::new();
    while (bytes.len() as u64) < blob.size {
        let read = blob.read(bytes.len() as u64, usize::MAX).await;
        match read.map_err(|error| of_read(error, digest))? {
            part if part.is_empty() => {
                return Err(SourceError::Damaged(format!("the blob {digest} ends too early")));
            }
            part => bytes.extend_from_slice(&part),
        }
    }
    let computed = Digest::of(digest.algorithm(), &bytes);
    if computed != *digest {
        return Err(SourceError::Damaged(format!("the blob {digest} has the bytes of {computed}")));
    }
    Ok(bytes.freeze())
}

/// Converts a read error of a source's blob into a `SourceError`.
pub(crate) fn of_read(error: StoreError, digest: &Digest) -> SourceError {
    match error {
        StoreError::Damaged(_) => SourceError::Damaged(format!("the blob {digest} is damaged")),
        // Report only a refusal, because the source's other content may be readable even if this file is not.
        other => SourceError::Refused(format!("the blob {digest} cannot be read: {other}")),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const BODY: &[u8] =
        br#"{"schemaVersion":2,"mediaType":"application/vnd.oci.image.index.v1+json","manifests":[]}"#;
    const INDEX: &str = "application/vnd.oci.image.index.v1+json";

    fn given(digest: Digest, media_type: &str, bytes: &[u8]) -> Manifest {
        Manifest { digest, media_type: media_type.into(), bytes: Bytes::copy_from_slice(bytes) }
    }

    #[test]
    fn a_manifest_with_another_digest_is_rejected() {
        let true_digest = Digest::sha256(BODY);
        let other = Digest::sha256(b"other");
        let sha512 = Digest::of(Algorithm::Sha512, BODY);
        let by = |digest: &Digest| Reference::Digest(digest.clone());
        let tag = Reference::parse("v1").unwrap();
        for (stated, media_type, bytes, reference, expected) in [
            (&true_digest, INDEX, BODY, tag.clone(), Some(&true_digest)),
            (&sha512, INDEX, BODY, tag.clone(), Some(&true_digest)),
            (&true_digest, INDEX, BODY, by(&true_digest), Some(&true_digest)),
            (&other, INDEX, BODY, by(&sha512), Some(&sha512)),
            (&other, INDEX, BODY, tag.clone(), None),
            (&other, INDEX, BODY, by(&other), None),
            (&Digest::sha256(&BODY[1..]), INDEX, &BODY[1..], tag.clone(), None),
            (&true_digest, "application/vnd.oci.image.manifest.v1+json", BODY, tag, None),
        ] {
            let checked = manifest(given(stated.clone(), media_type, bytes), &reference);
            let digest = checked.as_ref().ok().map(|manifest| &manifest.digest);
            assert_eq!(digest, expected, "{stated} {media_type} {reference}: {checked:?}");
        }
    }

    #[test]
    fn a_manifest_without_a_media_type_gets_the_stated_one() {
        let bytes = br#"{"schemaVersion":2,"manifests":[]}"#;
        let checked = manifest(given(Digest::sha256(bytes), INDEX, bytes), &Reference::parse("v1").unwrap());
        assert_eq!(checked.unwrap().media_type, INDEX);
    }

    #[test]
    fn a_small_blob_with_wrong_bytes_or_size_is_rejected() {
        let bytes = Bytes::from_static(b"layer");
        let check = |said: u64, digest: &Digest| {
            let blob = Blob::new(said, std::sync::Arc::new(ShortBlob(bytes.clone())));
            small_blob(&blob, digest).now_or_never().expect("memory never waits")
        };
        let digest = Digest::sha256(&bytes);
        assert_eq!(check(5, &digest), Ok(bytes.clone()));
        for (said, digest) in [(5, &Digest::sha256(b"other")), (4, &digest), (6, &digest), (0, &digest)] {
            assert!(matches!(check(said, digest), Err(SourceError::Damaged(_))), "{said} {digest}");
        }
    }

    /// A blob with fewer bytes than its stated size.
    struct ShortBlob(Bytes);

    #[dockless_runtime::async_trait]
    impl dockless_store::BlobRead for ShortBlob {
        fn try_read(&self, _: u64, _: usize) -> Option<Result<Bytes, StoreError>> {
            None
        }

        async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
            let from = usize::try_from(offset).unwrap().min(self.0.len());
            Ok(self.0.slice(from..(from + max).min(self.0.len())))
        }
    }

    #[test]
    fn a_too_large_manifest_is_rejected() {
        let large = vec![b' '; MANIFEST_BYTES_MAX + 1];
        let given = given(Digest::sha256(&large), INDEX, &large);
        assert!(matches!(manifest(given, &Reference::parse("v1").unwrap()), Err(SourceError::Damaged(_))));
    }
}
