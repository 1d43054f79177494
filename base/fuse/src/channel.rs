//! Unix sockets that carry messages with descriptors.

use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::net::{
    self, AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags,
    SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketAddrUnix, SocketFlags, SocketType,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::connection::watch;

/// The longest message, which must fit into the default buffer of a socket.
const MESSAGE_BYTES_MAX: usize = 128 << 10;
const FLAGS: SocketFlags = SocketFlags::CLOEXEC.union(SocketFlags::NONBLOCK);

/// A connection that keeps the boundaries of messages.
#[derive(Debug)]
pub struct Channel(AsyncFd<OwnedFd>);

/// Accepts channels from the user of this process and from root.
#[derive(Debug)]
pub struct Listener(AsyncFd<OwnedFd>);

impl Channel {
    /// Connects to a [`Listener`].
    ///
    /// # Errors
    /// `NotFound` or `ConnectionRefused` if nothing listens there, `WouldBlock` if the listener has stopped accepting, or
    /// another error of the socket.
    pub fn connect(path: &Path) -> io::Result<Self> {
        let socket = net::socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, FLAGS, None)?;
        with_address(path, |address| net::connect(&socket, address))?;
        Ok(Self(watch(socket, Interest::READABLE | Interest::WRITABLE)?))
    }

    /// Sends a message that is not empty.
    pub async fn send(&self, message: &[u8], descriptor: Option<BorrowedFd<'_>>) -> io::Result<()> {
        let send = |socket: &OwnedFd| {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
            let mut control = SendAncillaryBuffer::new(&mut space);
            if descriptor.is_some() {
                control.push(SendAncillaryMessage::ScmRights(descriptor.as_slice()));
            }
            net::sendmsg(socket, &[IoSlice::new(message)], &mut control, SendFlags::NOSIGNAL)?;
            Ok(())
        };
        self.0.async_io(Interest::WRITABLE, send).await
    }

    /// The next message and its descriptor. Cancellation-safe.
    ///
    /// # Errors
    /// `UnexpectedEof` after the other side has closed the channel, or another error of the socket.
    pub async fn receive(&self) -> io::Result<(Vec<u8>, Option<OwnedFd>)> {
        self.0.async_io(Interest::READABLE, |socket| receive(socket.as_fd())).await
    }
}

impl Listener {
    /// Listens at `path`, and replaces a socket that is there.
    ///
    /// # Errors
    /// Any error of the socket or its directory.
    pub fn bind(path: &Path) -> io::Result<Self> {
        match rustix::fs::unlink(path) {
            Ok(()) | Err(Errno::NOENT) => {}
            Err(error) => return Err(error.into()),
        }
        let socket = net::socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, FLAGS, None)?;
        with_address(path, |address| net::bind(&socket, address))?;
        rustix::fs::chmod(path, Mode::RUSR | Mode::WUSR)?;
        net::listen(&socket, 128)?;
        Ok(Self(watch(socket, Interest::READABLE | Interest::WRITABLE)?))
    }

    /// Waits for a client. Cancellation-safe.
    pub async fn accept(&self) -> io::Result<Channel> {
        let socket =
            self.0.async_io(Interest::READABLE, |socket| Ok(net::accept_with(socket, FLAGS)?)).await?;
        Ok(Channel(watch(socket, Interest::READABLE | Interest::WRITABLE)?))
    }
}

/// Reads one message from a socket.
pub(crate) fn receive(socket: BorrowedFd<'_>) -> io::Result<(Vec<u8>, Option<OwnedFd>)> {
    let mut message = vec![0; MESSAGE_BYTES_MAX];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let buffers = &mut [IoSliceMut::new(&mut message)];
    let received = net::recvmsg(socket, buffers, &mut control, RecvFlags::CMSG_CLOEXEC)?;
    if received.bytes == 0 {
        return Err(ErrorKind::UnexpectedEof.into());
    }
    if received.flags.intersects(ReturnFlags::TRUNC | ReturnFlags::CTRUNC) {
        return Err(io::Error::other("a message is too long, or this process has too many open files"));
    }
    let descriptor = control.drain().find_map(|part| match part {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    Ok((message[..received.bytes].to_vec(), descriptor))
}

/// The address of a socket has at most 108 bytes, so a longer path is named through its open directory.
fn with_address(path: &Path, act: impl FnOnce(&SocketAddrUnix) -> Result<(), Errno>) -> Result<(), Errno> {
    if let Ok(address) = SocketAddrUnix::new(path) {
        return act(&address);
    }
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::NAMETOOLONG)?;
    let directory = rustix::fs::open(parent, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    act(&SocketAddrUnix::new(Path::new(&format!("/proc/self/fd/{}", directory.as_raw_fd())).join(name))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_descriptor_arrives_through_a_socket_with_a_long_path() {
        let directory = tempfile::Builder::new().prefix(&"d".repeat(150)).tempdir().unwrap();
        let path = directory.path().join("socket");
        let listener = Listener::bind(&path).unwrap();
        let (client, server) = (Channel::connect(&path).unwrap(), listener.accept().await.unwrap());
        let (reader, writer) = io::pipe().unwrap();
        client.send(b"pipe", Some(writer.as_fd())).await.unwrap();
        drop((client, writer));

        let (message, writer) = server.receive().await.unwrap();
        assert_eq!(message, b"pipe");
        rustix::io::write(writer.unwrap(), b"through").unwrap();
        assert_eq!(io::read_to_string(reader).unwrap(), "through");
        assert_eq!(server.receive().await.unwrap_err().kind(), ErrorKind::UnexpectedEof);
    }
}
