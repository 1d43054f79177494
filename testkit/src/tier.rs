//! How many seeds, kills or rounds a test tries.

/// `long` under `cargo xtask test --long`, which sets `DOCKLESS_LONG`; otherwise `quick`.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "the test runner chooses the tier")]
pub fn count<T>(quick: T, long: T) -> T {
    if std::env::var_os("DOCKLESS_LONG").is_some() { long } else { quick }
}

/// The seeds of a model test: [`count`] of them, or only the one in `DOCKLESS_SEED`, to repeat a failure.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "the developer chooses the seed")]
pub fn seeds(quick: u64, long: u64) -> std::ops::Range<u64> {
    match std::env::var("DOCKLESS_SEED").map(|seed| seed.parse().expect("DOCKLESS_SEED is a whole number")) {
        Ok(seed) => seed..seed + 1,
        Err(_) => 0..count(quick, long),
    }
}
