//! The processes of this machine, from `/proc` (proc(5)).

use std::path::Path;

use dockless_runtime::Disk;
use dockless_runtime::disk::read_kernel_file;

/// The most that is read of a file. The longest are tables of sockets, with 150 bytes per socket.
const FILE_BYTES_MAX: usize = 16 << 20;

/// The directory with all processes.
pub const PROC: &str = "/proc";

/// The ids of all processes in `proc`.
pub(crate) fn numbers(disk: &dyn Disk, proc: &Path) -> Vec<u32> {
    let entries = disk.list(proc).unwrap_or_default();
    entries.iter().filter_map(|entry| entry.name.to_str()?.parse().ok()).collect()
}

/// The text of a file in `/proc`.
pub fn read(disk: &dyn Disk, path: &Path) -> Option<String> {
    read_kernel_file(disk, path, FILE_BYTES_MAX).ok()
}

/// A node of another user on this machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ForeignNode {
    /// Its process id.
    pub process: u32,
    /// The id of its user.
    pub user: u32,
}

impl ForeignNode {
    /// Finds a node of another user than `own`, root's first. Skips nodes in containers, whose sockets are not in the file
    /// system of this process.
    pub fn find(disk: &dyn Disk, proc: &Path, own: u32) -> Option<Self> {
        let nodes = numbers(disk, proc).into_iter().filter_map(|process| {
            let directory = proc.join(process.to_string());
            let status = read(disk, &directory.join("status"))?;
            let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name));
            let user = field("Uid:")?.split_whitespace().nth(1)?.parse().ok()?;
            let is_contained = field("NSpid:").is_some_and(|numbers| numbers.split_whitespace().count() > 1);
            if field("Name:")?.trim() != "dockless" || user == own || is_contained {
                return None;
            }
            let command = read(disk, &directory.join("cmdline"))?;
            command.split('\0').any(|word| word == "serve").then_some(Self { process, user })
        });
        nodes.min_by_key(|node| node.user)
    }

    /// The user, for messages.
    pub fn user_name(self) -> String {
        if self.user == 0 { "root".to_owned() } else { format!("the user {}", self.user) }
    }
}

#[cfg(test)]
mod tests {
    use dockless_runtime::disk::{RealDisk, write_file_durable};

    use super::*;

    #[test]
    fn a_node_of_another_user_is_found_unless_in_a_container() {
        let proc = tempfile::tempdir().unwrap();
        let put = |process: u32, name: &str, user: u32, inside: &str, command: &str| {
            let directory = proc.path().join(process.to_string());
            RealDisk.create_dir_all(&directory).unwrap();
            let status =
                format!("Name:\t{name}\nUid:\t{user}\t{user}\t{user}\t{user}\nNSpid:\t{process}{inside}\n");
            for (file, text) in [("status", status.as_str()), ("cmdline", command)] {
                write_file_durable(&RealDisk, &directory.join(file), text.as_bytes(), false).unwrap();
            }
        };
        let find = |own: u32| ForeignNode::find(&RealDisk, proc.path(), own);
        put(10, "dockless", 0, "\t1", "dockless\0serve\0");
        put(11, "dockless", 0, "", "dockless\0ls\0");
        put(12, "sh", 0, "", "sh\0serve\0");
        assert_eq!(find(1000), None);
        put(13, "dockless", 1000, "", "dockless\0serve\0--data\0x\0");
        put(14, "dockless", 0, "", "/usr/bin/dockless\0serve\0");
        assert_eq!(find(1000), Some(ForeignNode { process: 14, user: 0 }));
        assert_eq!(find(0).map(ForeignNode::user_name).as_deref(), Some("the user 1000"));
    }
}
