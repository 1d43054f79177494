//! One directory for several hosts.
//!
//! The [`Client`] on each host forwards the kernel's FUSE requests, and keeps no data and no state that it could lose.
//! The [`Server`] on one host runs them on a local directory, and has the open files, the locks and the replies to
//! recent requests.
//!
//! The server is a process of its own ([`listen`], [`Socket`]). A thread of the node must never wait for a file system
//! that the node serves: a killed node could then not exit, and no new one could start.

mod client;
mod files;
mod inodes;
mod locks;
mod message;
mod server;
mod socket;
#[cfg(test)]
mod tests;

pub use client::{Client, Link};
pub use server::{Server, TICK};
pub use socket::{Socket, listen};

use std::sync::{Mutex, MutexGuard, PoisonError};

/// The tables of this crate stay valid if a thread panics.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
