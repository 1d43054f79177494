//! Valid and invalid headers of tar archives.

use dockless_tar::BLOCK_BYTES;

use super::*;
use crate::tests::archive::{header, pax};

fn block(kind: u8, size: u64) -> Vec<u8> {
    header(b"f", kind, size).to_vec()
}

/// A special header with its body and padding.
fn special(kind: u8, body: &[u8]) -> Vec<u8> {
    [&block(kind, body.len() as u64)[..], body, &vec![0; body.len().wrapping_neg() % BLOCK_BYTES]].concat()
}

fn content(headers: &[Vec<u8>], name: &[u8]) -> Result<EntryContent, HeaderError> {
    let mut walk = HeaderParser::new();
    walk.bytes(&headers.concat())?;
    walk.file(name)
}

#[test]
fn file_sizes_follow_the_tar_headers() {
    let sparse =
        [("GNU.sparse.major", &b"0"[..]), ("GNU.sparse.minor", b"1"), ("GNU.sparse.numblocks", b"2")];
    let map = [&sparse[..], &[("GNU.sparse.size", b"100"), ("GNU.sparse.map", b"0,3,50,4")]].concat();
    let extents = vec![Extent { offset: 0, length: 3 }, Extent { offset: 50, length: 4 }];
    let holes = EntryContent::Sparse { size: 100, extents };
    let table = [
        (vec![block(b'0', 7)], EntryContent::Plain(7)),
        (vec![block(0, 7)], EntryContent::Plain(7)),
        (vec![block(b'7', 7)], EntryContent::Plain(7)),
        (vec![block(b'V', 7)], EntryContent::Plain(7)),
        (vec![block(b'1', 7)], EntryContent::Nothing),
        (vec![block(b'5', 7)], EntryContent::Nothing),
        (vec![special(b'x', &pax(&[("size", b"9")])), block(b'0', 7)], EntryContent::Plain(9)),
        (vec![special(b'x', &pax(&[("size", b"")])), block(b'0', 7)], EntryContent::Plain(7)),
        (
            vec![special(b'x', &pax(&[("size", b"9")])), special(b'L', b"n\0"), block(b'0', 7)],
            EntryContent::Plain(9),
        ),
        (vec![special(b'L', &[b'n'; 512]), special(b'K', b"l\0"), block(b'0', 7)], EntryContent::Plain(7)),
        (vec![special(b'x', b""), block(b'0', 7)], EntryContent::Plain(7)),
        // A global header does not apply to the next file.
        (vec![special(b'g', &pax(&[("size", b"9")])), block(b'0', 7)], EntryContent::Plain(7)),
        (vec![special(b'g', b""), block(b'0', 7)], EntryContent::Plain(7)),
        (vec![special(b'x', &pax(&map)), block(b'0', 7)], holes),
        // A file with an unknown version of the format is not sparse.
        (vec![special(b'x', &pax(&[("GNU.sparse.major", b"7")])), block(b'0', 7)], EntryContent::Plain(7)),
    ];
    for (headers, expected) in table {
        assert_eq!(
            content(&headers, b"f"),
            Ok(expected),
            "{:?}",
            headers.concat().escape_ascii().to_string()
        );
    }
    assert_eq!(content(&[block(0, 7)], b"directory/"), Ok(EntryContent::Nothing));
}

#[test]
fn malformed_headers_are_refused() {
    let lost = |headers: &[Vec<u8>]| content(headers, b"f").unwrap_err().0;
    let broken = "an extended header that cannot be read";
    for body in
        [&b"9 size"[..], b"99 size=1\n", b"x size=1\n", b"9 size=11", b"4294967296 a=b\n", b"8 size1\n"]
    {
        assert_eq!(lost(&[special(b'x', body), block(b'0', 1)]), broken, "{}", body.escape_ascii());
    }
    let sparse = |records: &[(&str, &[u8])]| lost(&[special(b'x', &pax(records)), block(b'0', 7)]);
    let count = ("GNU.sparse.numblocks", &b"1"[..]);
    assert_eq!(sparse(&[("size", b"-1")]), "an extended header with an invalid number");
    assert_eq!(sparse(&[count, ("GNU.sparse.map", b"0,7,9")]), "a sparse header that cannot be read");
    assert_eq!(sparse(&[("GNU.sparse.numbytes", b"1")]), "a sparse header that cannot be read");
    let other = "a sparse file whose parts do not add up to its content";
    assert_eq!(sparse(&[count, ("GNU.sparse.map", b"0,6")]), other);
    let beyond = "a sparse file whose parts are not in order";
    assert_eq!(sparse(&[count, ("GNU.sparse.map", b"1,7"), ("GNU.sparse.size", b"7")]), beyond);
    assert_eq!(sparse(&[count, ("GNU.sparse.map", b"18446744073709551615,7")]), beyond);
    assert_eq!(lost(&[block(b'x', (1 << 20) + 1)]), "a special header of more than 1 MiB");
    let mut sizeless = block(b'0', 0);
    sizeless[124] = b'9';
    assert_eq!(lost(&[sizeless]), "a header without a size");
    assert_eq!(lost(&[vec![0; 1024]]), "a file without its header");
    assert_eq!(lost(&[vec![0; 511]]), "a file without its header");
    assert_eq!(lost(&[]), "a file without its header");
}
