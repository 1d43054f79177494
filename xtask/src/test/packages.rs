//! Debian packages that the client tests need: looked for, installed by name when missing, never skipped.

use std::path::Path;

use super::conda;
use crate::program::Program;

/// What the tests start, by the file that shows it is there, and the package that brings it.
const PACKAGES: [(&str, &str); 51] = [
    ("/usr/bin/docker", "docker.io"),
    ("/usr/sbin/dockerd", "docker.io"),
    ("/usr/bin/podman", "podman"),
    ("/usr/bin/skopeo", "skopeo"),
    ("/usr/bin/faketime", "faketime"),
    ("/usr/bin/zstd", "zstd"),
    ("/usr/bin/xz", "xz-utils"),
    ("/bin/bzip2", "bzip2"),
    ("/usr/bin/buildah", "buildah"),
    ("/usr/bin/containerd", "containerd"),
    ("/usr/bin/ctr", "containerd"),
    ("/usr/sbin/runc", "runc"),
    ("/usr/bin/docker-registry", "docker-registry"),
    ("/usr/sbin/nginx", "nginx-light"),
    ("/usr/bin/pebble", "pebble"),
    ("/usr/bin/busybox", "busybox-static"),
    ("/usr/sbin/ip", "iproute2"),
    ("/usr/sbin/nft", "nftables"),
    ("/usr/bin/nsenter", "util-linux"),
    ("/usr/sbin/losetup", "mount"),
    ("/usr/sbin/mkfs.ext4", "e2fsprogs"),
    ("/usr/bin/openssl", "openssl"),
    ("/usr/bin/htpasswd", "apache2-utils"),
    ("/usr/bin/curl", "curl"),
    ("/usr/bin/strace", "strace"),
    ("/usr/sbin/debootstrap", "debootstrap"),
    ("/usr/bin/ssh", "openssh-client"),
    ("/usr/sbin/sshd", "openssh-server"),
    ("/usr/sbin/slapd", "slapd"),
    ("/usr/bin/ldapmodify", "ldap-utils"),
    ("/usr/bin/aria2c", "aria2"),
    ("/usr/lib/python3/dist-packages/libtorrent.egg-info", "python3-libtorrent"),
    ("/usr/bin/gpg", "gnupg"),
    ("/usr/lib/python3/dist-packages/grpc", "python3-grpcio"),
    ("/usr/lib/python3/dist-packages/google/protobuf", "python3-protobuf"),
    ("/usr/bin/aws", "awscli"),
    ("/usr/bin/rclone", "rclone"),
    ("/usr/bin/restic", "restic"),
    ("/usr/bin/s3cmd", "s3cmd"),
    ("/usr/bin/s3fs", "s3fs"),
    ("/usr/share/doc/python3-venv", "python3-venv"),
    ("/usr/bin/fusermount3", "fuse3"),
    ("/usr/bin/getfattr", "attr"),
    ("/usr/bin/umoci", "umoci"),
    ("/usr/bin/chromium", "chromium"),
    ("/usr/bin/certutil", "libnss3-tools"),
    ("/usr/share/gocode/src/github.com/appc/spec", "golang-github-appc-spec-dev"),
    ("/usr/bin/docker-compose", "docker-compose"),
    ("/usr/bin/prometheus", "prometheus"),
    ("/usr/bin/systemd-analyze", "systemd"),
    ("/etc/ssl/certs/ca-certificates.crt", "ca-certificates"),
];

/// Fails unless this process runs as root.
pub(crate) fn require_root() -> Result<(), String> {
    let user = Program::new("id", "coreutils").arguments(["-u"]).output()?;
    if user.trim() != "0" {
        return Err(
            "the client tests need root: they start dockerd, containerd and network namespaces".to_owned()
        );
    }
    Ok(())
}

/// Installs what is missing.
pub(crate) fn install() -> Result<(), String> {
    let wanted = missing(|path| Path::new(path).exists());
    if wanted.is_empty() {
        return Ok(());
    }
    apt(&["update", "--quiet"])?;
    apt(&[&["install", "--yes", "--quiet", "--no-install-recommends"][..], &wanted].concat())?;
    let still = missing(|path| Path::new(path).exists());
    if still.is_empty() { Ok(()) } else { Err(format!("not there after installing: {}", still.join(" "))) }
}

/// Installs the databases that the long tests of volumes run.
pub(crate) fn install_databases() -> Result<(), String> {
    if ["/usr/lib/postgresql/15/bin/postgres", "/usr/bin/sqlite3"].iter().all(|path| Path::new(path).exists())
    {
        return Ok(());
    }
    apt(&["update", "--quiet"])?;
    apt(&["install", "--yes", "--quiet", "--no-install-recommends", "postgresql-15", "sqlite3"])
}

