//! Finds the process that uses a TCP port, from `/proc` (proc(5)), for the error about a busy port.

use std::net::SocketAddr;
use std::path::Path;

use dockless_runtime::Disk;

use crate::processes::{self, PROC, read};

/// The state of listening sockets in the tables.
const LISTENING: &str = "0A";

/// A process that uses a port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PortHolder {
    /// Its id; unknown if it belongs to another user and this process is not root's.
    pub process: Option<(u32, String)>,
}

impl PortHolder {
    /// Whether it is a node, or another program of this binary.
    pub fn is_node(&self) -> bool {
        self.process.as_ref().is_some_and(|(_, name)| name == "dockless")
    }
}

impl std::fmt::Display for PortHolder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.process {
            Some((process, name)) => write!(f, "`{name}` (process {process})"),
            None => f.write_str("a process of another user"),
        }
    }
}

/// The process that listens on the port of `address`; `None` if it cannot be found.
pub fn find(disk: &dyn Disk, address: SocketAddr) -> Option<PortHolder> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"];
    let inodes: Vec<_> = tables
        .iter()
        .filter_map(|path| read(disk, Path::new(path)))
        .flat_map(|table| listening_inodes(&table, address.port()))
        .collect();
    if inodes.is_empty() {
        return None;
    }
    Some(PortHolder { process: process_with(disk, &inodes) })
}

/// The inodes of the sockets in `table` that listen on `port`.
fn listening_inodes(table: &str, port: u16) -> Vec<u64> {
    let suffix = format!(":{port:04X}");
    let inode = |line: &str| -> Option<u64> {
        let mut fields = line.split_whitespace();
        let (local, state) = (fields.nth(1)?, fields.nth(1)?);
        (local.ends_with(&suffix) && state == LISTENING).then_some(())?;
        fields.nth(5)?.parse().ok()
    };
    table.lines().skip(1).filter_map(inode).collect()
}

/// The first process that has one of the sockets open.
fn process_with(disk: &dyn Disk, inodes: &[u64]) -> Option<(u32, String)> {
    let wanted: Vec<_> = inodes.iter().map(|inode| format!("socket:[{inode}]")).collect();
    for number in processes::numbers(disk, Path::new(PROC)) {
        let directory = Path::new(PROC).join(number.to_string());
        // Processes may end meanwhile, and those of other users cannot be read.
        let Ok(open) = disk.list(&directory.join("fd")) else { continue };
        let holds = open.iter().any(|entry| {
            // `Disk` has no symbolic links, because the data of a node has none; these are the kernel's.
            let link = rustix::fs::readlink(directory.join("fd").join(&entry.name), Vec::new());
            link.is_ok_and(|link| wanted.iter().any(|wanted| wanted.as_bytes() == link.as_bytes()))
        });
        if holds {
            let name = read(disk, &directory.join("comm")).unwrap_or_default();
            return Some((number, name.trim().to_owned()));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use dockless_runtime::disk::RealDisk;

    #[test]
    fn a_listening_socket_is_found_in_the_table() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n\
                     \x20  0: 0100007F:1388 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4711 1\n\
                     \x20  1: 0100007F:1388 0100007F:9999 01 00000000:00000000 00:00000000 00000000     0        0 4712 1\n\
                     \x20  2: 0100007F:1389 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 4713 1\n\
                     garbage\n";
        assert_eq!(listening_inodes(table, 5000), [4711]);
        assert_eq!(listening_inodes(table, 1), Vec::<u64>::new());
    }

    #[test]
    fn the_process_that_uses_a_port_is_found() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let holder = find(&RealDisk, listener.local_addr().unwrap()).unwrap();
        assert_eq!(holder.process.map(|(process, _)| process), Some(std::process::id()));
    }
}
