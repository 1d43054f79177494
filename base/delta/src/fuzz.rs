//! Entry points for fuzzing. Each panics if an invariant is violated.

use std::ops::Range;

use crate::assembler::assemble;
use crate::tokenizer::Cursor;
use crate::{DeltaError, Window, WindowHead};

/// The size of the target that a manifest states.
const TARGET_BYTES: u64 = 1 << 20;

/// A window, followed by its base. Applying it gives exactly its range, which is within the target.
pub fn window(bytes: &[u8]) {
    let Ok(head) = WindowHead::parse(bytes, TARGET_BYTES) else { return };
    let Some((fields, base)) = bytes.split_at_checked(head.bytes) else { return };
    // With the right checksum, a mutation reaches the fields.
    let fields = &fields[..fields.len() - 4];
    let sealed = [fields, &crc32fast::hash(fields).to_le_bytes()].concat();
    let Ok(window) = Window::take(&mut &*sealed, TARGET_BYTES) else { return };
    assert!(window.target.end <= TARGET_BYTES);
    if let Ok(rebuilt) = read(base, &window.base_ranges()).and_then(|base| window.rebuild(&base)) {
        assert_eq!(rebuilt.len() as u64, window.target.end - window.target.start);
    }
}

/// Any bytes as a layer: its tokens give the same bytes again. And as tokens: they give no more than is allowed.
pub fn layer(bytes: &[u8]) {
    let (mut cursor, mut tokens) = (Cursor::default(), Vec::new());
    while let Some(rest) = bytes.get(cursor.byte() as usize..).filter(|rest| !rest.is_empty()) {
        let limit = tokens.len() + 1_000;
        cursor.advance(rest, &mut tokens, limit);
    }
    assert_eq!(assemble(&tokens, bytes.len()).as_deref(), Some(bytes));
    assert!(assemble(bytes, 100).is_none_or(|assembled| assembled.len() <= 100));
}

/// Ranges of a layer in a row.
pub(crate) fn read(layer: &[u8], ranges: &[Range<u64>]) -> Result<Vec<u8>, DeltaError> {
    let parts = ranges.iter().map(|range| layer.get(range.start as usize..range.end as usize));
    parts.collect::<Option<Vec<_>>>().map(|parts| parts.concat()).ok_or(DeltaError::WrongSize)
}
