//! Moves a registry's content to and from files: backups of a data directory, and import and export of images.

pub mod backup;
mod error;
pub mod images;
pub mod restored;

pub use error::Error;

/// Backups and exports bypass the page cache on a disk that writes this many bytes per second. Nobody reads them soon,
/// but a slower disk may be a spinning one, for which the cache sorts the writes.
const DIRECT_RATE_MIN: u64 = 200_000_000;
