//! Systems other than Linux, where nothing can be mounted. Each item stands in for that of `channel.rs` or `mount.rs`.
#![expect(clippy::unused_async, reason = "the signatures are those for Linux")]

use std::io::{self, ErrorKind};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;

use crate::{Connection, MountOptions, NEEDS_LINUX};

#[derive(Debug)]
pub struct Channel(());

#[derive(Debug)]
pub struct Listener(());

impl Channel {
    /// `NotFound`, because nothing can listen.
    pub fn connect(_: &Path) -> io::Result<Self> {
        Err(io::Error::new(ErrorKind::NotFound, NEEDS_LINUX))
    }

    pub async fn send(&self, _: &[u8], _: Option<BorrowedFd<'_>>) -> io::Result<()> {
        refuse()
    }

    pub async fn receive(&self) -> io::Result<(Vec<u8>, Option<OwnedFd>)> {
        refuse()
    }
}

impl Listener {
    pub fn bind(_: &Path) -> io::Result<Self> {
        refuse()
    }

    pub async fn accept(&self) -> io::Result<Channel> {
        refuse()
    }
}

pub fn mount(_: &Path, _: MountOptions<'_>) -> io::Result<Connection> {
    refuse()
}

pub fn unmount(_: &Path) -> io::Result<()> {
    refuse()
}

pub fn detach(_: &Path) {}

fn refuse<T>() -> io::Result<T> {
    Err(io::Error::new(ErrorKind::Unsupported, NEEDS_LINUX))
}
