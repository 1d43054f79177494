//! A machine with its own `/etc` and without a route to any other, on which the commands of the manual run as written.

use std::fs;
use std::process::Command;

use dockless_testkit::process::binary;

use super::network::{Network, ip};
use super::sandbox::tools;
use super::tool::Tool;
use super::{Daemon, Sandbox};
use crate::image::wait;

/// The directory of the test's own ACME server. Every node has it, so that none asks a public one.
pub(crate) const ACME_DIRECTORY: &str = "https://localhost:14000/dir";

const HOSTS: &str = "127.0.0.1 localhost\n192.168.77.1 a.lan\n192.168.77.2 b.lan\n\
                     192.168.77.3 c.lan registry.lan sub.registry.lan registry.example.org\n";

/// The fields are dropped in this order.
pub(crate) struct IsolatedMachine {
    pub(crate) sandbox: Sandbox,
    _network: Network,
}

impl IsolatedMachine {
    pub(crate) fn new() -> Self {
        let network = Network::new();
        ip(&format!("-n {} link del eth0", network.name()));
        for number in 1..=3 {
            ip(&format!("-n {} addr add 192.168.77.{number}/32 dev lo", network.name()));
        }
        let sandbox = Sandbox::with_own_etc(&network);
        sandbox.write("etc/hosts", HOSTS);
        sandbox.write("etc/resolv.conf", "");
        fs::create_dir(sandbox.path("bin")).unwrap();
        std::os::unix::fs::symlink(binary(), sandbox.path("bin/dockless")).unwrap();
        Self { sandbox, _network: network }
    }

    fn script(&self, commands: &str) -> String {
        let (own, conda) = (self.sandbox.path(""), tools().join("conda-clients/bin"));
        let (own, conda) = (own.display(), conda.display());
        format!(
            "export PATH=\"{own}bin:$PATH:{conda}\" DOCKLESS_DATA=\"{own}node\" \
             DOCKLESS_TLS_ACME_DIRECTORY={ACME_DIRECTORY} DOCKER_HOST=\"unix://{own}dockerd/docker.sock\"\n{commands}"
        )
    }

    /// A shell that exits at the first failing command.
    pub(crate) fn shell(&self, commands: &str) -> Tool {
        self.sandbox.tool("sh").arg("-ec").arg(self.script(commands))
    }

    /// Starts a command, which may begin with variables, and waits until the commands `ready` succeed. Its output is in
    /// `NAME.log`.
    #[track_caller]
    pub(crate) fn start(&self, name: &str, command: &str, ready: &str) -> Daemon {
        let mut shell: Command = self.sandbox.command("sh");
        shell.arg("-ec").arg(self.script(&format!("exec env {command}")));
        shell.env_clear().envs(self.sandbox.environment()).current_dir(self.sandbox.path(""));
        Daemon::start(shell, self.sandbox.path(&format!("{name}.log")), || {
            self.shell(ready).run().succeeded()
        })
    }

    /// Waits until the commands succeed.
    #[track_caller]
    pub(crate) fn until(&self, commands: &str) {
        wait("yes", || {
            self.shell(&format!("({commands}) >&2 || {{ tail -n 30 *.log >&2; exit 1; }}; echo yes"))
        });
    }

    /// Writes a self-signed certificate for a name to `PATH.crt`, and its key to `PATH.key`.
    pub(crate) fn make_certificate(&self, name: &str, path: &str) {
        let request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2";
        let names = format!("-subj /CN={name} -addext subjectAltName=DNS:{name}");
        self.shell(&format!("{request} {names} -keyout {path}.key -out {path}.crt")).ok();
    }

    /// Runs `dockless user add alice`, and returns the password.
    pub(crate) fn add_alice(&self, command: &str) -> String {
        let output = self.shell(&format!("{command} --json")).ok();
        serde_json::from_str::<serde_json::Value>(&output).unwrap()["password"].as_str().unwrap().to_owned()
    }

    /// Runs commands of which the first is `docker login`, as alice.
    #[track_caller]
    pub(crate) fn as_alice(&self, commands: &[String], password: &str) -> String {
        let (login, rest) = (&commands[0], commands[1..].join("\n"));
        self.shell(&format!("{login} --username alice --password-stdin\n{rest}")).input(password).ok()
    }
}
