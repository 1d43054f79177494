//! Shared by tests: nodes in the test process, the real binary as a child process or as a [`Machine`] of a swarm or
//! cluster, an HTTP client, and an image builder.
//!
//! If the environment of the test fails (no free port, no binary, a broken connection), these helpers panic with a
//! message, so that tests contain only their own checks.

pub mod admin;
mod balancer;
pub mod bucket;
pub mod client;
pub mod command;
pub mod image;
pub mod layer;
pub mod machine;
pub mod node;
mod problems;
pub mod process;
mod pull;
pub mod push;
pub mod raw;
pub mod response;
pub mod tier;
pub mod wait;

pub use balancer::Balancer;
pub use client::Client;
pub use image::{Content, Image, ImageBuilder};
pub use machine::Machine;
pub use problems::ProblemViews;
pub use process::Process;
pub use pull::pull;
pub use response::Response;
