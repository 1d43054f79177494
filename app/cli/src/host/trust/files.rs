//! The files that make clients trust a host.

use std::path::{Path, PathBuf};

use dockless_config::failure::Failure;
use dockless_oci::Digest;

use super::certificate::Authority;
use super::other_clients::{self, Usage};
use crate::admin_client::host::Host;
use crate::host::check::engine::Kind;
use crate::host::client_files::record::FileChanges;
use crate::host::client_files::{Change, Machine, PlannedFile};
use crate::host::mirror::containerd::hosts_in_use;
use crate::host::mirror::trusted::MirrorFiles;

/// A client whose configuration can be written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum Client {
    /// Docker Engine
    Docker,
    /// Podman, skopeo and buildah
    Podman,
    /// containerd (nerdctl, ctr --hosts-dir, and Kubernetes nodes)
    Containerd,
    /// `docker build`, helm, oras, crane, apptainer and other programs written in Go
    Go,
}

impl Client {
    /// All clients.
    pub(super) const ALL: [Self; 4] = [Self::Docker, Self::Podman, Self::Containerd, Self::Go];

    /// The engine that can be tried.
    pub(super) fn engine(self) -> Option<Kind> {
        match self {
            Self::Docker => Some(Kind::Docker),
            Self::Podman => Some(Kind::Podman),
            Self::Containerd => Some(Kind::Containerd),
            Self::Go => None,
        }
    }

    /// The absolute directories in which this client searches for certificates of hosts.
    fn directories(self, machine: &Machine<'_>) -> Vec<PathBuf> {
        let folder = match self {
            Self::Docker => "docker/certs.d",
            Self::Podman => "containers/certs.d",
            Self::Containerd => "containerd/certs.d",
            Self::Go => return Vec::new(),
        };
        let own = machine.user.as_ref().map(|user| match self {
            Self::Podman => &user.dot_config,
            _ => &user.config,
        });
        let shared = machine.shared.then(|| Path::new("/etc").join(folder));
        let mut directories = Vec::from_iter(shared.into_iter().chain(own.map(|own| own.join(folder))));
        if self == Self::Containerd && machine.is_whole_and_real() {
            let in_use = hosts_in_use(machine);
            if !directories.contains(&in_use) {
                directories.push(in_use);
            }
        }
        directories
    }
}

/// The files that must be written so that `clients` trust `host` with `authority`. Does not write them.
///
/// # Errors
/// If a file exists that has other content and was not written by Dockless.
pub(super) fn plan(
    machine: &Machine<'_>,
    host: &Host,
    authority: &Authority,
    clients: &[Client],
    record: Option<&FileChanges>,
    mirrors: &MirrorFiles,
) -> Result<Vec<PlannedFile>, Failure> {
    let mut wanted = Vec::new();
    for client in clients {
        for (directory, name) in
            client.directories(machine).iter().flat_map(|one| host.names().map(move |name| (one, name)))
        {
            let directory = directory.join(name);
            let file = directory.join("ca.crt");
            wanted.push((file.clone(), authority.pem.clone()));
            if *client == Client::Containerd {
                wanted.push((directory.join("hosts.toml"), hosts_toml(host, &file)));
            }
        }
    }
    if clients.contains(&Client::Go) {
        wanted.extend(other_clients::go_file(machine, host).zip(authority.constrained_pem.clone()));
    }
    wanted.retain(|(path, _)| !mirrors.contains(&machine.place(path)));
    let planned = wanted.into_iter().map(|(path, content)| {
        let path = machine.place(&path);
        let change = change(machine, &path, &content, record)?;
        Ok(PlannedFile { path, change, content })
    });
    let mut files = planned.collect::<Result<Vec<_>, Failure>>()?;
    let added: Vec<&Path> = files.iter().map(|file| &*file.path).collect();
    let of_mirrors = mirrors.plan(machine, &added, &[])?;
    files.extend(of_mirrors);
    Ok(files)
}

/// The programs that must be given the authority once `files` are written.
///
/// # Errors
/// If there are no files, because only programs in Go were chosen and they cannot be configured.
pub(super) fn usages(
    machine: &Machine<'_>,
    host: &Host,
    authority: &Authority,
    files: &[PlannedFile],
) -> Result<Vec<Usage>, Failure> {
    let constrained = files.iter().find(|file| Some(&file.content) == authority.constrained_pem.as_ref());
    // Other users often cannot enter the directories of docker and containerd.
    let is_private = |file: &&PlannedFile| !file.path.iter().any(|part| part == "containers");
    let plain = files.iter().filter(|file| file.content == authority.pem).min_by_key(is_private);
    let file = plain.or(constrained).ok_or_else(|| {
        Failure::failed(format!(
            "programs written in Go cannot be configured for {host}: that needs root, a node with its own \
             authority, and a host name if the node is on loopback or behind NAT"
        ))
        .hint("leave out `--only go`, and use the flags that are printed")
    })?;
    Ok(other_clients::usages(&machine.as_seen(&file.path), constrained.is_some()))
}

/// The change of `path` so that it has this content.
fn change(
    machine: &Machine<'_>,
    path: &Path,
    content: &str,
    record: Option<&FileChanges>,
) -> Result<Change, Failure> {
    match machine.text(path)? {
        None => Ok(Change::Create),
        Some(text) if text == content => Ok(Change::Keep),
        Some(text) if record.is_some_and(|record| record.wrote(path, &Digest::sha256(text.as_bytes()))) => {
            Ok(Change::Replace(text))
        }
        Some(_) => {
            let message =
                format!("`{}` already exists with other content and is not overwritten", path.display());
            Err(Failure::failed(message)
                .hint("move it away, or exclude its client with `--only docker`, `--only podman` or `--only containerd`"))
        }
    }
}

/// The configuration for containerd (its documentation, `hosts.md`). The keys at the top apply to `server`, which is
/// used after each `[host]`. containerd ignores a file without `[host]`.
fn hosts_toml(host: &Host, authority: &Path) -> String {
    let authority = toml::Value::String(authority.display().to_string());
    format!(
        "server = \"https://{host}\"\nca = {authority}\n\n[host.\"https://{host}\"]\n  capabilities = [\"pull\", \
         \"resolve\", \"push\"]\n  ca = {authority}\n"
    )
}
