//! Entry points for fuzzing: a function for each parser of stored bytes, which checks its invariants.
//!
//! The unit test replays the committed corpus and mutations of it; a fuzzer can be linked to the same list.

use dockless_oci::digest::Digest;

use crate::data_directory::parse_stamp;
use crate::filesystem::blobs::derived;
use crate::filesystem::uploads::state_file;

/// Accepts any bytes and panics only if an invariant is violated.
pub type Target = fn(&[u8]);

/// All targets with the names of their corpus folders.
pub const TARGETS: [(&str, Target); 5] = [
    ("slot", slot),
    ("upload_record", upload_record),
    ("derived_file", derived_file),
    ("derived_body", derived_body),
    ("stamp", stamp),
];

/// A decoded slot of an upload's state stays the same after encoding and decoding.
pub fn slot(bytes: &[u8]) {
    if let Some(record) = state_file::decode(bytes) {
        assert_eq!(record.sha256.length(), record.status.offset);
        assert_eq!(state_file::decode(&state_file::encode(&record)), Some(record));
    }
}

/// Like [`slot`], with a valid frame around the input, so that the record is parsed.
pub fn upload_record(bytes: &[u8]) {
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
    let frame = [&state_file::MAGIC[..], &length.to_le_bytes(), &crc32fast::hash(bytes).to_le_bytes(), bytes];
    slot(&frame.concat());
}

/// A decoded derived file is encoded to the same bytes. The first line of the input is the requested digest.
pub fn derived_file(bytes: &[u8]) {
    let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else { return };
    let Some(digest) = std::str::from_utf8(&bytes[..end]).ok().and_then(|text| Digest::parse(text).ok())
    else {
        return;
    };
    let file = &bytes[end + 1..];
    if let Some(known) = derived::decode(file, &digest) {
        assert_eq!(derived::encode(&digest, &known), file);
        assert!(known.list.is_none_or(|list| list.size() == known.identity.size && list.pieces() >= 2));
    }
}

/// Like [`derived_file`], with a valid checksum after the input.
pub fn derived_body(bytes: &[u8]) {
    let body = bytes.iter().position(|byte| *byte == b'\n').map_or(&[][..], |end| &bytes[end + 1..]);
    derived_file(&[bytes, &crc32fast::hash(body).to_le_bytes()].concat());
}

/// The parser of the file `format` does not panic.
pub fn stamp(bytes: &[u8]) {
    assert!(parse_stamp(bytes) != Some(0));
}

#[cfg(test)]
mod tests {
    /// Strings that often break these parsers.
    const TOKENS: &[&[u8]] = &[
        b"\0",
        b"\x01",
        b"\x02",
        b"\x80",
        b"\xff",
        b"\xff\xff\xff\xff",
        b"dku1",
        b"\"",
        b"{",
        b"}",
        b"null",
        b"\n",
    ];

    #[test]
    fn every_target_survives_its_corpus_and_mutations_of_it() {
        dockless_corpus::replay(env!("CARGO_MANIFEST_DIR"), &super::TARGETS, TOKENS);
    }
}
