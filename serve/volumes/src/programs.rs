//! Runs the programs of util-linux, e2fsprogs and coreutils, and this program's own commands.

use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;

use dockless_runtime::Runtime;
use dockless_volume::Error;

/// Where programs are looked for if they are not on the `PATH`, as after `su`.
const DIRECTORIES: [&str; 3] = ["", "/usr/sbin", "/sbin"];

pub(crate) type Arguments<'a> = &'a [&'a (dyn AsRef<OsStr> + Sync)];

#[derive(Clone)]
pub(crate) struct Programs {
    pub(crate) runtime: Runtime,
    pub(crate) own_command: Arc<dyn Fn(&str) -> Command + Send + Sync>,
}

impl Programs {
    /// Runs a program that must succeed, and returns what it printed.
    pub(crate) async fn run(&self, program: &'static str, arguments: Arguments<'_>) -> Result<String, Error> {
        succeeded(program, &self.output(program, arguments).await?)
    }

    /// Runs a program, whatever its exit code.
    pub(crate) async fn output(
        &self,
        program: &'static str,
        arguments: Arguments<'_>,
    ) -> Result<Output, Error> {
        for directory in DIRECTORIES {
            let mut command = Command::new(Path::new(directory).join(program));
            command.env("LC_ALL", "C");
            match self.wait(command, arguments).await {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                other => {
                    return other.map_err(|error| Error::Failed(format!("cannot run {program}: {error}")));
                }
            }
        }
        let package = match program {
            "mkfs.ext4" | "e2fsck" | "resize2fs" => "e2fsprogs",
            "rmdir" | "stat" | "sync" => "coreutils",
            _ => "util-linux (in Debian and Ubuntu: mount)",
        };
        Err(Error::Unsupported(format!("volumes need the program {program}: install the package {package}")))
    }

    /// Runs `dockless COMMAND` for this node.
    pub(crate) async fn run_own(&self, command: &'static str, arguments: Arguments<'_>) -> Result<(), Error> {
        let output = self.wait((self.own_command)(command), arguments).await;
        let output =
            output.map_err(|error| Error::Failed(format!("cannot run `dockless {command}`: {error}")))?;
        succeeded(command, &output).map(drop)
    }

    async fn wait(&self, mut command: Command, arguments: Arguments<'_>) -> io::Result<Output> {
        // Its own process group, so that Ctrl-C in the node's terminal does not reach it.
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        command.args(arguments.iter().map(AsRef::as_ref)).stdin(Stdio::null());
        self.runtime.blocking("run a program", move || command.output()).await.map_err(io::Error::other)?
    }
}

pub(crate) fn succeeded(program: &str, output: &Output) -> Result<String, Error> {
    let words = |bytes| String::from_utf8_lossy(bytes).split_whitespace().collect::<Vec<_>>().join(" ");
    if output.status.success() {
        return Ok(words(&output.stdout));
    }
    Err(Error::Failed(format!("{program} failed: {}", words(&output.stderr))))
}
