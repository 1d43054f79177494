//! One directory for several hosts.
//!
//! The [`Client`] on each host forwards the kernel's FUSE requests, and keeps no data and no state that it could lose.
//! The [`Server`] on one host runs them on a local directory, and has the open files, the locks and the replies to
//! recent requests.
//!
//! The server is a process of its own ([`listen`], [`Socket`]). A thread of the node must never wait for a file system
//! that the node serves: a killed node could then not exit, and no new one could start.

#![cfg_attr(
    not(target_os = "linux"),
    expect(dead_code, reason = "only Linux has the server, which reads the messages")
)]

mod client;
#[cfg(target_os = "linux")]
mod deleted;
#[cfg(target_os = "linux")]
mod files;
#[cfg(target_os = "linux")]
mod inodes;
#[cfg(target_os = "linux")]
mod listener;
#[cfg(target_os = "linux")]
mod locks;
mod message;
#[cfg(target_os = "linux")]
mod server;
mod socket;
#[cfg(test)]
mod tests;

pub use client::{Client, Link};
pub use socket::{Socket, TICK};
#[cfg(target_os = "linux")]
pub use {listener::listen, server::Server};
