//! A real Kubernetes on one machine, and the commands of the guides in it.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use dockless_testkit::wait::blocking::let_pass;
use serde_json::Value;
use tempfile::TempDir;

use crate::guides::blocks;
use crate::image;
use crate::inside::sandbox::tools;

pub(super) const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
pub(super) const PASSWORD: &str = "the-password-of-you";

const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";

/// The time limit for a script, in seconds: more than Helm waits.
const SCRIPT_MAX: &str = "420";

/// How long a state may take to come about.
const STATE_MAX: Duration = Duration::from_secs(180);

pub(super) struct Lab {
    folder: TempDir,
    began: Instant,
    path: String,
}

impl Lab {
    /// Starts it with three machines.
    pub(super) fn up() -> Self {
        Self::of(3)
    }

    /// Starts it with Debian 12's containerd.
    pub(super) fn of(machines: u8) -> Self {
        Self::with_path(machines, PATH.to_owned())
    }

    /// Starts it with three machines that have containerd 2.
    pub(super) fn with_containerd_2() -> Self {
        let lab = Self::with_path(3, format!("{}:{PATH}", tools().join("engines-28").display()));
        lab.run(0, "kubectl get nodes -o wide | grep containerd://2");
        lab
    }

    /// The machines have the image under its version and as `dockless:next`; host 0 runs docker.
    fn with_path(machines: u8, path: String) -> Self {
        let lab = Self { folder: TempDir::with_prefix("dockless-").unwrap(), began: Instant::now(), path };
        let archive = format!("{}-kubernetes.tar", image::archive().with_extension("").display());
        succeeded("up", &lab.script().args(["up", &machines.to_string()]).output().unwrap());
        succeeded("load", &lab.script().arg("load").arg(archive).output().unwrap());
        for host in 1..=machines {
            lab.run(
                host,
                concat!(
                    "ctr -n k8s.io images tag docker.io/library/dockless:{",
                    env!("CARGO_PKG_VERSION"),
                    ",next}"
                ),
            );
        }
        lab.run(0, "dockerd --iptables=false --bridge=none --storage-driver=vfs >/var/log/docker.log 2>&1 &");
        lab.until(0, "docker version");
        lab.make_image("$IMAGE");
        lab
    }

    /// Gives docker an image that runs, and whose layer no machine has.
    pub(super) fn make_image(&self, name: &str) {
        let import = format!(r#"docker import -c 'CMD ["/bin/sleep", "3600"]' - {name}"#);
        let files =
            "head -c 2000000 /dev/urandom >$WORK/noise; tar -c -C $LAB_DIR/image/root . -C $WORK noise";
        self.run(0, &format!("{files} | {import}"));
    }

    /// A directory that all hosts see, as `$WORK`.
    pub(super) fn work(&self) -> &Path {
        self.folder.path()
    }

    fn script(&self) -> Command {
        let mut command = Command::new(Path::new(ROOT).join("tests/clients/kubernetes/lab.sh"));
        command.env_clear().env("PATH", &self.path).current_dir(ROOT).stdin(Stdio::null());
        command.env("LAB_DIR", self.work().join("lab")).env("LAB_TOOLS", tools().join("kubernetes"));
        command.env("WORK", self.work()).env("HOME", self.work()).env("PASSWORD", PASSWORD);
        command.env("IMAGE", "app:1").env("VERSION", "next");
        command
    }

    fn output(&self, host: u8, script: &str) -> Output {
        let shell = ["timeout", SCRIPT_MAX, "bash", "-euo", "pipefail", "-c", script];
        self.script().arg("exec").arg(host.to_string()).args(shell).output().unwrap()
    }

    /// Runs a script that must succeed on a host, and returns its output.
    #[track_caller]
    pub(super) fn run(&self, host: u8, script: &str) -> String {
        succeeded(script, &self.output(host, script))
    }

    /// Repeats a script until it succeeds.
    #[track_caller]
    pub(super) fn until(&self, host: u8, script: &str) -> String {
        let began = Instant::now();
        loop {
            let output = self.output(host, script);
            if output.status.success() || began.elapsed() > STATE_MAX {
                return succeeded(script, &output);
            }
            let_pass(Duration::from_secs(1));
        }
    }

    /// Runs commands as a user types them, who lets one in the background start before the next.
    #[track_caller]
    pub(super) fn enter(&self, commands: &str) -> String {
        eprintln!(
            "{:>4} s: {}",
            self.began.elapsed().as_secs(),
            commands.trim().lines().next().unwrap_or_default()
        );
        let commands = commands.replace(" &\n", " >/dev/null 2>&1 &\ntrap \"kill $!\" EXIT; sleep 3\n");
        self.run(0, &commands)
    }

    /// Runs the block of commands with this number below a heading of a page.
    #[track_caller]
    pub(super) fn documented(&self, page: &str, heading: &str, number: usize) -> String {
        self.enter(&blocks(page, heading, "sh")[number - 1])
    }

    /// Starts a program that runs until the file `stop` exists.
    pub(super) fn start(&self, host: u8, name: &str, script: &str) -> Load {
        let log = self.work().join(format!("{name}.log"));
        let mut command = self.script();
        command.arg("exec").arg(host.to_string()).args(["bash", "-c", script]);
        Load { child: command.stdout(File::create(&log).unwrap()).spawn().unwrap(), log }
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let script = "set +e; kubectl get pods -A -o wide; kubectl get events -A | grep Warning | tail -20
                tail -n 30 $WORK/*.log $LAB_DIR/1/dockless-*.log
                for log in $LAB_DIR/[1-3]/log/pods/*/*/*.log; do echo $log; grep -v request_id $log | tail -n 15; done";
            eprintln!("{}", String::from_utf8_lossy(&self.output(0, script).stdout));
        }
        let _ = self.script().arg("down").status();
    }
}

/// A program that pushes and pulls. It ends with the lab at the latest.
pub(super) struct Load {
    child: Child,
    log: PathBuf,
}

impl Load {
    /// Waits for its end, and checks that it was busy and that nothing failed.
    #[track_caller]
    pub(super) fn check(mut self) {
        assert!(self.child.wait().unwrap().success());
        let log = fs::read_to_string(&self.log).unwrap();
        let result: Value = serde_json::from_str(log.lines().last().unwrap()).unwrap();
        eprintln!("{}: {result}", self.log.file_stem().unwrap().display());
        assert!(
            result["requests"].as_u64().unwrap() >= 20 && result["failures"] == serde_json::json!([]),
            "{log}"
        );
    }
}

#[track_caller]
fn succeeded(script: &str, output: &Output) -> String {
    let (out, messages) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{script}\n{}\n{out}\n{messages}", output.status);
    out.into_owned()
}
