//! Makes a delta: reads the base once to index it, and then the target window by window.

use std::ops::Range;

use zstd::zstd_safe::{CCtx, CParameter, get_error_name};

use crate::similarity::{BaseIndex, SEGMENT_TOKENS};
use crate::tokenizer::{BITS, Cursor, RECORD_BYTES_MAX};
use crate::window::{TARGET_BYTES_MAX, Window};
use crate::{DeltaError, window_buffer};

/// The settings of zstd. Long-distance matching finds what is unchanged in the prefix.
const COMPRESSION: [CParameter; 5] = [
    CParameter::CompressionLevel(3),
    CParameter::WindowLog(25),
    CParameter::EnableLongDistanceMatching(true),
    CParameter::LdmMinMatch(32),
    CParameter::HashLog(20),
];

/// One of the two layers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// The one that the receiver has.
    Base,
    /// The one that it lacks.
    Target,
}

/// The bytes that an [`Encoder`] needs next, some MiB at most.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// Their layer.
    pub input: Input,
    /// Their ranges, of which there may be none.
    pub ranges: Vec<Range<u64>>,
}

/// Makes the windows of a delta. The caller reads what is [wanted](Encoder::wanted), and passes it to
/// [`Encoder::advance`].
pub struct Encoder {
    base_name: String,
    base_size: u64,
    target_size: u64,
    index: BaseIndex,
    /// How far the base is indexed.
    base: Cursor,
    /// Where the next window begins.
    target: Cursor,
    /// A window that has the bytes of the target as its patch, and their tokens. It waits for its excerpts.
    unpatched: Option<(Window, Vec<u8>)>,
}

impl Encoder {
    /// Each window repeats `base_name`, such as a digest. It must be shorter than 256 bytes.
    #[must_use]
    pub fn new(base_name: &str, base_size: u64, target_size: u64) -> Self {
        let (index, base, target) = (BaseIndex::new(base_size), Cursor::default(), Cursor::default());
        Self { base_name: base_name.to_owned(), base_size, target_size, index, base, target, unpatched: None }
    }

    /// The bytes for the next step; `None` after the last window.
    #[must_use]
    pub fn wanted(&self) -> Option<Wanted> {
        let next = |input, cursor: &Cursor, size: u64| {
            let range = cursor.byte()..size.min(cursor.byte() + TARGET_BYTES_MAX as u64);
            (!range.is_empty()).then(|| Wanted { input, ranges: vec![range] })
        };
        match &self.unpatched {
            Some((window, _)) => Some(Wanted { input: Input::Base, ranges: window.base_ranges() }),
            None if self.is_indexing() => next(Input::Base, &self.base, self.base_size),
            None => next(Input::Target, &self.target, self.target_size),
        }
    }

    /// Takes the wanted ranges in a row, and may return the next window. Then `bytes` are those with which it
    /// [rebuilds](Window::rebuild) its range. Takes up to some hundred milliseconds.
    pub fn advance(&mut self, bytes: &[u8]) -> Result<Option<Window>, DeltaError> {
        let wanted =
            self.wanted().map(|wanted| wanted.ranges.iter().map(|range| range.end - range.start).sum());
        if wanted != Some(bytes.len() as u64) {
            return Err(DeltaError::WrongSize);
        }
        match self.unpatched.take() {
            Some((window, tokens)) => return patch(window, &tokens, bytes).map(Some),
            None if self.is_indexing() => self.index_base(bytes),
            None => self.begin_window(bytes),
        }
        Ok(None)
    }

    fn is_indexing(&self) -> bool {
        self.base.byte() < self.base_size && !self.index.is_full()
    }

    fn index_base(&mut self, bytes: &[u8]) {
        let (first, mut tokens) = (self.base.byte(), Vec::new());
        let is_last = first + bytes.len() as u64 == self.base_size;
        while self.is_indexing() {
            let rest = &bytes[(self.base.byte() - first) as usize..];
            if rest.len() < 2 * RECORD_BYTES_MAX && !is_last {
                break;
            }
            tokens.clear();
            let start = self.base.advance(rest, &mut tokens, SEGMENT_TOKENS);
            self.index.add(start, &self.base, &tokens);
        }
    }

    fn begin_window(&mut self, bytes: &[u8]) {
        let (first, shared_bits) = (self.target.byte(), (self.target.bit % 8) as u8);
        let mut tokens = window_buffer();
        // The window before has left out its incomplete last byte.
        tokens.extend([BITS, shared_bits, bytes[0] & ((1 << shared_bits) - 1)]);
        while self.target.byte() == first {
            self.target.advance(bytes, &mut tokens, TARGET_BYTES_MAX);
        }
        let covered = &bytes[..(self.target.byte() - first) as usize];
        let mut patch = window_buffer();
        patch.extend_from_slice(covered);
        let window = Window {
            base: self.base_name.clone(),
            target: first..self.target.byte(),
            checksum: crc32fast::hash(covered),
            excerpts: self.index.similar_to(&tokens),
            patch,
        };
        self.unpatched = Some((window, tokens));
    }
}

/// Replaces the bytes in a window by a patch, if that makes it shorter.
fn patch(mut window: Window, tokens: &[u8], base: &[u8]) -> Result<Window, DeltaError> {
    if window.excerpts.is_empty() {
        return Ok(window);
    }
    let prefix = window.base_tokens(base)?;
    let failed = |code| DeltaError::Compression(get_error_name(code));
    let (mut context, mut patch) = (CCtx::create(), window_buffer());
    for parameter in COMPRESSION {
        context.set_parameter(parameter).map_err(failed)?;
    }
    context.ref_prefix(&prefix).map_err(failed)?;
    context.compress2(&mut patch, tokens).map_err(failed)?;
    let plain = std::mem::replace(&mut window.patch, patch);
    if window.to_bytes().len() >= plain.len() {
        (window.excerpts, window.patch) = (Vec::new(), plain);
    }
    Ok(window)
}
