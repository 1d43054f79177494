//! What the docker of this machine says about itself.

use std::io;
use std::path::{Path, PathBuf};

use dockless_runtime::disk::read_kernel_file;
use serde_json::Value;

use super::program;
use crate::host::client_files::Machine;

/// More than any command line of dockerd.
const COMMAND_LINE_BYTES_MAX: usize = 64 << 10;

/// A docker that runs.
pub(crate) struct Docker {
    /// Major and minor.
    pub(crate) version: (u32, u32),
    /// Whether containerd stores its images.
    pub(crate) has_containerd_store: bool,
    pub(crate) is_rootless: bool,
    /// Its storage driver or snapshotter.
    pub(crate) driver: String,
    /// The mirrors that it has read, without a final slash.
    pub(crate) mirrors: Vec<String>,
}

impl Docker {
    /// Asks the engine that the command `docker` uses.
    pub(crate) async fn find() -> io::Result<Self> {
        let said = program::run("docker", &["info", "--format", "{{json .}}"], "").await?;
        let info: Value = serde_json::from_str(&said)?;
        // Older clients exit with 0 if no engine answers, and podman's `docker` has other fields.
        let version = info["ServerVersion"].as_str().filter(|version| !version.is_empty());
        let version = version
            .ok_or_else(|| io::Error::other(info["ServerErrors"][0].as_str().unwrap_or("not docker")))?;
        let mut numbers = version.split('.').map(|number| number.parse().unwrap_or(0));
        let mirrors =
            info["RegistryConfig"]["Mirrors"].as_array().into_iter().flatten().filter_map(Value::as_str);
        Ok(Self {
            version: (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0)),
            has_containerd_store: info["DriverStatus"].to_string().contains("io.containerd.snapshotter"),
            is_rootless: info["SecurityOptions"].to_string().contains("rootless"),
            driver: info["Driver"].as_str().unwrap_or_default().to_owned(),
            mirrors: mirrors.map(|mirror| mirror.trim_end_matches('/').to_owned()).collect(),
        })
    }

    /// Whether it reads the files that this user writes.
    pub(crate) fn reads_files_of(&self, machine: &Machine<'_>) -> bool {
        machine.shared || self.is_rootless
    }
}

/// The value of a flag with which the machine's dockerd was started.
pub(crate) fn daemon_flag(machine: &Machine<'_>, flag: &str) -> Option<String> {
    if !machine.is_whole_and_real() {
        return None;
    }
    let pid: u32 = machine.text(Path::new("/run/docker.pid")).ok()??.trim().parse().ok()?;
    let line =
        read_kernel_file(machine.disk, Path::new(&format!("/proc/{pid}/cmdline")), COMMAND_LINE_BYTES_MAX)
            .ok()?;
    let mut words = line.split(['\0', '=']);
    if !words.next()?.ends_with("dockerd") {
        return None;
    }
    words.skip_while(|word| *word != flag).nth(1).map(str::to_owned)
}

/// The `daemon.json` that docker reads.
pub(crate) fn daemon_json(machine: &Machine<'_>) -> PathBuf {
    match daemon_flag(machine, "--config-file") {
        Some(path) if path.starts_with('/') => path.into(),
        _ => machine.configuration("docker/daemon.json"),
    }
}
