//! Reports the state of the node to systemd (sd_notify): ready, reloading or stopping.
//!
//! The crate `sd-notify` cannot reach a socket in the abstract namespace, which the protocol allows.

#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// A state for systemd (`sd_notify(3)`).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    /// The node serves requests, but cannot mount volumes yet. It is repeated, and keeps the start from timing out.
    WaitingForQuorum,
    /// Clears the status of `WaitingForQuorum`.
    NoLongerWaiting,
    /// The node serves requests.
    Ready,
    /// The node reloads its configuration; `Ready` follows.
    Reloading,
    /// The node is stopping.
    Stopping,
}

impl State {
    /// The message for this state. With `Type=notify-reload`, systemd needs the monotonic time of a reload.
    fn message(self) -> String {
        match self {
            Self::WaitingForQuorum => {
                "STATUS=volumes wait for a quorum of the cluster\nEXTEND_TIMEOUT_USEC=60000000\n".to_owned()
            }
            Self::NoLongerWaiting => "STATUS=\n".to_owned(),
            Self::Ready => "READY=1\n".to_owned(),
            Self::Stopping => "STOPPING=1\n".to_owned(),
            Self::Reloading => {
                let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
                format!("RELOADING=1\nMONOTONIC_USEC={}\n", now.tv_sec * 1_000_000 + now.tv_nsec / 1_000)
            }
        }
    }
}

/// The socket of the service manager, if one started this process.
pub struct Notifier(Option<String>);

impl Notifier {
    /// Reads the path of the socket from the environment.
    pub fn new(environment: &[(String, String)]) -> Self {
        let socket = environment.iter().find(|(name, value)| name == "NOTIFY_SOCKET" && !value.is_empty());
        Self(socket.map(|(_, path)| path.clone()))
    }

    /// Reports a state. Errors are only logged, because the node can work without it.
    pub fn tell(&self, state: State) {
        let Some(path) = &self.0 else { return };
        if let Err(error) = send(path, &state.message()) {
            tracing::warn!(%error, "cannot notify the service manager");
        }
    }
}

/// Sends a message to `path`; a leading `@` means the abstract namespace.
fn send(path: &str, message: &str) -> std::io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    let address = match path.strip_prefix('@') {
        #[cfg(target_os = "linux")]
        Some(name) => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(path)?,
    };
    socket.send_to_addr(message.as_bytes(), &address).map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_are_sent_to_the_service_manager() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        let notifier = Notifier::new(&[("NOTIFY_SOCKET".to_owned(), path.to_str().unwrap().to_owned())]);
        let mut buffer = [0; 128];
        for (state, expected) in [
            (State::Ready, "READY=1\n"),
            (State::Reloading, "RELOADING=1\nMONOTONIC_USEC="),
            (State::Stopping, "STOPPING=1\n"),
        ] {
            notifier.tell(state);
            let length = socket.recv(&mut buffer).unwrap();
            assert!(std::str::from_utf8(&buffer[..length]).unwrap().starts_with(expected));
        }
    }
}
