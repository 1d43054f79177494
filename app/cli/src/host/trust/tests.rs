//! Tests of the files that `dockless trust` writes and restores, in a temporary root directory.

use std::path::Path;

use clap::Parser as _;
use dockless_runtime::disk::{self, Disk as _, RealDisk};

use super::*;
use crate::host::client_files::UserDirectories;

const PEM: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";

/// The files for `reg.example.org:5000`, relative to the root directory.
const WRITTEN: [&str; 4] = [
    "etc/containerd/certs.d/reg.example.org:5000/ca.crt",
    "etc/containerd/certs.d/reg.example.org:5000/hosts.toml",
    "etc/containers/certs.d/reg.example.org:5000/ca.crt",
    "etc/docker/certs.d/reg.example.org:5000/ca.crt",
];

/// A machine in a temporary directory.
struct Sandbox(tempfile::TempDir);

impl Sandbox {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn machine(&self) -> Machine<'_> {
        Machine { disk: &RealDisk, root: self.0.path(), shared: true, user: None }
    }

    fn trust(&self, arguments: &[&str]) -> Trust {
        let root = self.0.path().to_str().unwrap();
        let line =
            ["trust", "reg.example.org:5000", "--root", root].into_iter().chain(arguments.iter().copied());
        TrustLine::try_parse_from(line).unwrap().trust
    }

    fn establish(&self, pem: &str, arguments: &[&str]) -> Result<(), Failure> {
        self.trust(arguments).establish(&self.machine(), &authority_of(pem), &mut Vec::new())
    }

    fn undo(&self) -> Result<(), Failure> {
        self.trust(&["--undo", "--yes"]).take_back(&self.machine(), &mut Vec::new())
    }

    fn put(&self, path: &str, text: &str) {
        let path = self.0.path().join(path);
        RealDisk.create_dir_all(path.parent().unwrap()).unwrap();
        disk::write_file_durable(&RealDisk, &path, text.as_bytes(), false).unwrap();
    }

    fn text(&self, path: &str) -> Option<String> {
        self.machine().text(&self.0.path().join(path)).unwrap()
    }

    /// All files below the root directory, sorted.
    fn files(&self) -> Vec<String> {
        let mut files = Vec::new();
        let mut open = vec![self.0.path().to_owned()];
        while let Some(directory) = open.pop() {
            for entry in RealDisk.list(&directory).unwrap() {
                let path = directory.join(&entry.name);
                if entry.is_dir {
                    open.push(path);
                } else {
                    files.push(path.strip_prefix(self.0.path()).unwrap().to_str().unwrap().to_owned());
                }
            }
        }
        files.sort();
        files
    }
}

/// Parses the arguments without the rest of the command line.
#[derive(clap::Parser)]
struct TrustLine {
    #[command(flatten)]
    trust: Trust,
}

#[test]
fn the_authority_is_written_for_all_clients() {
    let sandbox = Sandbox::new();
    sandbox.establish(PEM, &["--yes"]).unwrap();
    let mut expected = WRITTEN.to_vec();
    expected.insert(3, "etc/dockless/trust/reg.example.org:5000.json");
    expected.sort_unstable();
    assert_eq!(sandbox.files(), expected);
    assert_eq!(sandbox.text(WRITTEN[3]).as_deref(), Some(PEM));
    let hosts = sandbox.text(WRITTEN[1]).unwrap();
    let hosts: toml::Table = hosts.parse().unwrap();
    assert_eq!(hosts["server"].as_str(), Some("https://reg.example.org:5000"));
    let authority = "/etc/containerd/certs.d/reg.example.org:5000/ca.crt";
    assert_eq!(hosts["ca"].as_str(), Some(authority), "`server` must also have the certificate");
    let host = &hosts["host"]["https://reg.example.org:5000"];
    assert_eq!(host["ca"].as_str(), Some(authority));
    assert_eq!(host["capabilities"].as_array().unwrap().len(), 3);
}

