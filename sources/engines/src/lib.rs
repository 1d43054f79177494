//! The container engines of this machine as sources of the registry: docker, containerd and podman.

mod allowed;
mod archive;
mod blobs;
mod containerd;
mod containers;
mod current;
mod docker;
mod driver;
mod engine;
mod exports;
pub mod fuzz;
mod hidden;
mod kind;
mod lists;
mod load;
mod manifest;
mod name;
mod resources;
mod search;
mod settings;
mod socket;
mod spool;
mod statistics;
#[cfg(test)]
mod tests;

pub use containerd::choose_namespace;
pub use containers::{Container, ContainerList};
pub use engine::Engine;
pub use load::outcome::reported_failure;
pub use load::{Load, LoadError, LoadManifest};
pub use name::TaggedName;
pub use settings::{EngineAddress, EngineAddressError, EngineSettings, Share};
pub use statistics::EngineMetrics;
