//! A node never loses its logins unnoticed.
#![expect(clippy::disallowed_methods, reason = "files and pipes of real processes")]

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use dockless_testkit::command::{CommandResult, on};
use dockless_testkit::process::{Options, free_port};
use dockless_testkit::{ImageBuilder, Process};
use rustix::process::Signal;

/// The output of `htpasswd -nbB -C 4 you secret`.
const USERS: &str = "you:$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\n";

fn options(arguments: &[&str]) -> Options {
    Options { arguments: arguments.iter().map(|word| (*word).to_owned()).collect(), ..Options::default() }
}

fn refused_start(data: &Path, arguments: &[&str]) -> CommandResult {
    on(data, &[&["serve", "--listen", &format!("127.0.0.1:{}", free_port())], arguments].concat()).expect(2)
}

async fn anonymous_push(node: &Process) -> u16 {
    node.client().post("/v2/team/app/blobs/uploads/").send().await.status
}

/// Creates a named pipe, into which another process writes `text` once.
fn pipe(directory: &Path, text: &str) -> (String, std::process::Child) {
    let path = directory.join(format!("pipe-{}", text.len())).display().to_string();
    assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
    let writer = Command::new("sh").args(["-c", r#"printf %s "$1" > "$0""#, &path, text]).spawn().unwrap();
    (path, writer)
}

#[tokio::test]
async fn a_pipe_is_read_or_refused_but_never_empty() {
    let home = tempfile::tempdir().unwrap();
    let (settings, mut writer) = pipe(home.path(), "access.accounts = true");
    let node = Process::start(&options(&["--config", &settings]));
    assert!(writer.wait().unwrap().success());
    assert_eq!(anonymous_push(&node).await, 401);
    node.signal(Signal::HUP);
    let _ = node.stderr_line("can be read only once");

    let data = home.path().join("data");
    let (empty, mut writer) = pipe(home.path(), "\n");
    refused_start(&data, &["--config", &empty]).assert_stderr("the pipe is empty");
    assert!(writer.wait().unwrap().success());
    refused_start(&data, &["--htpasswd", &empty]).assert_stderr("it is a pipe");
    on(&node.data(), &["import", &empty]).expect(1).assert_stderr("it is a pipe");
}

#[tokio::test]
async fn a_restored_node_starts_without_logins_only_on_request() {
    let home = tempfile::tempdir().unwrap();
    let (users, backup, data) =
        (home.path().join("users"), home.path().join("backup"), home.path().join("data"));
    std::fs::write(&users, USERS).unwrap();
    let logins = ["--htpasswd", users.to_str().unwrap()];
    let node = Process::start(&options(&logins));
    node.client()
        .with_basic("you", "secret")
        .push_image("you/app", Some("1"), &ImageBuilder::new(1).build())
        .await;
    on(&node.data(), &["backup", backup.to_str().unwrap()]).expect(0);
    on(&data, &["restore", backup.to_str().unwrap()]).expect(0);
    refused_start(&data, &[]).assert_stderr("was last used with `access.htpasswd`");
    refused_start(&data, &[&logins[..], &["--open"]].concat()).assert_stderr("remove `access.open`");

    // Earlier releases kept no record.
    std::fs::remove_file(data.join("keys/protection")).unwrap();
    refused_start(&data, &[]).assert_stderr("--open");

    let mut directory = Arc::new(home);
    for (arguments, status) in [(&["--open"][..], 202), (&[], 202), (&["--accounts"], 401)] {
        let node = Process::start_in(directory, &options(arguments));
        assert_eq!(anonymous_push(&node).await, status, "{arguments:?}");
        directory = node.stop().1;
    }
    refused_start(&data, &[]).assert_stderr("`access.accounts`");
    let _ =
        Process::start_in(directory, &options(&logins)).stderr_line("the last start had `access.accounts`");
}

#[tokio::test]
async fn the_password_file_undoes_no_revocation() {
    let home = tempfile::tempdir().unwrap();
    let users = home.path().join("users");
    std::fs::write(&users, USERS).unwrap();
    let node = Process::start(&options(&["--accounts", "--htpasswd", users.to_str().unwrap()]));
    let (data, client) = (node.data(), node.client().with_basic("you", "secret"));
    on(&data, &["user", "add", "you"]).expect(0);
    for command in ["rm", "password"] {
        on(&data, &["user", command, "you"]).expect(1).assert_stderr("is in the password file");
    }
    for (disabled, status) in [("true", 401), ("false", 202)] {
        on(&data, &["user", "set", "you", "--disabled", disabled]).expect(0);
        let _ = client.post("/v2/team/app/blobs/uploads/").send().await.expect(status);
    }
    std::fs::write(&users, "").unwrap();
    on(&data, &["user", "rm", "you"]).expect(0);
}

#[tokio::test]
async fn a_wildcard_publishes_no_snapshot_and_is_named_at_the_start() {
    let node = Process::start(&options(&["--accounts"]));
    let added = on(&node.data(), &["user", "add", "root", "--administrator", "--json"]).expect(0).json();
    let root = node.client().with_basic("root", added["password"].as_str().unwrap());
    on(&node.data(), &["public", "add", "**"]).expect(0);
    for (repository, status) in [("team/app", 200), ("volumes/db", 401), ("s3/photos", 401)] {
        root.push_image(repository, Some("1"), &ImageBuilder::new(1).build()).await;
        let _ = node.client().get(&format!("/v2/{repository}/manifests/1")).send().await.expect(status);
    }
    let catalog = node.client().get("/v2/_catalog").send().await.expect(200).json();
    assert_eq!(catalog["repositories"], serde_json::json!(["team/app"]));
    let node = Process::start_in(node.stop().1, &options(&["--accounts"]));
    for fix in ["add `volumes/**`", "add `s3/**`"] {
        assert!(node.stderr_line(fix).contains("`**` in the public repositories"));
    }
}
