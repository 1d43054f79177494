//! Logs in to another machine, with the user's own `ssh` and its configuration.

use std::process::{Child, Command, Stdio};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use dockless_config::failure::{Failure, InvalidArgument};
use dockless_runtime::Disk as _;
use dockless_runtime::disk::RealDisk;

use crate::background::{ErrorLog, pause, tied_to_input};
use crate::scratch::Scratch;

/// The options after those of the user, which take precedence. A connection that is silent for a minute counts as lost.
const OPTIONS: [&str; 6] = [
    "ConnectTimeout=20",
    "ServerAliveInterval=15",
    "ServerAliveCountMax=4",
    "ClearAllForwardings=yes",
    "RemoteCommand=none",
    "PermitLocalCommand=no",
];

/// What ssh says if a question to the user might have let it in.
const NEEDS_USER: [&str; 3] =
    ["Permission denied", "Host key verification failed", "authentication failures"];

/// Precedes the options of the user wherever the errors of ssh are read, because `LogLevel QUIET` would hide them.
const REPORTS_ERRORS: &str = "LogLevel=ERROR";

const CHECK_EVERY: Duration = Duration::from_millis(10);

/// A machine as ssh names it: `[USER@]HOST[:PORT]`.
#[derive(Clone, Debug)]
pub struct Destination(String);

impl FromStr for Destination {
    type Err = InvalidArgument;

    fn from_str(text: &str) -> Result<Self, InvalidArgument> {
        let rest = text.strip_prefix("ssh://").unwrap_or(text);
        let host = rest.rsplit('@').next().unwrap_or_default();
        let is_odd = |one: char| one.is_whitespace() || one.is_control() || one == '/';
        let has_bad_port = split_port(host).1.is_some_and(|port| port.parse::<u16>().is_err());
        if host.is_empty()
            || rest.starts_with(['-', '@'])
            || host.starts_with(['-', ':'])
            || rest.contains(is_odd)
            || has_bad_port
        {
            return Err(InvalidArgument::new(text, "a machine such as you@server or you@server:2222"));
        }
        Ok(Self(rest.to_owned()))
    }
}

impl std::fmt::Display for Destination {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl Destination {
    /// Not every ssh takes a port, or an IPv6 address in brackets, as a part of the name.
    fn arguments(&self) -> Vec<String> {
        let (user, host) = self.0.split_at(self.0.rfind('@').map_or(0, |at| at + 1));
        let (name, port) = split_port(host);
        let port = port.into_iter().flat_map(|port| ["-p", port]).map(str::to_owned);
        port.chain(["--".to_owned(), format!("{user}{name}")]).collect()
    }
}

fn split_port(host: &str) -> (&str, Option<&str>) {
    if let Some((address, rest)) = host.strip_prefix('[').and_then(|inner| inner.split_once(']')) {
        return (address, (!rest.is_empty()).then(|| rest.strip_prefix(':').unwrap_or("?")));
    }
    match host.split_once(':') {
        Some((name, port)) if !port.contains(':') => (name, Some(port)),
        _ => (host, None),
    }
}

/// How all machines of a run are reached.
pub struct Login<'a> {
    /// The user's arguments for ssh.
    pub arguments: &'a [String],
    /// The value of `SHELL`.
    pub shell: Option<&'a str>,
    /// For the sockets.
    pub scratch: &'a Arc<Scratch>,
    /// Runs a login that may ask for a password, while nothing else uses the terminal.
    pub with_terminal: &'a (dyn Fn(&mut dyn FnMut()) + Sync),
}

/// One connection, which all commands share, so that the user logs in once.
pub(crate) struct Ssh {
    arguments: Vec<String>,
    destination: Destination,
    /// Whether the user's shell runs no commands, as that of a service account. ssh starts proxies with it.
    lacks_shell: bool,
    /// It ends when its input is closed, also if this process is killed. `None` with a connection of the user's.
    master: Option<Child>,
}