#[test]
fn without_root_only_the_clients_of_the_user_are_configured() {
    let sandbox = Sandbox::new();
    let user = UserDirectories { config: "/home/you/xdg".into(), dot_config: "/home/you/.config".into() };
    let machine = Machine { shared: false, user: Some(user), ..sandbox.machine() };
    let trust = sandbox.trust(&["--yes"]);
    let mut said = Vec::new();
    trust.establish(&machine, &authority_of(PEM), &mut said).unwrap();
    let expected = [
        "home/you/.config/containers/certs.d/reg.example.org:5000/ca.crt",
        "home/you/xdg/containerd/certs.d/reg.example.org:5000/ca.crt",
        "home/you/xdg/containerd/certs.d/reg.example.org:5000/hosts.toml",
        "home/you/xdg/docker/certs.d/reg.example.org:5000/ca.crt",
        "home/you/xdg/dockless/trust/reg.example.org:5000.json",
    ];
    assert_eq!(sandbox.files(), expected);
    assert!(String::from_utf8(said).unwrap().contains("`sudo dockless trust reg.example.org:5000`"));
    sandbox.trust(&["--undo", "--yes"]).take_back(&machine, &mut Vec::new()).unwrap();
    assert_eq!(sandbox.files(), Vec::<String>::new());
}

#[test]
fn names_of_images_may_omit_the_https_port() {
    let sandbox = Sandbox::new();
    let root = sandbox.0.path().to_str().unwrap();
    let line =
        ["trust", "reg.example.org:443", "--root", root, "--yes", "--only", "docker", "--only", "containerd"];
    let trust = TrustLine::try_parse_from(line).unwrap().trust;
    trust.establish(&sandbox.machine(), &authority_of(PEM), &mut Vec::new()).unwrap();
    for name in ["reg.example.org", "reg.example.org:443"] {
        for file in [
            "docker/certs.d/NAME/ca.crt",
            "containerd/certs.d/NAME/ca.crt",
            "containerd/certs.d/NAME/hosts.toml",
        ] {
            let path = format!("etc/{}", file.replace("NAME", name));
            assert!(sandbox.text(&path).is_some(), "{path}");
        }
    }
}

#[test]
fn clients_of_other_users_can_read_the_files() {
    let sandbox = Sandbox::new();
    sandbox.establish(PEM, &["--yes"]).unwrap();
    let mode = |path: &str| rustix::fs::stat(sandbox.0.path().join(path)).unwrap().st_mode & 0o777;
    assert_eq!(mode("etc"), 0o755);
    assert_eq!(mode("etc/docker/certs.d/reg.example.org:5000"), 0o755);
    assert_eq!(mode(WRITTEN[3]) & 0o444, 0o444);
}

#[test]
fn undo_removes_exactly_what_was_written() {
    let sandbox = Sandbox::new();
    sandbox.put("etc/docker/daemon.json", "{}");
    sandbox.put("etc/containerd/certs.d/other:5000/ca.crt", "theirs");
    let before = sandbox.files();
    sandbox.establish(PEM, &["--yes"]).unwrap();
    sandbox.undo().unwrap();
    assert_eq!(sandbox.files(), before);
    assert!(RealDisk.stat(&sandbox.0.path().join("etc/containers")).is_err());
    assert!(RealDisk.stat(&sandbox.0.path().join("etc/dockless")).is_err());
    assert!(RealDisk.stat(&sandbox.0.path().join("etc/docker/certs.d")).is_err());
    assert_eq!(sandbox.undo().unwrap_err().exit, Exit::NotFound);
}

#[test]
fn a_file_of_another_program_is_never_overwritten() {
    let sandbox = Sandbox::new();
    sandbox.put(WRITTEN[1], "server = \"https://mirror\"\n");
    let failure = sandbox.establish(PEM, &["--yes"]).unwrap_err();
    assert!(
        failure.message.contains("hosts.toml") && failure.message.contains("not overwritten"),
        "{failure:?}"
    );
    assert_eq!(sandbox.files(), [WRITTEN[1]]);
    sandbox.establish(PEM, &["--yes", "--only", "docker"]).unwrap();
    assert_eq!(sandbox.text(WRITTEN[3]).as_deref(), Some(PEM));
    assert_eq!(sandbox.text(WRITTEN[1]).as_deref(), Some("server = \"https://mirror\"\n"));
}

#[test]
fn an_equal_file_of_another_program_is_not_recorded() {
    let sandbox = Sandbox::new();
    sandbox.put(WRITTEN[3], PEM);
    sandbox.establish(PEM, &["--yes"]).unwrap();
    sandbox.undo().unwrap();
    assert_eq!(sandbox.files(), [WRITTEN[3]]);
}

#[test]
fn own_files_are_replaced_for_a_new_authority() {
    let sandbox = Sandbox::new();
    sandbox.establish(PEM, &["--yes"]).unwrap();
    let renewed = PEM.replace("AAAA", "BBBB");
    sandbox.establish(&renewed, &["--yes"]).unwrap();
    assert_eq!(sandbox.text(WRITTEN[3]), Some(renewed));
    sandbox.undo().unwrap();
    assert_eq!(sandbox.files(), Vec::<String>::new());
}

