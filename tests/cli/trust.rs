//! `dockless trust` with a node that uses TLS.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dockless_runtime::disk::{Disk as _, RealDisk, read_file, write_file_durable};
use dockless_testkit::Process;
use dockless_testkit::command::{CommandResult, on, run};
use dockless_testkit::process::{Options, free_port};

/// The text of a file below `root`, if it exists.
fn text(root: &Path, path: &str) -> Option<String> {
    read_file(&RealDisk, &root.join(path), 1 << 20).ok().map(|bytes| String::from_utf8(bytes).unwrap())
}

/// Whether a directory is empty or missing.
fn is_empty(path: &Path) -> bool {
    RealDisk.list(path).unwrap().is_empty()
}

/// Runs `dockless trust HOST` with `root` as the root directory.
fn trust(host: &str, root: &Path, further: &[&str]) -> CommandResult {
    run(&[&["trust", host, "--root", root.to_str().unwrap()], further].concat())
}

#[test]
fn the_certificate_authority_is_installed_and_removed() {
    let node = Process::start(&Options::default());
    let status = on(&node.data(), &["status", "--json"]).expect(0).json();
    let (pem, fingerprint) =
        (status["trust"]["pem"].as_str().unwrap(), status["trust"]["fingerprint"].as_str().unwrap());
    let root = tempfile::tempdir().unwrap();
    let host = node.address().to_string();
    let written = trust(&host, root.path(), &["--fingerprint", fingerprint]).expect(0);
    assert!(written.stdout.contains(fingerprint) && !written.stdout.contains("BEGIN CERTIFICATE"));
    for client in ["docker", "containers", "containerd"] {
        let path = format!("etc/{client}/certs.d/{host}/ca.crt");
        assert_eq!(text(root.path(), &path).as_deref(), Some(pem), "{client}");
    }
    assert!(text(root.path(), &format!("etc/containerd/certs.d/{host}/hosts.toml")).unwrap().contains(&host));
    assert!(trust(&host, root.path(), &["--yes"]).expect(0).stdout.ends_with("Nothing to do.\n"));
    let undone = trust(&host, root.path(), &["--undo", "--yes", "--json"]).expect(0).json();
    assert_eq!(undone["files"].as_array().unwrap().len(), 4);
    assert!(is_empty(root.path()));
    let _ = trust(&host, root.path(), &["--undo", "--yes"]).expect(3);
}

#[test]
fn without_a_terminal_a_flag_must_confirm_the_changes() {
    let (node, root) = (Process::start(&Options::default()), tempfile::tempdir().unwrap());
    let host = node.address().to_string();
    trust(&host, root.path(), &[]).expect(2).assert_stderr("--yes");
    assert!(is_empty(root.path()));
    let _ = trust(&host, root.path(), &["--dry-run"]).expect(0);
    assert!(is_empty(root.path()));
}

#[test]
fn a_flag_adds_names_to_the_certificate() {
    let arguments = ["--tls-name", "192.0.2.7", "--tls-name", "hub.lan"].map(str::to_owned).to_vec();
    let node = Process::start(&Options { arguments, ..Options::default() });
    let pem = text(&node.data(), "keys/leaf.pem").unwrap();
    let certificate = pem.split("-----").nth(2).unwrap().replace('\n', "");
    let certificate = STANDARD.decode(certificate).unwrap();
    for name in [&[192, 0, 2, 7][..], b"hub.lan"] {
        assert!(certificate.windows(name.len()).any(|part| part == name), "{name:?}");
    }
}

#[test]
fn an_unexpected_certificate_authority_is_rejected() {
    let node = Process::start(&Options::default());
    let root = tempfile::tempdir().unwrap();
    let host = node.address().to_string();
    let wrong = "00:".repeat(31) + "00";
    trust(&host, root.path(), &["--fingerprint", &wrong]).expect(1).assert_stderr("another authority");
    trust(&host, root.path(), &[]).expect(2).assert_stderr("--yes");
    let shown = trust(&host, root.path(), &["--dry-run", "--json"]).expect(0).json();
    assert_eq!(
        (shown["written"].as_bool(), shown["files"][0]["change"].as_str()),
        (Some(false), Some("create"))
    );
    assert!(is_empty(root.path()));
}

#[test]
fn a_server_without_tls_or_without_response_is_rejected() {
    let node = Process::start(&Options { arguments: vec!["--plain-http".to_owned()], ..Options::default() });
    let root = tempfile::tempdir().unwrap();
    trust(&node.address().to_string(), root.path(), &["--yes"]).expect(4).assert_stderr("does not speak TLS");
    trust(&format!("127.0.0.1:{}", free_port()), root.path(), &["--yes"])
        .expect(4)
        .assert_stderr("cannot connect");
    trust("../x", root.path(), &["--yes"]).expect(2).assert_stderr("HOST:PORT");
}

#[test]
fn files_of_other_programs_are_kept() {
    let node = Process::start(&Options::default());
    let root = tempfile::tempdir().unwrap();
    let host = node.address().to_string();
    let path = format!("etc/docker/certs.d/{host}/ca.crt");
    let theirs = root.path().join(&path);
    RealDisk.create_dir_all(theirs.parent().unwrap()).unwrap();
    write_file_durable(&RealDisk, &theirs, b"theirs", false).unwrap();
    trust(&host, root.path(), &["--yes"]).expect(1).assert_stderr("not overwritten");
    assert_eq!(text(root.path(), &path).as_deref(), Some("theirs"));
    let _ = trust(&host, root.path(), &["--yes", "--only", "podman"]).expect(0);
}

#[test]
fn trust_and_mirror_setup_work_together_in_either_order() {
    let node = Process::start(&Options::default());
    let host = node.address().to_string();
    let (url, own) = (format!("https://{host}"), format!("etc/containerd/certs.d/{host}/hosts.toml"));
    for (arguments, path) in [
        (["containerd", "--node", &url], "etc/containerd/certs.d/docker.io/hosts.toml"),
        (["containerd", "--registry", &host], &own),
        (["buildkit", "--node", &url], "etc/buildkit/buildkitd.toml"),
    ] {
        for trusts_first in [true, false] {
            let directory = tempfile::tempdir().unwrap();
            let root = directory.path();
            let setup =
                [&["mirror", "setup", "--yes", "--root", root.to_str().unwrap(), "--for"], &arguments[..]]
                    .concat();
            let names_authority = || text(root, path).unwrap().contains(&format!("certs.d/{host}/ca.crt"));
            if trusts_first {
                trust(&host, root, &["--yes"]).expect(0);
            }
            run(&setup).expect(0);
            assert_eq!(names_authority(), trusts_first, "{path}");
            trust(&host, root, &["--yes"]).expect(0);
            assert!(names_authority(), "{path}");
            assert!(run(&setup).expect(0).stdout.ends_with("Nothing to do.\n"), "{path}");
            trust(&host, root, &["--undo", "--yes"]).expect(0);
            assert!(!names_authority(), "{path}");
        }
    }
}
