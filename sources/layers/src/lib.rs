//! Image layers rebuilt byte for byte from the storage directory of a container engine: the unpacked files, and what
//! tar-split kept of the tar around them.

mod arena;
mod assemble;
pub mod blocking;
pub mod file;
pub mod fuzz;
mod layers;
mod layout;
mod metadata;
mod open_layer;
mod reader;
mod split;
mod state;
pub mod storage;
mod tar;
#[cfg(test)]
mod tests;

pub use layers::{LayerError, Layers};
pub use open_layer::LayerLocation;
