//! A node never loses its logins unnoticed.
#![expect(clippy::disallowed_methods, reason = "files and pipes of real processes")]

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use dockless_testkit::command::{CommandResult, on};
use dockless_testkit::machine::Kind;
use dockless_testkit::process::{Options, free_port};
use dockless_testkit::{ImageBuilder, Machine, Process};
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
    assert_eq!(anonymous_push(&Process::start_in(directory, &options(&logins))).await, 401);
}

#[tokio::test]
async fn without_logins_a_node_listens_only_on_loopback() {
    let (home, wide) = (tempfile::tempdir().unwrap(), format!("0.0.0.0:{}", free_port()));
    let data = home.path().join("data");
    let of_objects = home.path().join("objects.toml");
    std::fs::write(&of_objects, format!("s3.listen = ['{wide}']")).unwrap();
    for arguments in [
        &["--listen", &wide][..],
        &["--listen", &wide, "--open"],
        &["--config", of_objects.to_str().unwrap()],
    ] {
        let refusal = refused_start(&data, arguments);
        for part in [&wide, "`--accounts`", "`--trusted-network`"] {
            refusal.assert_stderr(part);
        }
    }
    let mut directory = Arc::new(home);
    for (arguments, status) in
        [(&["--trusted-network"][..], 202), (&["--trusted-network", "--accounts"], 401)]
    {
        let node = Process::start_in(directory, &options(&[&["--listen", &wide], arguments].concat()));
        assert_eq!(anonymous_push(&node).await, status);
        directory = node.stop().1;
    }
    // It drops no logins.
    refused_start(&data, &["--listen", &wide, "--trusted-network"]).assert_stderr("was last used with");
}

/// A node whose file has a password file, a rule that grants its user `docs/**`, and immutable tags.
fn protected(kind: Kind) -> (Machine, String) {
    let mut machine = Machine::new(kind);
    let logins = format!("access.htpasswd = '{}'\n", machine.write("users", USERS));
    let rules =
        "access.rules = [{ users = ['you'], repositories = ['docs/**'], actions = ['pull', 'push'] }]\n";
    machine.configure(&format!("{logins}{rules}tags.immutable = [{{ repositories = '**', tags = 'v*' }}]"));
    (machine.started(), logins)
}

async fn push_of_user(machine: &Machine, repository: &str) -> u16 {
    let client = machine.client().with_basic("you", "secret");
    client.post(&format!("/v2/{repository}/blobs/uploads/")).send().await.status
}

#[tokio::test]
async fn without_its_last_rule_a_password_file_grants_nothing() {
    let (mut machine, logins) = protected(Kind::Swarm);
    assert_eq!((push_of_user(&machine, "docs/a").await, push_of_user(&machine, "prod/a").await), (202, 403));
    machine.configure(&logins);
    machine.process().signal(Signal::HUP);
    let _ = machine.process().stderr_line("read the configuration again");
    for _ in 0..2 {
        assert_eq!(
            (push_of_user(&machine, "docs/a").await, push_of_user(&machine, "prod/a").await),
            (403, 403)
        );
        assert!(machine.ok("status").to_string().contains("may do nothing"));
        machine.stop();
        machine.start();
    }

    // The same holds for the settings.
    machine.wipe();
    machine.configure(&format!("access.htpasswd = '{}'", machine.write("users", USERS)));
    machine.start();
    let rule = "access.rules = [{ users = ['you'], repositories = ['prod/**'], actions = ['push'] }]";
    for (settings, status) in [("# none", 202), (rule, 202), ("# none", 403), ("# none", 403), (rule, 202)] {
        machine.ok(&format!("settings apply --yes {}", machine.write("settings.toml", settings)));
        assert_eq!(push_of_user(&machine, "prod/a").await, status, "{settings}");
    }
    machine.ok("settings undo --yes");
    assert_eq!(push_of_user(&machine, "prod/a").await, 403);
}

#[tokio::test]
async fn a_start_that_lacks_a_protection_is_refused_unless_it_was_removed() {
    let (mut machine, _) = protected(Kind::Swarm);
    let home = tempfile::tempdir().unwrap();
    let path = |name: &str| home.path().join(name).display().to_string();
    machine.run(&["backup", &path("backup")]).expect(0);
    machine.stop();
    let (users, restored) = (machine.write("users", USERS), home.path().join("data"));
    on(&restored, &["restore", &path("backup")]).expect(0);
    std::fs::write(path("other.toml"), "log.level = 'info'").unwrap();
    let lacking = "was last used with `access.rules`, `tags.immutable`, which this start lacks";
    refused_start(&machine.data(), &["--htpasswd", &users]).assert_stderr(lacking);
    let refusal = refused_start(&restored, &["--htpasswd", &users, "--config", &path("other.toml")]);
    refusal.assert_stderr(lacking);

    let (_, variables) = refusal.stderr.split_once("start once with ").unwrap();
    let variables = variables.split_whitespace().filter_map(|pair| pair.split_once('='));
    let mut new = Machine { directory: Arc::new(home), ..Machine::new(Kind::Swarm) };
    new.options = options(&["--htpasswd", &users]);
    let mut new = new.with(&Vec::from_iter(variables)).started();
    new.stop();
    new.options.environment.clear();
    new.start();
    assert_eq!(push_of_user(&new, "prod/a").await, 403);
}

#[tokio::test]
async fn a_member_without_the_files_of_the_others_opens_nothing() {
    let (first, logins) = protected(Kind::Cluster);
    let image = ImageBuilder::new(1).build();
    first.client().with_basic("you", "secret").push_image("docs/app", Some("1"), &image).await;
    first.ok("cluster create");
    let bare = Machine::new(Kind::Cluster).started();
    let without_rules = Machine::new(Kind::Cluster).configured(&logins).started();
    for member in [&bare, &without_rules] {
        member.join(&first);
        member.answers("/v2/docs/app/manifests/1", 401).await;
    }
    assert!(bare.ok("status").to_string().contains("password file of the other members"));
    assert_eq!(push_of_user(&without_rules, "prod/a").await, 403);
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
