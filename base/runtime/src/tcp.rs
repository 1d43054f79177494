//! The limit of a TCP socket's unsent bytes in the kernel (tcp(7), `TCP_NOTSENT_LOWAT`). It is set only on Linux.

use std::io;
use std::os::fd::AsFd;

/// Sets the limit. Accepted connections inherit it from their listener.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "only Linux has the limit"))]
pub fn limit_unsent(socket: &impl AsFd, bytes: u32) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(socket).set_tcp_notsent_lowat(bytes)?;
    Ok(())
}

/// The limit; 0 if the socket has none.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "only Linux has the limit"))]
#[must_use]
pub fn unsent_limit(socket: &impl AsFd) -> u32 {
    #[cfg(target_os = "linux")]
    if let Ok(bytes) = socket2::SockRef::from(socket).tcp_notsent_lowat() {
        return bytes;
    }
    0
}
