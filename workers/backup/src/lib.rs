//! Moves a registry's content to and from files: backups of a data directory, and import and export of images.

pub mod backup;
mod error;
pub mod images;
pub mod restored;

pub use error::Error;
