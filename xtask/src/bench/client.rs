//! An HTTP connection to the node of a host, which stays open between layers like that of an engine. A process for each
//! layer would take a third of the cores in a rollout of small layers.

use std::io::{self, BufRead as _, BufReader, Read as _, Take, Write as _};
use std::process::{Child, ChildStdout, Stdio};

use super::hosts::Hosts;

/// Passes bytes between the pipes and the node, from inside the network namespace, for at most 20 minutes.
const RELAY: &str =
    "exec 3<>/dev/tcp/127.0.0.1/5000 || exit; timeout 1200 cat <&3 & exec >&3; cat; kill $! 2>/dev/null";

pub(super) struct Client {
    relay: Child,
    responses: BufReader<ChildStdout>,
}

impl Client {
    pub(super) fn on(host: usize) -> io::Result<Self> {
        let mut command = Hosts::within(host, "bash");
        let mut relay = command.args(["-c", RELAY]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let responses = BufReader::new(relay.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?);
        Ok(Self { relay, responses })
    }

    /// Requests a path, which must have `size` bytes. The caller must read them all before the next request.
    pub(super) fn get(&mut self, path: &str, size: u64) -> io::Result<Take<&mut BufReader<ChildStdout>>> {
        let requests = self.relay.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        requests.write_all(format!("GET {path} HTTP/1.1\r\nhost: 127.0.0.1:5000\r\n\r\n").as_bytes())?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if self.responses.read_line(&mut head)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let has_size = head.to_lowercase().contains(&format!("\r\ncontent-length: {size}\r\n"));
        if !head.starts_with("HTTP/1.1 200 ") || !has_size {
            return Err(io::Error::other(format!("expected status 200 and {size} bytes, got {head:?}")));
        }
        Ok((&mut self.responses).take(size))
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        // Waiting closes its input, which ends it.
        let _ended = self.relay.wait();
    }
}
