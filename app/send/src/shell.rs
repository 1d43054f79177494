//! Runs scripts on this machine or on another one, and ends those that are silent for too long.

use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dockless_config::failure::Failure;
use rustix::process::{Pid, Signal, kill_process_group};

use crate::background::{ErrorLog, message};
use crate::scratch::Scratch;
use crate::ssh::{Destination, Login, Ssh, quoted};

/// Precedes the output of each command. Start-up files of the user's shell may print before it.
const MARK: &str = "dockless-output";

/// A shell that is not interactive often lacks these directories. The last ones are those of NixOS, Synology and QNAP.
const PATH: &str = "PATH=$PATH:/usr/local/bin:/usr/local/sbin:/usr/sbin:/sbin:/snap/bin:/opt/bin:/opt/homebrew/bin:\
                    $HOME/bin:$HOME/.local/bin:$HOME/.cargo/bin:/run/current-system/sw/bin:\
                    /var/packages/ContainerManager/target/usr/bin:/share/CACHEDEV1_DATA/.qpkg/container-station/bin";

/// The exit code of ssh for its own errors.
const CONNECTION_FAILED: i32 = 255;

/// How long an engine may take to say what it is.
const ANSWER_WITHIN: Duration = Duration::from_secs(45);

/// How long it may neither read nor write in other commands, as while it unpacks an image.
const SILENCE_MAX: Duration = Duration::from_secs(15 * 60);

const WATCH_EVERY: Duration = Duration::from_secs(1);

/// The shell of one machine.
pub struct Shell {
    /// `None` for this machine.
    ssh: Option<Ssh>,
    pub(crate) scratch: Arc<Scratch>,
    /// The `PATH` of the user's login shell, once that was needed.
    login_path: OnceLock<String>,
    /// Whether a command has ended without an answer.
    pub(crate) is_lost: AtomicBool,
}

/// Takes the output of a command.
type ReadOutput<'a> = &'a mut dyn FnMut(&mut dyn Read) -> io::Result<()>;

/// Why a command failed.
#[derive(Debug)]
pub(crate) enum CommandError {
    /// Its input could not be read here, or its output not be written.
    Here(io::Error),
    /// With the message of ssh.
    Disconnected(String),
    /// It was ended after so long.
    Silent(Duration),
    /// With its message.
    Failed(String),
}

impl CommandError {
    /// `what` is the step that failed.
    pub(crate) fn failure(self, what: &str) -> Failure {
        match self {
            Self::Here(error) => Failure::failed(format!("cannot read the image: {error}")),
            Self::Disconnected(said) => {
                Failure::failed(format!("the connection was lost: {said}")).hint("repeat the command")
            }
            Self::Silent(time) => Failure::failed(format!("{what}: it was silent for {} s", time.as_secs())),
            Self::Failed(said) => Failure::failed(format!("{what}: {said}")),
        }
    }
}

impl Shell {
    /// That of this machine.
    #[must_use]
    pub fn local(scratch: Arc<Scratch>) -> Self {
        Self { ssh: None, scratch, login_path: OnceLock::new(), is_lost: AtomicBool::new(false) }
    }

    /// That of another machine.
    pub fn connect(login: &Login<'_>, destination: &Destination) -> Result<Self, Failure> {
        Ok(Self { ssh: Some(Ssh::connect(login, destination)?), ..Self::local(login.scratch.clone()) })
    }

    pub(crate) fn is_local(&self) -> bool {
        self.ssh.is_none()
    }

