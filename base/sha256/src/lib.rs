//! The compression function of SHA-256, in the assembly code of aws-lc.
//!
//! Chain lists and resumed uploads need the state between two blocks, which the safe interface of aws-lc hides. The crate
//! `sha2` shows it, but has no vector code for processors without SHA extensions.

use std::sync::Once;

/// The size of the blocks that SHA-256 compresses (FIPS 180-4, section 5.2.1).
pub const BLOCK_BYTES: usize = 64;

/// Advances the chaining value `state` over `blocks` (FIPS 180-4, section 6.2.2).
#[expect(unsafe_code, reason = "aws-lc offers this function only in C")]
pub fn compress(state: &mut [u32; 8], blocks: &[[u8; BLOCK_BYTES]]) {
    // This links the constructor that detects the features of the processor.
    static INITIALISED: Once = Once::new();
    INITIALISED.call_once(aws_lc_sys::init);
    // The assembly code compresses a block before it looks at their number.
    if blocks.is_empty() {
        return;
    }
    // SAFETY: The function reads and writes eight words at the first pointer, and reads `blocks.len()` blocks, at least one,
    // of any alignment at the second. Both come from references of these sizes, and it keeps neither.
    unsafe { aws_lc_sys::SHA256_TransformBlocks(state.as_mut_ptr(), blocks.as_ptr().cast(), blocks.len()) }
}
