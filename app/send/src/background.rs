//! Programs that run beside this process, and end with it even if it is killed.

use std::io;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc::sync_channel;
use std::time::Duration;

use dockless_runtime::disk::RealDisk;
use dockless_runtime::{Disk as _, OpenMode};
use rustix::fs::{Mode, OFlags};

use crate::scratch::Scratch;

/// The longest message of another program that is repeated, in characters.
const MESSAGE_CHARS_MAX: usize = 600;

/// A shell that runs a program until its own input is closed. It ends when the program does.
pub(crate) fn tied_to_input(program: &str) -> Command {
    let script =
        r#"exec 3<&0; "$0" "$@" & p=$!; { cat; kill $p; } <&3 >/dev/null 2>&1 & wait $p 2>/dev/null"#;
    let mut shell = Command::new("sh");
    shell.args(["-c", script, program]).stdin(Stdio::piped());
    shell
}

/// Blocks this thread, which is none of the runtime's, while it waits for another program.
pub(crate) fn pause(time: Duration) {
    let (_never_sends, receiver) = sync_channel::<()>(0);
    let _timed_out = receiver.recv_timeout(time);
}

/// A file for the errors of a program. A pipe would stay open for as long as the connection of ssh does.
pub(crate) struct ErrorLog(PathBuf);

impl ErrorLog {
    pub(crate) fn create(scratch: &Scratch) -> io::Result<Self> {
        let path = scratch.new_file("errors");
        RealDisk.open(&path, OpenMode::CreateNewPrivate).map(|_| Self(path))
    }

    pub(crate) fn writer(&self) -> io::Result<Stdio> {
        Ok(rustix::fs::open(&self.0, OFlags::WRONLY | OFlags::APPEND | OFlags::CLOEXEC, Mode::empty())?
            .into())
    }

    /// The end of what was written.
    pub(crate) fn end(&self) -> Vec<u8> {
        let read = || {
            let (file, mut bytes) = (RealDisk.open(&self.0, OpenMode::Read)?, vec![0; 8 * MESSAGE_CHARS_MAX]);
            let start = file.stat()?.size.saturating_sub(bytes.len() as u64);
            let length = file.read_at(&mut bytes, start)?;
            bytes.truncate(length);
            io::Result::Ok(bytes)
        };
        read().unwrap_or_default()
    }

    pub(crate) fn message(&self) -> String {
        message(&self.end())
    }
}

/// The end of a program's output, on one line.
pub(crate) fn message(output: &[u8]) -> String {
    let text =
        Vec::from_iter(String::from_utf8_lossy(output).split_whitespace().map(str::to_owned)).join(" ");
    let end = String::from_iter(text.chars().skip(text.chars().count().saturating_sub(MESSAGE_CHARS_MAX)));
    if end.is_empty() { "no message".to_owned() } else { end }
}
