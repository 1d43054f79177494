//! Rows of the index that lists the objects of the registry's S3 API.
//!
//! An object is stored as a manifest with the tag `CLASS.HASH` or `CLASS.HASH.VERSION`. The class distinguishes objects
//! from the other items of an S3 bucket, and `HASH` is the hash of the object's name.
//!
//! The key of a row is `repository 0 class . name 0 version`, where `0` is a zero byte. Names have no zero byte, so the
//! versions of one name are adjacent, and the names are in byte order.

use dockless_oci::digest::Digest;
use dockless_oci::name::{RepositoryName, Tag};

use super::key as keys;
use crate::field::RecordError;
use crate::field::{FieldReader, FieldWriter};
use crate::tables::TableError;

/// The annotation with the name of an object. Manifests with it are listed by that name.
pub const KEY: &str = "dev.dockless.object.key";

/// The annotation with a summary, which object listings show beside the name.
pub const SUMMARY: &str = "dev.dockless.object.summary";

/// Separates the parts of a tag.
const SEPARATOR: char = '.';

/// Hexadecimal digits of the hash in a tag.
const HASH_CHARS: usize = 64;

/// The value of a row.
pub(crate) struct ObjectRow {
    pub(crate) digest: Digest,
    pub(crate) summary: String,
}

impl ObjectRow {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut writer = FieldWriter::with_capacity(66 + self.summary.len());
        writer.digest(&self.digest);
        writer.text(&self.summary);
        writer.finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let mut reader = FieldReader::new(bytes);
        let row = Self { digest: reader.digest()?, summary: reader.text()?.to_owned() };
        reader.end()?;
        Ok(row)
    }
}

/// Whether a tag names an object or another item of a bucket, rather than an image.
#[must_use]
pub fn is_object_tag(tag: &Tag) -> bool {
    split_tag(tag.as_str()).is_some()
}

/// The class and the version in the tag of an object; `None` for other tags.
pub(crate) fn split_tag(tag: &str) -> Option<(&str, &str)> {
    let (class, rest) = tag.split_once(SEPARATOR)?;
    let (hash, version) = rest.split_once(SEPARATOR).unwrap_or((rest, ""));
    let is_hash =
        hash.len() == HASH_CHARS && hash.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    is_hash.then_some((class, version))
}

/// The key prefix of all rows of a class, which is the first part of an object's tag.
pub(crate) fn prefix(repository: &RepositoryName, class: &str) -> Vec<u8> {
    let mut key = keys::of_repository(repository);
    key.extend_from_slice(class.as_bytes());
    key.push(SEPARATOR as u8);
    key
}

/// The key of one row.
pub(crate) fn key(repository: &RepositoryName, class: &str, name: &str, version: &str) -> Vec<u8> {
    let mut key = prefix(repository, class);
    key.extend_from_slice(name.as_bytes());
    key.push(0);
    key.extend_from_slice(version.as_bytes());
    key
}

/// Splits the part of a key after the class prefix into the name and the version.
pub(crate) fn split(key_suffix: &[u8]) -> Result<(String, String), TableError> {
    let text = super::text(key_suffix)?;
    let (name, version) = text.split_once('\0').ok_or(RecordError::Invalid("object"))?;
    Ok((name.to_owned(), version.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_tags_with_a_hash_are_of_objects() {
        let hash = "0a".repeat(32);
        assert_eq!(split_tag(&format!("object.{hash}")), Some(("object", "")));
        assert_eq!(split_tag(&format!("part.{hash}.00001.x")), Some(("part", "00001.x")));
        for other in ["latest", "1.2.3", "v1.0", &format!("object.{}", "g".repeat(64)), &hash] {
            assert_eq!(split_tag(other), None, "{other}");
        }
    }
}
