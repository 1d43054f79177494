//! How many seeds, kills or rounds a test tries.

/// `long` under `cargo xtask test --long`, which sets `DOCKLESS_LONG`; otherwise `quick`.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "the test runner chooses the tier")]
pub fn count<T>(quick: T, long: T) -> T {
    if std::env::var_os("DOCKLESS_LONG").is_some() { long } else { quick }
}
