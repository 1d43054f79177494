//! Replaces `getrandom(2)` in the program that links this crate, which must never be the product.
//!
//! The order of a `HashMap`, the branch that `select!` polls first and openraft's election timeouts all come from it, once
//! for each thread. tokio also counts the threads, so only the first run in a process repeats.

use std::cell::Cell;
use std::hash::{DefaultHasher, Hasher as _};

thread_local! {
    /// The seed, and the number of bytes so far.
    static STATE: Cell<(u64, u64)> = const { Cell::new((0, 0)) };
}

/// Determines the random bytes of this thread. It must not have used any yet.
pub fn seed_thread(seed: u64) {
    STATE.set((seed, 0));
}

/// # Safety
/// `buffer` must be valid for writes of `length` bytes.
#[expect(unsafe_code, reason = "a function of the C library")]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: u32) -> isize {
    let (seed, count) = STATE.get();
    STATE.set((seed, count + length as u64));
    for offset in 0..length {
        let mut hasher = DefaultHasher::new();
        hasher.write_u64(seed);
        hasher.write_u64(count + offset as u64);
        // SAFETY: the offset is below `length`.
        unsafe { buffer.add(offset).write(hasher.finish().to_le_bytes()[0]) };
    }
    length.cast_signed()
}
