//! Accounts, and managing a remote node.
#![expect(clippy::disallowed_methods, reason = "writes the configuration file of another program")]

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dockless_testkit::command::{CommandResult, on, run_with};
use dockless_testkit::process::Options;
use dockless_testkit::{ImageBuilder, Process};
use tempfile::TempDir;

fn node() -> Process {
    Process::start(&Options { arguments: vec!["--accounts".to_owned()], ..Options::default() })
}

/// A home directory with a login, in the format of `docker login`.
fn home(host: &str, login: &str) -> TempDir {
    let home = TempDir::with_prefix("dockless-test-").unwrap();
    let directory = home.path().join(".docker");
    std::fs::create_dir(&directory).unwrap();
    let auth = STANDARD.encode(login);
    let file = format!(r#"{{"auths": {{"{host}": {{"auth": "{auth}"}}}}}}"#);
    std::fs::write(directory.join("config.json"), file).unwrap();
    home
}

#[tokio::test]
async fn a_remote_node_is_managed_with_the_login_of_docker() {
    let node = node();
    let data = node.data();
    let password = on(&data, &["user", "add", "alice", "--json"]).expect(0).json()["password"].clone();
    let address = node.address().to_string();
    let home = home(&address, &format!("alice:{}", password.as_str().unwrap()));
    let home = home.path().to_str().unwrap();
    let remote = |arguments: &[&str]| -> CommandResult {
        run_with(&[("HOME", home)], &[&["--host", &address], arguments].concat())
    };
    let image = ImageBuilder::new(1).layers(1, 1_000).build();
    let archive = format!("{home}/image");
    let other = Process::start(&Options::default());
    other.client().push_image("alice/app", Some("1"), &image).await;
    on(&other.data(), &["export", "alice/app:1", "--to", &archive]).expect(0);
    on(&data, &["import", &archive]).expect(0);

    assert!(remote(&["ls"]).expect(0).stdout.contains("alice/app"));
    let logins = format!("{home}/.docker/config.json");
    run_with(&[("REGISTRY_AUTH_FILE", &logins)], &["--host", &address, "tags", "alice/app"]).expect(0);
    remote(&["tag", "alice/app:1", "stable"]).expect(0);
    assert_eq!(
        remote(&["tags", "alice/app", "--json"]).expect(0).json()["tags"].as_array().unwrap().len(),
        2
    );
    remote(&["rm", "alice/app:stable"]).expect(0);
    assert!(remote(&["inspect", "alice/app:1"]).expect(0).stdout.contains(image.manifest.digest.as_str()));
    remote(&["tags", "bob/app"]).expect(1).assert_stderr("may not pull");
    remote(&["status"]).expect(1).assert_stderr("only administrators");
    remote(&["user", "add", "carol"]).expect(1).assert_stderr("only an administrator");
    remote(&["backup", home]).expect(2).assert_stderr("works on this machine only");
    run_with(&[("HOME", home)], &["--host", &address, "serve"])
        .expect(2)
        .assert_stderr("works on this machine only");
    remote(&["token", "add", "laptop"]).expect(0);
    assert!(remote(&["token", "ls"]).expect(0).stdout.contains("all that the user may"));
    on(&data, &["user", "set", "alice", "--administrator", "true"]).expect(0);
    remote(&["status"]).expect(0);
    assert!(remote(&["user", "ls"]).expect(0).stdout.contains("administrator"));
}

#[tokio::test]
async fn organisations_and_public_repositories_are_managed() {
    let node = node();
    let data = node.data();
    on(&data, &["user", "add", "alice"]).expect(0).assert_stderr("shown only now");
    on(&data, &["org", "add", "acme", "--owner", "alice"]).expect(0);
    on(&data, &["user", "add", "bob"]).expect(0);
    on(&data, &["org", "member", "acme", "bob"]).expect(0);
    on(&data, &["org", "team", "acme", "web", "--member", "bob", "--grant", "acme/web/**=push"]).expect(0);
    on(&data, &["org", "team", "acme", "web", "--grant", "other/**=push"])
        .expect(1)
        .assert_stderr("not among the repositories");
    let listed = on(&data, &["org", "ls"]).expect(0).stdout;
    assert!(listed.contains("alice (owner), bob") && listed.contains("acme/web/**=push"), "{listed}");
    on(&data, &["public", "add", "acme/**"]).expect(0);
    assert_eq!(on(&data, &["public", "ls"]).expect(0).stdout, "acme/**\n");
    on(&data, &["public", "rm", "acme/**"]).expect(0);
    on(&data, &["token", "add", "ci", "--for", "acme", "--robot"])
        .expect(1)
        .assert_stderr("say what the robot may do");
    on(&data, &["token", "add", "ci", "--for", "acme", "--robot", "--grant", "acme/**=own"]).expect(2);
    on(&data, &["user", "rm", "nobody"]).expect(3).assert_stderr("no user nobody");
    let open = Process::start(&Options::default());
    on(&open.data(), &["user", "ls"]).expect(3).assert_stderr("access.accounts");
}

#[tokio::test]
async fn a_remote_command_may_do_what_its_user_may() {
    let node = node();
    let (data, address) = (node.data(), node.address().to_string());
    let mut homes = Vec::new();
    for name in ["alice", "puller", "pusher", "deleter", "eve"] {
        let password = on(&data, &["user", "add", name, "--json"]).expect(0).json()["password"].clone();
        homes.push((name, home(&address, &format!("{name}:{}", password.as_str().unwrap()))));
    }
    on(&data, &["org", "add", "acme", "--owner", "alice"]).expect(0);
    for (member, permission) in [("puller", "pull"), ("pusher", "push"), ("deleter", "delete")] {
        on(&data, &["org", "member", "acme", member]).expect(0);
        let grant = format!("acme/app={permission}");
        on(&data, &["org", "team", "acme", permission, "--member", member, "--grant", &grant]).expect(0);
    }
    let (image, other) = (ImageBuilder::new(1).layers(1, 1_000).build(), Process::start(&Options::default()));
    other.client().push_image("acme/app", Some("1"), &image).await;
    let archive = homes[0].1.path().join("image").display().to_string();
    on(&other.data(), &["export", "acme/app:1", "--to", &archive]).expect(0);
    on(&data, &["import", &archive]).expect(0);
    // Whether they list and read, set a tag, delete, and manage the organisation.
    let expected = [
        ("puller", [true, false, false, false]),
        ("pusher", [true, true, false, false]),
        ("deleter", [true, true, true, false]),
        ("alice", [true, true, true, true]),
        ("eve", [false; 4]),
    ];
    for (name, rights) in expected {
        let home = homes.iter().find(|(user, _)| *user == name).unwrap().1.path().to_str().unwrap();
        let remote =
            |arguments: &[&str]| run_with(&[("HOME", home)], &[&["--host", &address], arguments].concat());
        on(&data, &["tag", "acme/app:1", "old"]).expect(0);
        let done = |arguments: &[&str]| remote(arguments).code == Some(0);
        let found = [
            done(&["tags", "acme/app"]),
            done(&["tag", "acme/app:1", "new"]),
            done(&["rm", "acme/app:old"]),
            done(&["org", "member", "acme", "puller"]),
        ];
        assert_eq!(found, rights, "{name}");
        for list in ["ls", "du", "changes"] {
            let listed = remote(&[list]).expect(0);
            assert_eq!(listed.stdout.contains("acme/app"), rights[0], "{name}: {list}: {}", listed.stdout);
        }
        if !rights[0] {
            let refusal = |repository: &str| {
                remote(&["gc", "--dry-run", repository]).expect(1).stderr.replace(repository, "NAME")
            };
            assert_eq!(refusal("acme/app"), refusal("acme/none"));
        }
    }
}

#[test]
fn what_passes_to_the_next_owner_of_a_name_is_named() {
    use dockless_testkit::machine::{Kind, Machine};
    let node = Machine::new(Kind::Cluster)
        .configured("access.accounts = true\naccess.administrators = ['sam']")
        .started();
    node.add_user("root");
    node.add_user("sam");
    node.ok("public add sam/**");
    let removed = node.run(&["user", "rm", "sam"]).expect(0);
    node.run(&["user", "add", "sam"]).expect(1).assert_stderr("the name sam is reserved");
    for changed in [removed, node.run(&["user", "add", "sam", "--take-over"]).expect(0)] {
        changed.assert_stderr("sam/** stays public");
        changed.assert_stderr("`access.administrators` names sam");
    }
}