/// Installs the C compiler for arm64, and its emulator.
pub(crate) fn install_arm64() -> Result<(), String> {
    let files = ["bin/aarch64-linux-gnu-gcc", "aarch64-linux-gnu/lib/libc.a", "bin/qemu-aarch64-static"];
    if files.iter().all(|path| Path::new("/usr").join(path).exists()) {
        return Ok(());
    }
    apt(&["update", "--quiet"])?;
    let packages = ["gcc-aarch64-linux-gnu", "libc6-dev-arm64-cross", "qemu-user-static"];
    apt(&[&["install", "--yes", "--quiet", "--no-install-recommends"][..], &packages].concat())
}

/// Installs what the long tests of Kubernetes run. Debian has no Kubernetes, so that goes into `folder`.
pub(crate) fn install_kubernetes(folder: &Path) -> Result<(), String> {
    if !["/usr/lib/cni/bridge", "/usr/sbin/iptables", "/usr/bin/pgrep"]
        .iter()
        .all(|path| Path::new(path).exists())
    {
        apt(&["update", "--quiet"])?;
        let packages = ["containernetworking-plugins", "iptables", "procps"];
        apt(&[&["install", "--yes", "--quiet", "--no-install-recommends"][..], &packages].concat())?;
    }
    let kubernetes = ["kubernetes-server=1.34", "kubernetes-node=1.34", "kubernetes-client=1.34"];
    conda::install(folder, &[&kubernetes[..], &["kubernetes-helm", "etcd", "coredns"]].concat())
}

fn apt(arguments: &[&str]) -> Result<(), String> {
    Program::new("apt-get", "a Debian 12 system; other systems need these programs installed beforehand")
        .arguments(arguments)
        .variable("DEBIAN_FRONTEND", "noninteractive")
        // A service that starts by itself would hold ports and sockets the tests do not know of.
        .variable("RUNLEVEL", "1")
        .run()
}

/// The packages of files that are not there, each once.
fn missing(exists: impl Fn(&str) -> bool) -> Vec<&'static str> {
    let mut packages: Vec<&str> = Vec::new();
    for (path, package) in PACKAGES {
        if !exists(path) && !packages.contains(&package) {
            packages.push(package);
        }
    }
    packages
}

/// Where this machine gets its own Debian from: the newer ones are there too.
pub(super) fn mirror() -> Result<String, String> {
    if let Some(mirror) = main_archive(&sources()?) {
        return Ok(mirror);
    }
    // Nothing is said of an archive whose lists were never fetched, or were removed to save space.
    Program::new("apt-get", "a Debian system").arguments(["update", "--quiet"]).run()?;
    main_archive(&sources()?).ok_or_else(|| {
        "none of apt's sources on this machine is Debian's archive; newer engines come from it".to_owned()
    })
}

/// apt's own account of its sources, however they are written down: a label and an address in each line.
fn sources() -> Result<String, String> {
    Program::new("apt-get", "a Debian system")
        .arguments(["indextargets", "--format", "$(LABEL) $(REPO_URI)", "Created-By: Packages"])
        .output()
}

/// The address of Debian's archive among these lines; security updates and backports have other labels.
fn main_archive(lines: &str) -> Option<String> {
    let mut sources = lines.lines().filter_map(|line| line.rsplit_once(' '));
    sources.find(|(label, _)| *label == "Debian").map(|(_, address)| address.to_owned())
}

#[cfg(test)]
mod tests {
    use super::{main_archive, missing};

    #[test]
    fn the_archive_is_found_among_other_sources() {
        let lines = "Tools Inc. https://tools.example/apt/\nDebian Backports http://mirror.example/backports/\n\
                     Debian-Security http://mirror.example/security/\nDebian http://mirror.example/debian/\n\
                     Debian http://other.example/debian/\n";
        assert_eq!(main_archive(lines).as_deref(), Some("http://mirror.example/debian/"));
    }

    #[test]
    fn an_archive_of_which_nothing_was_fetched_is_none() {
        assert_eq!(main_archive(" http://mirror.example/debian/\n"), None);
        assert_eq!(main_archive(""), None);
    }

    #[test]
    fn a_missing_program_asks_for_its_package_once() {
        assert_eq!(missing(|_| true), Vec::<&str>::new());
        assert_eq!(
            missing(|path| !path.contains("docker")),
            ["docker.io", "docker-registry", "docker-compose"]
        );
        assert_eq!(missing(|path| !path.ends_with("/ctr")), ["containerd"]);
    }
}