    /// Lets later commands find the programs that the user's profile adds, which ssh does not read.
    pub(crate) fn add_login_path(&self) -> Result<(), CommandError> {
        let path = self.ask(r#""${SHELL:-sh}" -l -c "printenv PATH" 2>/dev/null | tail -n 1"#)?;
        self.login_path.get_or_init(|| path.trim().to_owned());
        Ok(())
    }

    /// The output of a script of one line that takes no time.
    pub(crate) fn ask(&self, script: &str) -> Result<String, CommandError> {
        let output = self.exchange(script, ANSWER_WITHIN, |_| Ok(()), None)?;
        Ok(String::from_utf8_lossy(&output).into_owned())
    }

    /// The output of a script of one line.
    pub(crate) fn run(&self, script: &str) -> Result<String, CommandError> {
        Ok(String::from_utf8_lossy(&self.pipe(script, |_| Ok(()))?).into_owned())
    }

    /// The output of a script that reads what `write` writes.
    pub(crate) fn pipe(
        &self,
        script: &str,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send,
    ) -> Result<Vec<u8>, CommandError> {
        self.exchange(script, SILENCE_MAX, write, None)
    }

    /// Runs a script that reads `input`, and whose output is too large for the memory.
    pub(crate) fn stream(
        &self,
        script: &str,
        input: &[u8],
        read: ReadOutput<'_>,
    ) -> Result<(), CommandError> {
        self.exchange(script, SILENCE_MAX, |to| to.write_all(input), Some(read)).map(drop)
    }

    /// Returns the output that `read` has left.
    fn exchange(
        &self,
        script: &str,
        silence_max: Duration,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send,
        read: Option<ReadOutput<'_>>,
    ) -> Result<Vec<u8>, CommandError> {
        let log = ErrorLog::create(&self.scratch).map_err(CommandError::Here)?;
        let login_path = self.login_path.get().map(|path| format!(":{}", quoted(path))).unwrap_or_default();
        let mut command = self.command(&format!("{PATH}{login_path}; echo {MARK}; {script}"));
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log.writer().map_err(CommandError::Here)?);
        let mut child = command.process_group(0).spawn().map_err(CommandError::Here)?;
        let (group, is_active) = (Pid::from_child(&child), &AtomicBool::new(false));
        let (Some(input), Some(output)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(CommandError::Here(io::ErrorKind::BrokenPipe.into()));
        };
        let (running, ended) = sync_channel::<()>(0);
        let (written, printed, status, was_silent) = std::thread::scope(|scope| {
            let watching = scope.spawn(move || {
                let mut silence = Duration::ZERO;
                while ended.recv_timeout(WATCH_EVERY) == Err(RecvTimeoutError::Timeout) {
                    let was_active = is_active.swap(false, Ordering::Relaxed);
                    silence = if was_active { Duration::ZERO } else { silence + WATCH_EVERY };
                    if silence >= silence_max {
                        return kill_process_group(group, Signal::KILL).is_ok();
                    }
                }
                false
            });
            let writing = scope.spawn(move || write(&mut Watched { pipe: input, is_active }));
            let printed = read_output(Watched { pipe: output, is_active }, read);
            let (written, status) = (joined(writing), child.wait());
            drop(running);
            (written, printed, status, joined(watching))
        });
        let errors = log.end();
        let said = match &printed {
            Ok(Some(printed)) if errors.trim_ascii().is_empty() => message(printed),
            _ => message(&errors),
        };
        let result = match (written, printed, status.map_err(CommandError::Here)?.code()) {
            _ if was_silent => Err(CommandError::Silent(silence_max)),
            (Err(error), ..) if error.kind() != io::ErrorKind::BrokenPipe => Err(CommandError::Here(error)),
            (_, Ok(Some(printed)), Some(0)) => Ok(printed),
            (_, Err(error), code) if code == Some(0) || error.kind() == io::ErrorKind::StorageFull => {
                Err(CommandError::Here(error))
            }
            (.., None | Some(CONNECTION_FAILED)) if !self.is_local() => Err(CommandError::Disconnected(said)),
            _ => Err(CommandError::Failed(said)),
        };
        if matches!(result, Err(CommandError::Silent(_) | CommandError::Disconnected(_))) {
            self.is_lost.store(true, Ordering::Relaxed);
        }
        result
    }

    fn command(&self, script: &str) -> Command {
        if let Some(ssh) = &self.ssh {
            return ssh.command(script);
        }
        let mut shell = Command::new("sh");
        shell.args(["-c", script]);
        shell
    }
}

/// What follows the mark and `read` has left; `None` without a mark.
fn read_output(output: impl Read, read: Option<ReadOutput<'_>>) -> io::Result<Option<Vec<u8>>> {
    let (mut output, mut rest) = (BufReader::with_capacity(128 << 10, output), Vec::new());
    while !rest.ends_with(format!("{MARK}\n").as_bytes()) {
        rest.clear();
        if output.read_until(b'\n', &mut rest)? == 0 {
            return Ok(None);
        }
    }
    rest.clear();
    if let Some(read) = read {
        read(&mut output)?;
    }
    output.read_to_end(&mut rest).map(|_| Some(rest))
}

fn joined<T>(thread: std::thread::ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// A pipe that notes when bytes pass.
struct Watched<'a, P> {
    pipe: P,
    is_active: &'a AtomicBool,
}

impl<P: Read> Read for Watched<'_, P> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.pipe.read(buffer).inspect(|_| self.is_active.store(true, Ordering::Relaxed))
    }
}

impl<P: Write> Write for Watched<'_, P> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.pipe.write(bytes).inspect(|_| self.is_active.store(true, Ordering::Relaxed))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.pipe.flush()
    }
}

#[cfg(test)]
mod tests {
    use dockless_runtime::Runtime;

    use super::*;

    #[tokio::test]
    async fn a_command_that_neither_reads_nor_writes_is_ended_with_its_children() {
        let folder = tempfile::tempdir().unwrap();
        let shell = Shell::local(Arc::new(Scratch::create(&Runtime::real(), folder.path()).unwrap()));
        let much = |input: &mut dyn Write| input.write_all(&vec![0; 1 << 20]);
        let ended = shell.exchange("sleep 1000 | cat", WATCH_EVERY, much, None);
        assert!(matches!(ended, Err(CommandError::Silent(_))), "{ended:?}");
        assert_eq!(shell.pipe("wc -c", much).unwrap().trim_ascii(), b"1048576");
        let failed = shell.run("echo out; echo why >&2; false");
        assert!(matches!(&failed, Err(CommandError::Failed(said)) if said == "why"), "{failed:?}");
    }
}
