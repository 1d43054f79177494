//! `docker build`, helm, oras, crane, apptainer and curl, which have no settings for single hosts.

use std::path::{Path, PathBuf};

use rustix::fs::{Access, FileType};
use serde::Serialize;

use crate::admin_client::host::Host;
use crate::host::client_files::Machine;

/// On Linux, programs that are written in Go trust every file in this directory, and enforce its name constraints.
const GO_DIRECTORY: &str = "/etc/ssl/certs";

/// How each program is given the file of an authority, and whether it is written in Go.
const USAGES: [(&str, &str, bool); 6] = [
    ("helm", "helm COMMAND --ca-file FILE", true),
    ("oras", "oras COMMAND --ca-file FILE", true),
    ("crane", "SSL_CERT_FILE=FILE crane COMMAND", true),
    ("apptainer", "SSL_CERT_FILE=FILE apptainer COMMAND", true),
    ("curl", "curl --cacert FILE", false),
    ("docker build", "SSL_CERT_FILE=FILE docker build", true),
];

/// A program that needs the authority on its command line.
#[derive(Serialize)]
pub(super) struct Usage {
    program: &'static str,
    command: String,
}

/// The absolute path of the authority for programs in Go; `None` if this user cannot write there.
///
/// The name has no extension, so that OpenSSL's `rehash` and the import into Java's store skip the file.
pub(super) fn go_file(machine: &Machine<'_>, host: &Host) -> Option<PathBuf> {
    let directory = machine.place(Path::new(GO_DIRECTORY));
    // Below another root directory, a link may lead to the certificates of this machine.
    let is_link = |path: &Path| {
        rustix::fs::lstat(path).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Symlink)
    };
    let may_escape = machine.root != Path::new("/") && directory.ancestors().take(3).any(is_link);
    let is_writable = machine.shared && rustix::fs::access(&directory, Access::WRITE_OK).is_ok();
    (cfg!(target_os = "linux") && is_writable && !may_escape)
        .then(|| Path::new(GO_DIRECTORY).join(format!("dockless-{host}")))
}

/// The programs that must be given the `file` of the authority.
pub(super) fn usages(file: &str, is_go_configured: bool) -> Vec<Usage> {
    let is_plain = file.chars().all(|one| one.is_ascii_alphanumeric() || "/.:_-".contains(one));
    let file = if is_plain { file.to_owned() } else { format!("'{}'", file.replace('\'', r"'\''")) };
    let needed = USAGES.into_iter().filter(|(.., is_go)| !(*is_go && is_go_configured));
    let usage = |(program, command, _): (&'static str, &str, bool)| {
        let (before, after) = command.rsplit_once("FILE").unwrap_or((command, ""));
        Usage { program, command: format!("{before}{file}{after}") }
    };
    needed.map(usage).collect()
}

/// The text for the user.
pub(super) fn shown(usages: &[Usage]) -> String {
    let mut text = String::new();
    if usages.len() < USAGES.len() {
        text.push_str("docker build, helm, oras, crane and apptainer need no flag.\n");
    }
    text.push_str("Give these programs the authority with each command:\n");
    usages.iter().for_each(|usage| text.push_str(&format!("  {}\n", usage.command)));
    text
}
