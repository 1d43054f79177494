//! Ports for the tests that use real sockets.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self as unix, UnixDatagram};
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::net::{self, AddressFamily, SocketFlags, SocketType};

/// The ports for tests. They are below the ports of outgoing connections (32768 and above in Linux's default
/// `ip_local_port_range`), so that no client of another test occupies them.
const PORTS: Range<u16> = 20_000..32_000;

/// A port on which nobody listens. It stays reserved until this process exits, so no other test gets it, not even
/// while a node restarts.
///
/// # Panics
/// If no port is free.
#[must_use]
pub fn free_port() -> u16 {
    static GIVEN: AtomicU32 = AtomicU32::new(0);
    let count = u32::from(PORTS.end - PORTS.start);
    for _ in 0..count {
        // Test processes that run at the same time start at different ports: a stride of 97 separates adjacent process
        // ids.
        let number =
            std::process::id().wrapping_mul(97).wrapping_add(GIVEN.fetch_add(1, Ordering::Relaxed)) % count;
        let port = PORTS.start + u16::try_from(number).expect("less than the number of ports");
        if reserve(port) && is_unused(port) {
            return port;
        }
    }
    panic!("no port of {PORTS:?} is free");
}

/// Takes a lock that all test processes see. The kernel releases an abstract socket when its process exits.
fn reserve(port: u16) -> bool {
    let name = unix::SocketAddr::from_abstract_name(format!("dockless-test-port-{port}"));
    name.and_then(|name| UnixDatagram::bind_addr(&name)).map(std::mem::forget).is_ok()
}

/// Binds without listening: a child that another thread is starting inherits the socket for a moment, and a listening
/// one would block the port.
fn is_unused(port: u16) -> bool {
    let socket = net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)
        .expect("a socket can be opened");
    net::sockopt::set_socket_reuseaddr(&socket, true).expect("a socket takes SO_REUSEADDR");
    net::bind(&socket, &SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))).is_ok()
}

#[cfg(test)]
mod tests {
    use super::{free_port, is_unused, reserve};

    #[test]
    fn a_port_is_given_out_once_and_not_while_in_use() {
        let port = free_port();
        assert!(!reserve(port));
        let _listener = std::net::TcpListener::bind(("127.0.0.1", port)).unwrap();
        assert!(!is_unused(port));
    }
}
