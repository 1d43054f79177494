//! Names of buckets, objects and uploads as repositories and tags.

use dockless_oci::{Digest, RepositoryName, Tag};
use s3s::{S3Result, s3_error};

/// What the names of the repositories of buckets begin with.
pub(crate) const NAMESPACE: &str = dockless_registry::access::Namespace::Buckets.prefix();

/// The classes of tags. The ledger lists objects by class, name and version.
pub(crate) const BUCKET: &str = "bucket";
pub(crate) const OBJECT: &str = "object";
pub(crate) const VERSION: &str = "version";
pub(crate) const UPLOAD: &str = "upload";
pub(crate) const PART: &str = "part";
pub(crate) const FRAGMENT: &str = "fragment";

/// The longest name of an object in bytes, as at Amazon.
const KEY_BYTES_MAX: usize = 1024;

/// The repository of a bucket.
pub(crate) fn repository(bucket: &str) -> S3Result<RepositoryName> {
    RepositoryName::parse(&format!("{NAMESPACE}{bucket}")).map_err(|_| {
        s3_error!(
            InvalidBucketName,
            "the name of a bucket has 3 to 63 lower-case letters, digits, dots and hyphens, with a letter or digit at \
             both ends and between two dots"
        )
    })
}

/// The bucket of a repository.
pub(crate) fn bucket(repository: &RepositoryName) -> Option<&str> {
    repository.as_str().strip_prefix(NAMESPACE).filter(|bucket| !bucket.contains('/'))
}

/// Refuses names that cannot be stored.
pub(crate) fn check_key(key: &str) -> S3Result<()> {
    if key.is_empty() || key.contains('\0') {
        return Err(s3_error!(
            InvalidArgument,
            "the name of an object must not be empty or contain a zero byte"
        ));
    }
    if key.len() > KEY_BYTES_MAX {
        return Err(s3_error!(KeyTooLongError, "the name of an object has at most {KEY_BYTES_MAX} bytes"));
    }
    Ok(())
}

/// The tag of something with a name of any characters.
pub(crate) fn tag(class: &str, name: &str, version: &str) -> Tag {
    let hash = Digest::sha256(name.as_bytes());
    let dot = if version.is_empty() { "" } else { "." };
    let text = format!("{class}.{}{dot}{version}", hash.hex());
    Tag::parse(&text).expect("classes, hashes and versions are short and have only characters of tags")
}

/// The version of a part in its tag: its number, so that the ledger lists parts in order.
pub(crate) fn part_version(number: i32) -> String {
    format!("{number:05}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_repositories_and_back() {
        let repository = repository("my.photos-2024").unwrap();
        assert_eq!(repository.as_str(), "s3/my.photos-2024");
        assert_eq!(bucket(&repository), Some("my.photos-2024"));
        for other in ["s3/a/b", "library/a", "s3"] {
            assert_eq!(bucket(&RepositoryName::parse(other).unwrap()), None, "{other}");
        }
        assert!(super::repository("a..b").is_err());
    }

    #[test]
    fn any_name_gives_a_tag() {
        for name in ["a", "Ünï/çødé ?&%", &"x".repeat(KEY_BYTES_MAX)] {
            check_key(name).unwrap();
            assert!(tag(PART, name, &part_version(10_000)).as_str().ends_with(".10000"));
        }
        for bad in ["", "a\0b", &"x".repeat(KEY_BYTES_MAX + 1)] {
            assert!(check_key(bad).is_err());
        }
    }
}
