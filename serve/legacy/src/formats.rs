//! Translates images to and from the formats of older container registries. Everything here is pure: no network, no
//! disk, no clock.

pub mod appc;
pub mod archive;
pub mod docker_v1;
pub mod files;
pub mod fuzz;
pub mod image;
pub mod schema1;
pub mod torrent;
