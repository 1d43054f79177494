//! A node that mounts volumes, and leaves none mounted.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use dockless_testkit::Process;
use dockless_testkit::process::{Options, binary, free_port};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::inside::tool::Tool;

pub(super) struct Host {
    process: Option<Process>,
    directory: Arc<TempDir>,
    options: Options,
    /// The binary, or a script that runs it in a network namespace.
    program: PathBuf,
}

impl Host {
    /// `settings` are those of `[volumes]`, in which `DIR` stands for the host's directory.
    pub(super) fn start(settings: &str) -> Self {
        Self::configured(
            &format!("cluster.listen = ['127.0.0.1:{}']\n[volumes]\n{settings}", free_port()),
            None,
        )
    }

    /// A node with this configuration file, optionally in a network namespace.
    pub(super) fn configured(settings: &str, namespace: Option<&str>) -> Self {
        let directory = Arc::new(TempDir::with_prefix("dockless-test-").unwrap());
        let settings = settings.replace("DIR", directory.path().to_str().unwrap());
        let program = namespace.map_or_else(binary, |namespace| {
            let (path, binary) = (directory.path().join("enter"), binary());
            let script = format!(
                "#!/bin/sh\nexec nsenter --net=/run/netns/{namespace} '{}' \"$@\"\n",
                binary.display()
            );
            fs::write(&path, script).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
            path
        });
        fs::write(directory.path().join("node.toml"), settings).unwrap();
        let arguments = vec!["--config".to_owned(), "node.toml".to_owned()];
        let options = Options { arguments, port: Some(free_port()), ..Options::default() };
        let mut host = Self { process: None, directory, options, program };
        host.start_again();
        host
    }

    /// Three members of a cluster.
    pub(super) fn cluster(settings: impl Fn(usize) -> String) -> [Self; 3] {
        Self::join([0, 1, 2].map(|number| Self::start(&settings(number))))
    }

    /// Makes a cluster of these hosts.
    pub(super) fn join(hosts: [Self; 3]) -> [Self; 3] {
        let join = hosts[0].command("cluster create").ok();
        for host in &hosts[1..] {
            host.command(join.strip_prefix("dockless ").unwrap()).ok();
        }
        hosts
    }

    pub(super) fn start_again(&mut self) {
        self.process = Some(Process::start_binary(&self.program, self.directory.clone(), &self.options));
    }

    /// Sets a variable for the next starts.
    pub(super) fn set_variable(&mut self, name: &str, value: &str) {
        self.options.environment.push((name.to_owned(), value.to_owned()));
    }

    pub(super) fn stop(&mut self) {
        assert!(self.process.take().unwrap().stop().0.success());
    }

    pub(super) fn kill(&mut self) {
        drop(self.process.take().unwrap().kill());
    }

    /// Kills the node, and the processes that it has started to outlive it.
    pub(super) fn crash(&mut self) {
        self.kill();
        let data = self.path("data");
        for entry in fs::read_dir("/proc").unwrap().flatten() {
            let command = fs::read_to_string(entry.path().join("cmdline")).unwrap_or_default();
            if let ["dockless", "hold-mounts" | "share-volume", path, ..] =
                command.split('\0').collect::<Vec<_>>()[..]
                && std::path::Path::new(path).starts_with(&data)
            {
                let id = Pid::from_raw(entry.file_name().to_str().unwrap().parse().unwrap()).unwrap();
                kill_process(id, Signal::KILL).unwrap();
            }
        }
    }

    pub(super) fn process(&self) -> &Process {
        self.process.as_ref().unwrap()
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn command(&self, words: &str) -> Tool {
        Tool::new(binary()).words(words).env("DOCKLESS_DATA", self.path("data"))
    }

    pub(super) fn volume(&self, words: &str) -> Tool {
        self.command("volume").words(words)
    }

    #[track_caller]
    pub(super) fn mount(&self, volume: &str, directory: &str) -> PathBuf {
        self.volume("mount").arg(volume).arg(self.path(directory)).ok();
        self.path(directory)
    }

    #[track_caller]
    pub(super) fn inspect(&self, volume: &str) -> Value {
        serde_json::from_str(&self.volume("inspect --json").arg(volume).ok()).unwrap()
    }

    /// The lines of the mount table that are about this host.
    pub(super) fn mounts(&self) -> Vec<String> {
        let (table, own) =
            (fs::read_to_string("/proc/self/mounts").unwrap(), self.directory.path().to_str().unwrap());
        table.lines().filter(|line| line.contains(own)).map(str::to_owned).collect()
    }

    /// Unmounts all volumes. The hosts of a cluster do that before any of them ends, because it needs a quorum.
    pub(super) fn unmount_all(&mut self) {
        if self.process.is_none() {
            self.start_again();
        }
        for volume in fs::read_dir(self.path("data/volume-mounts")).into_iter().flatten().flatten() {
            self.volume("unmount --force").arg(volume.file_name()).run();
        }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if !self.mounts().is_empty() {
            self.unmount_all();
        }
    }
}