#[test]
fn undo_keeps_a_file_that_was_changed_later() {
    let sandbox = Sandbox::new();
    sandbox.establish(PEM, &["--yes"]).unwrap();
    sandbox.put(WRITTEN[1], "edited");
    sandbox.undo().unwrap();
    assert_eq!(sandbox.files(), [WRITTEN[1]]);
}

#[test]
fn a_matching_fingerprint_replaces_the_confirmation() {
    let sandbox = Sandbox::new();
    let trust = sandbox.trust(&["--fingerprint", "SHA256:AB:CD"]);
    let mut authority = certificate_of("sha256:abcd");
    assert!(trust.check_fingerprint(&authority).is_ok() && trust.consent("?").is_ok());
    authority.fingerprint = "sha256:abce".to_owned();
    assert!(trust.check_fingerprint(&authority).unwrap_err().message.contains("sha256:abce"));
}

#[test]
fn the_diff_shows_added_and_removed_lines() {
    let files = [
        PlannedFile { path: Path::new("/a").into(), change: Change::Create, content: "x\ny\n".into() },
        PlannedFile {
            path: Path::new("/b").into(),
            change: Change::Replace("old\n".into()),
            content: "new\n".into(),
        },
        PlannedFile { path: Path::new("/c").into(), change: Change::Keep, content: "z\n".into() },
        PlannedFile { path: Path::new("/d").into(), change: Change::Create, content: "x\ny\n".into() },
    ];
    let expected =
        "/a (new)\n+ x\n+ y\n/b (changed)\n- old\n+ new\n  /c (already there)\n/d (new)\n  as /a\n";
    assert_eq!(client_files::diff(&files), expected);
}

/// An authority with this certificate.
fn authority_of(pem: &str) -> Authority {
    Authority { pem: pem.to_owned(), ..certificate_of("sha256:00") }
}

/// An authority with this fingerprint.
fn certificate_of(fingerprint: &str) -> Authority {
    Authority {
        subject: String::new(),
        not_before: String::new(),
        not_after: String::new(),
        fingerprint: fingerprint.to_owned(),
        pem: String::new(),
        constrained_pem: None,
    }
}

#[test]
fn programs_in_go_get_the_constrained_authority_or_a_flag() {
    let sandbox = Sandbox::new();
    let authority = Authority { constrained_pem: Some("constrained".to_owned()), ..authority_of(PEM) };
    let establish = |arguments: &[&str]| {
        let mut said = Vec::new();
        sandbox.trust(arguments).establish(&sandbox.machine(), &authority, &mut said)?;
        Ok::<_, Failure>(String::from_utf8(said).unwrap())
    };
    let [helm, crane, curl] = ["helm COMMAND --ca-file /", "SSL_CERT_FILE=/", "curl --cacert /"]
        .map(|start| format!("  {start}{}", WRITTEN[2]));
    let said = establish(&["--yes"]).unwrap();
    assert!([&helm, &crane, &curl].iter().all(|line| said.contains(*line)), "{said}");
    assert!(establish(&["--yes", "--only", "go"]).unwrap_err().message.contains("cannot be configured"));

    sandbox.put("etc/ssl/certs/ca-certificates.crt", "theirs");
    let said = establish(&["--yes"]).unwrap();
    assert!(said.contains(&curl) && !said.contains(&helm), "{said}");
    assert_eq!(sandbox.text("etc/ssl/certs/dockless-reg.example.org:5000").as_deref(), Some("constrained"));
    sandbox.undo().unwrap();
    assert_eq!(sandbox.files(), ["etc/ssl/certs/ca-certificates.crt"]);
}

#[test]
fn a_link_out_of_the_root_directory_is_not_followed() {
    let (sandbox, outside) = (Sandbox::new(), Sandbox::new());
    sandbox.put("etc/ssl/openssl.cnf", "");
    rustix::fs::symlink(outside.0.path(), sandbox.0.path().join("etc/ssl/certs")).unwrap();
    let authority = Authority { constrained_pem: Some("constrained".to_owned()), ..authority_of(PEM) };
    sandbox.trust(&["--yes"]).establish(&sandbox.machine(), &authority, &mut Vec::new()).unwrap();
    assert_eq!(outside.files(), Vec::<String>::new());
}