impl Ssh {
    /// Logs in, unless the user has an open connection to the machine.
    pub(crate) fn connect(login: &Login<'_>, destination: &Destination) -> Result<Self, Failure> {
        let mut ssh = Self {
            arguments: login.arguments.to_vec(),
            destination: destination.clone(),
            lacks_shell: login
                .shell
                .is_some_and(|shell| shell.ends_with("/false") || shell.ends_with("/nologin")),
            master: None,
        };
        let mut check = ssh.with_arguments(Command::new("ssh"), &["-O", "check"]);
        if check.stdin(Stdio::null()).output().is_ok_and(|output| output.status.success()) {
            return Ok(ssh);
        }
        let socket = login.scratch.new_socket();
        ssh.arguments.extend(["-S".to_owned(), socket.display().to_string()]);
        let not_started = |error| Failure::failed(format!("cannot run ssh: {error}"));
        let log = ErrorLog::create(login.scratch).map_err(not_started)?;
        let start = |own: &[&str], errors: Stdio| -> std::io::Result<Option<Child>> {
            // It opens no session, because a server may allow only one.
            let own = [&["-N", "-o", "ControlMaster=yes", "-o", "ControlPersist=no"], own].concat();
            let mut command = ssh.with_arguments(tied_to_input("ssh"), &own);
            let mut master = command.stdout(Stdio::null()).stderr(errors).spawn()?;
            // ssh makes the socket when it has logged in.
            while RealDisk.stat(&socket).is_err() {
                if master.try_wait()?.is_some() {
                    return Ok(None);
                }
                pause(CHECK_EVERY);
            }
            Ok(Some(master))
        };
        // Logins that need no answer run at the same time.
        let mut master =
            start(&["-o", "BatchMode=yes", "-o", REPORTS_ERRORS], log.writer().map_err(not_started)?);
        let said = log.message();
        if matches!(master, Ok(None)) && NEEDS_USER.iter().any(|words| said.contains(words)) {
            (login.with_terminal)(&mut || master = start(&[], Stdio::inherit()));
        }
        let Some(master) = master.map_err(not_started)? else {
            let words = login
                .arguments
                .iter()
                .map(|word| if word.starts_with('-') { word.clone() } else { quoted(word) });
            let words = Vec::from_iter(words.chain(destination.arguments()).filter(|word| word != "--"));
            let hint = format!("check that `ssh {}` works", words.join(" "));
            return Err(Failure::failed(format!("ssh did not connect: {said}")).hint(hint));
        };
        ssh.master = Some(master);
        Ok(ssh)
    }

    fn with_arguments(&self, mut ssh: Command, own: &[&str]) -> Command {
        if self.lacks_shell {
            ssh.env("SHELL", "/bin/sh");
        }
        ssh.arg("-T").args(own).args(&self.arguments);
        ssh.args(OPTIONS.into_iter().flat_map(|option| ["-o", option])).args(self.destination.arguments());
        ssh
    }

    /// The command that runs a script there.
    pub(crate) fn command(&self, script: &str) -> Command {
        let mut ssh = self.with_arguments(
            Command::new("ssh"),
            &["-o", "ControlMaster=no", "-o", "BatchMode=yes", "-o", REPORTS_ERRORS],
        );
        // The user's shell may be fish or csh.
        ssh.arg(format!("sh -c {}", quoted(script)));
        ssh
    }
}

impl Drop for Ssh {
    fn drop(&mut self) {
        if let Some(mut master) = self.master.take() {
            // Waiting closes its input.
            let _ = master.wait();
        }
    }
}

/// A text as one word of a shell.
pub(crate) fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_destination_is_never_an_option_or_a_path() {
        let argument = |text: &str| {
            text.parse::<Destination>().ok().map(|destination| destination.arguments().join(" "))
        };
        for (text, expected) in [
            ("server", "-- server"),
            ("you@corp@server", "-- you@corp@server"),
            ("you@server:2222", "-p 2222 -- you@server"),
            ("ssh://server", "-- server"),
            ("you@fd00::1", "-- you@fd00::1"),
            ("you@[fd00::1]", "-- you@fd00::1"),
            ("[fd00::1]:22", "-p 22 -- fd00::1"),
        ] {
            assert_eq!(argument(text).as_deref(), Some(expected));
        }
        for text in ["", "-oProxyCommand=x", "you@-x", "you@", "a b", "server:/tmp", "app:latest", "server:"]
        {
            assert_eq!(argument(text), None, "{text}");
        }
    }

    #[test]
    fn quoted_text_reaches_a_shell_unchanged() {
        let text = r#"it's $HOME `id` "a" \"#;
        let output =
            Command::new("sh").args(["-c", &format!("printf %s {}", quoted(text))]).output().unwrap();
        assert_eq!(output.stdout, text.as_bytes());
    }
}
