//! Randomness: the trait [`Entropy`], and random identifiers.

pub mod real;

/// Gives access to random bytes.
pub trait Entropy: Send + Sync {
    /// Fills `buffer` with unpredictable bytes.
    fn fill(&self, buffer: &mut [u8]);
}

/// An identifier of `bytes` random bytes, in lower-case hexadecimal.
#[must_use]
pub fn hex_id(entropy: &dyn Entropy, bytes: usize) -> String {
    let mut random = vec![0; bytes];
    entropy.fill(&mut random);
    hex::encode(random)
}
