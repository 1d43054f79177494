//! Encodes and decodes the keys of the tables in a node's metadata database.
//!
//! The comment of each `of_*` function begins with the parts of its key, in order. `0` stands for a zero byte.

use dockless_oci::Reference;
use dockless_oci::digest::Digest;
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::name::{RepositoryName, Tag};

use crate::field::RecordError;
use crate::field::{FieldReader, FieldWriter};
use crate::tables::TableError;

/// The end of a repository's name in a key.
const END: u8 = 0;

/// `repository 0`: the prefix of all rows of a repository.
pub(crate) fn of_repository(repository: &RepositoryName) -> Vec<u8> {
    with_repository(repository, |_| {})
}

/// `repository 0 tag`: a key of [`Table::Tags`](crate::tables::Table::Tags).
pub(crate) fn of_tag(repository: &RepositoryName, tag: &str) -> Vec<u8> {
    with_repository(repository, |key| key.raw(tag.as_bytes()))
}

/// `repository 0 digest`: the key of a manifest, of its parsed fields, or of a blob in a repository. It is also the
/// prefix of the keys from `of_tagged` and `of_reference`.
pub(crate) fn of_content(repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    with_repository(repository, |key| key.digest(digest))
}

/// `repository 0 name`: a key of [`Table::Changes`](crate::tables::Table::Changes). The name is a tag or a digest. They
/// cannot collide, because a digest begins with a byte that no tag has.
pub(crate) fn of_name(repository: &RepositoryName, name: &Reference) -> Vec<u8> {
    match name {
        Reference::Tag(tag) => of_tag(repository, tag.as_str()),
        Reference::Digest(digest) => of_content(repository, digest),
    }
}

/// `repository 0 digest tag`: a key of [`Table::Tagged`](crate::tables::Table::Tagged).
pub(crate) fn of_tagged(repository: &RepositoryName, digest: &Digest, tag: &Tag) -> Vec<u8> {
    with_repository(repository, |key| {
        key.digest(digest);
        key.raw(tag.as_str().as_bytes());
    })
}

/// `repository 0 target source`: a key in the tables of references and referrers. The manifest `source` references
/// `target`, or has `target` as its subject.
pub(crate) fn of_reference(repository: &RepositoryName, target: &Digest, source: &Digest) -> Vec<u8> {
    with_repository(repository, |key| {
        key.digest(target);
        key.digest(source);
    })
}

/// `kind repository 0 digest`: a key of [`Table::Unused`](crate::tables::Table::Unused).
pub(crate) fn of_unused(kind: ReferenceKind, repository: &RepositoryName, digest: &Digest) -> Vec<u8> {
    let mut key = vec![unused_kind(kind)];
    key.extend(of_content(repository, digest));
    key
}

/// The first byte of the keys of unused manifests, or of unused blobs.
pub(crate) const fn unused_kind(kind: ReferenceKind) -> u8 {
    match kind {
        ReferenceKind::Blob => 0,
        ReferenceKind::Manifest => 1,
    }
}

/// `digest`: a key in the tables of manifest bytes, of blobs, and of blobs to delete. It is also the prefix of the keys
/// from `of_holder`.
pub(crate) fn of_digest(digest: &Digest) -> Vec<u8> {
    super::encode_digest(digest)
}

/// `digest repository`: a key in the tables that map a blob or manifest to the repositories that hold it.
pub(crate) fn of_holder(digest: &Digest, repository: &RepositoryName) -> Vec<u8> {
    let mut key = FieldWriter::with_capacity(65 + repository.as_str().len());
    key.digest(digest);
    key.raw(repository.as_str().as_bytes());
    key.finish()
}

/// `index`, the number of a command, in big-endian: a key of [`Table::Events`](crate::tables::Table::Events).
pub(crate) const fn of_index(index: u64) -> [u8; 8] {
    index.to_be_bytes()
}

fn with_repository(repository: &RepositoryName, rest: impl FnOnce(&mut FieldWriter)) -> Vec<u8> {
    let name = repository.as_str().as_bytes();
    // Enough for the longest common key: two SHA-256 digests after the name.
    let mut key = FieldWriter::with_capacity(name.len() + 67);
    key.raw(name);
    key.byte(END);
    rest(&mut key);
    key.finish()
}

/// The smallest key greater than `key`.
pub(crate) fn successor(key: &[u8]) -> Vec<u8> {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next
}

/// The smallest key greater than all keys with `prefix`; `None` if there is none.
pub(crate) fn after_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut next = prefix[..=last].to_vec();
    next[last] += 1;
    Some(next)
}

/// The tag or digest at the end of a key of [`Table::Changes`](crate::tables::Table::Changes).
pub(crate) fn name(bytes: &[u8]) -> Result<Reference, TableError> {
    // A digest begins with the code of its algorithm, which is not a printable character.
    if bytes.first().is_some_and(|first| *first < b' ') {
        Ok(Reference::Digest(super::decode_digest(bytes)?))
    } else {
        Ok(Reference::Tag(tag(bytes)?))
    }
}

/// The repository's name at the end of a key.
pub(crate) fn repository(bytes: &[u8]) -> Result<RepositoryName, TableError> {
    let name = std::str::from_utf8(bytes).map_err(|_| RecordError::Invalid("repository"))?;
    RepositoryName::parse(name).map_err(|_| RecordError::Invalid("repository").into())
}

/// The tag at the end of a key.
pub(crate) fn tag(bytes: &[u8]) -> Result<Tag, TableError> {
    let tag = std::str::from_utf8(bytes).map_err(|_| RecordError::Invalid("tag"))?;
    Tag::parse(tag).map_err(|_| RecordError::Invalid("tag").into())
}

/// Splits a key into the repository and the rest.
pub(crate) fn split_repository(key: &[u8]) -> Result<(RepositoryName, &[u8]), TableError> {
    let end = key.iter().position(|byte| *byte == END).ok_or(RecordError::Truncated)?;
    Ok((repository(&key[..end])?, &key[end + 1..]))
}

/// Splits bytes into the leading digest and the rest.
pub(crate) fn split_digest(bytes: &[u8]) -> Result<(Digest, &[u8]), TableError> {
    let mut reader = FieldReader::new(bytes);
    let digest = reader.digest()?;
    Ok((digest, reader.rest()))
}

/// The number in a key of [`Table::Events`](crate::tables::Table::Events).
pub(crate) fn index(key: &[u8]) -> Result<u64, TableError> {
    Ok(u64::from_be_bytes(key.try_into().map_err(|_| RecordError::Invalid("index"))?))
}
