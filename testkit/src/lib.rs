//! Shared by tests: nodes in the test process, the real binary as a child process, an HTTP client, and an image
//! builder.
//!
//! If the environment of the test fails (no free port, no binary, a broken connection), these helpers panic with a
//! message, so that tests contain only their own checks.

mod balancer;
pub mod client;
pub mod image;
pub mod layer;
pub mod node;
pub mod process;
pub mod push;
pub mod raw;
pub mod response;
pub mod tier;

pub use balancer::Balancer;
pub use client::Client;
pub use image::{Content, Image, ImageBuilder};
pub use process::Process;
pub use response::Response;
