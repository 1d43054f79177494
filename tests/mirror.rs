//! A node that mirrors another one.

mod attestations;
mod network;
mod prefetch;
mod private;
mod swarm;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use dockless_runtime::Clock as _;
use dockless_runtime::clock::real::RealClock;
use dockless_runtime::disk::{RealDisk, write_file_durable};
use dockless_testkit::command::on;
use dockless_testkit::process::{Options, free_port};
use dockless_testkit::{Client, Image, ImageBuilder, Process};

/// The user `you` with the password `password`, in the format of `htpasswd`.
const USERS: &[u8] = b"you:$2y$05$RrLK8L0CbxICgaGDVH/y8eKnM1/SD8.OlRyHv/jXn0ECr.j.kAzl.\n";

/// A node that mirrors `registry` as docker.io.
fn mirror_of(registry: &Process, further: &[&str]) -> Process {
    let upstream = format!("docker.io=http://{}", registry.address());
    let arguments = [&["--upstream", &upstream], further].concat();
    Process::start(&Options {
        arguments: arguments.into_iter().map(str::to_owned).collect(),
        ..Options::default()
    })
}

/// Writes a configuration file into `directory`, and returns its path.
pub(crate) fn config(directory: &Path, text: &str) -> String {
    let path = directory.join("dockless.toml");
    write_file_durable(&RealDisk, &path, text.as_bytes(), false).unwrap();
    path.display().to_string()
}

async fn pull(client: &Client, prefix: &str, ns: &str, image: &Image) {
    let manifest = client.get(&format!("/v2/{prefix}/manifests/1{ns}")).send().await.expect(200);
    assert_eq!(manifest.body, image.manifest.bytes, "{prefix}{ns}");
    assert_eq!(manifest.header("warning"), None);
    for blob in image.blobs() {
        let got = client.get(&format!("/v2/{prefix}/blobs/{}{ns}", blob.digest)).send().await.expect(200);
        assert!(got.body == blob.bytes, "{prefix}{ns}");
    }
}

#[tokio::test]
async fn a_rejected_password_is_an_outage_and_a_refused_repository_is_not() {
    let directory = tempfile::tempdir().unwrap();
    let (users, password) = (directory.path().join("users"), directory.path().join("password"));
    write_file_durable(&RealDisk, &users, USERS, false).unwrap();
    let rules = "[{ users = ['you'], repositories = ['app'], actions = ['pull', 'push'] }]";
    let registry = Process::start(&Options {
        arguments: vec!["--htpasswd".to_owned(), users.display().to_string()],
        environment: vec![("DOCKLESS_ACCESS_RULES".to_owned(), rules.to_owned())],
        ..Options::default()
    });
    let image = ImageBuilder::new(7).build();
    registry.client().with_login("you", "password").push_image("app", Some("1"), &image).await;
    write_file_durable(&RealDisk, &password, b"password", true).unwrap();
    let text = format!(
        "[[upstream]]\naddress = 'hub=http://{}'\nusername = 'you'\npassword_file = '{}'",
        registry.address(),
        password.display()
    );
    let arguments = vec!["--config".to_owned(), config(directory.path(), &text)];
    let node = Process::start(&Options { arguments, ..Options::default() });
    let message = async |path: &str, status: u16| {
        node.client().get(path).send().await.expect(status).json()["errors"][0]["message"].to_string()
    };
    assert!(message("/v2/hub/other/manifests/1", 403).await.contains("the user you may not read other"));
    assert!(!node.stderr().contains("rejects"), "{}", node.stderr());

    write_file_durable(&RealDisk, &password, b"expired", true).unwrap();
    for path in ["/v2/hub/app/manifests/2", "/v2/hub/app/tags/list"] {
        let message = message(path, 503).await;
        assert!(message.contains("rejects the login of the user you (the user name, password"), "{message}");
    }
    assert!(node.stderr_line("rejects the configured login").contains("WARN"));
    assert_eq!(node.stderr().matches("rejects the configured login").count(), 1);
    assert!(!node.stderr().contains("expired"));

    write_file_durable(&RealDisk, &password, b"password", true).unwrap();
    pull(&node.client(), "hub/app", "", &image).await;
}

#[tokio::test]
async fn all_spellings_work_also_when_the_upstream_is_down() {
    let registry = Process::start(&Options::default());
    let image = ImageBuilder::new(1).layers(2, 300_000).build();
    registry.client().push_image("library/app", Some("1"), &image).await;
    let node = mirror_of(&registry, &[]);
    let client = node.client();
    for (prefix, ns) in [
        ("docker.io/library/app", ""),
        ("docker.io/app", ""),
        ("library/app", "?ns=docker.io"),
        ("library/app", ""),
        ("app", ""),
    ] {
        pull(&client, prefix, ns, &image).await;
    }
    let tags = client.get("/v2/docker.io/library/app/tags/list").send().await.expect(200).json();
    assert_eq!(tags["tags"], serde_json::json!(["1"]));
    drop(registry.kill());
    dockless_testkit::pull(&client, "library/app", "1", &image).await;
    let (_, data) = node.stop();
    let upstream = vec!["--upstream".to_owned(), "docker.io=http://127.0.0.1:1".to_owned()];
    let node = Process::start_in(data, &Options { arguments: upstream, ..Options::default() });
    let stale = node.client().get("/v2/library/app/manifests/1").send().await.expect(200);
    assert_eq!(stale.body, image.manifest.bytes);
    assert!(stale.header("warning").unwrap().contains("does not answer"), "{stale:?}");
    let unknown = node.client().get("/v2/library/app/manifests/2").send().await;
    unknown.expect_error(503, "UNAVAILABLE");
}

#[tokio::test]
async fn pushes_to_a_mirrored_repository_are_rejected() {
    let registry = Process::start(&Options::default());
    let node = mirror_of(&registry, &[]);
    let begun = node.client().post("/v2/docker.io/library/app/blobs/uploads/").send().await;
    begun.expect_error(403, "DENIED");
    let image = ImageBuilder::new(2).build();
    node.client().push_image("library/app", Some("1"), &image).await;
    pull(&node.client(), "library/app", "", &image).await;
}

#[tokio::test]
async fn a_push_keeps_blobs_that_the_client_did_not_send() {
    let registry = Process::start(&Options::default());
    let image = ImageBuilder::new(3).build();
    registry.client().push_image("library/app", Some("1"), &image).await;
    let node = mirror_of(&registry, &[]);
    pull(&node.client(), "library/app", "", &image).await;
    // Like clients, sends only missing blobs.
    for blob in image.blobs() {
        node.client().head(&format!("/v2/library/app/blobs/{}", blob.digest)).send().await.expect(200);
    }
    let put = node.client().push_manifest("library/app", "own", &image.manifest).await;
    assert_eq!(put.header("warning"), None, "nothing is missing");
    drop(registry);
    for blob in image.blobs() {
        let got =
            node.client().get(&format!("/v2/library/app/blobs/{}", blob.digest)).send().await.expect(200);
        assert!(got.body == blob.bytes);
    }
}

#[tokio::test]
async fn in_an_outage_the_cached_tags_are_listed_as_incomplete_also_by_the_next_mirror() {
    let registry = Process::start(&Options::default());
    let image = ImageBuilder::new(1).build();
    for tag in ["1", "2"] {
        registry.client().push_image("team/app", Some(tag), &image).await;
    }
    let first = mirror_of(&registry, &[]);
    let second = mirror_of(&first, &[]);
    pull(&first.client(), "docker.io/team/app", "", &image).await;
    drop(registry);
    for node in [&first, &second] {
        let listed = node.client().get("/v2/docker.io/team/app/tags/list").send().await.expect(200);
        assert_eq!(listed.json()["tags"], serde_json::json!(["1"]));
        assert!(listed.header("warning").unwrap().contains("may be incomplete"));
    }
    first.client().get("/v2/docker.io/team/other/tags/list").send().await.expect(503);
}

#[tokio::test]
async fn an_image_unknown_upstream_is_unknown() {
    let registry = Process::start(&Options::default());
    let node = mirror_of(&registry, &[]);
    for path in ["docker.io/no/such", "no/such"] {
        let manifest = node.client().get(&format!("/v2/{path}/manifests/1")).send().await;
        manifest.expect_error(404, "MANIFEST_UNKNOWN");
        let tags = node.client().get(&format!("/v2/{path}/tags/list")).send().await;
        tags.expect_error(404, "NAME_UNKNOWN");
    }
}

#[tokio::test]
async fn a_node_that_is_its_own_upstream_reports_it_immediately() {
    let port = free_port();
    let upstream = vec!["--upstream".to_owned(), format!("docker.io=http://127.0.0.1:{port}")];
    let node = Process::start(&Options { arguments: upstream, port: Some(port), ..Options::default() });
    let clock = RealClock::new();
    let began = clock.monotonic();
    for path in ["docker.io/library/app/manifests/1", "app/manifests/1", "docker.io/library/app/tags/list"] {
        let answer = node.client().get(&format!("/v2/{path}")).send().await;
        assert_eq!(answer.status, 503, "{path}");
        let message = answer.json()["errors"][0]["message"].to_string();
        assert!(message.contains("127.0.0.1 is this node itself"), "{path}: {message}");
    }
    assert!(clock.monotonic() - began < Duration::from_secs(10), "no request waited for another");
    let image = ImageBuilder::new(5).build();
    node.client().push_image("own/app", Some("1"), &image).await;
    pull(&node.client(), "own/app", "", &image).await;
}

/// Creates an executable program at `path`. Another process writes the file: if this one did, a concurrent fork could
/// inherit the open file, and the program could not be started.
fn write_program(path: &Path, script: &str) {
    let mut writer = Command::new("sh");
    writer.args(["-c", r#"printf '%s\n' "$2" > "$1" && chmod +x "$1""#, "sh"]).arg(path).arg(script);
    assert!(writer.status().unwrap().success());
}

#[tokio::test]
async fn docker_logins_are_found_in_all_storage_locations() {
    let directory = tempfile::tempdir().unwrap();
    let users = directory.path().join("users");
    write_file_durable(&RealDisk, &users, USERS, false).unwrap();
    let registry = Process::start(&Options {
        arguments: vec!["--htpasswd".to_owned(), users.display().to_string()],
        environment: vec![("DOCKLESS_ACCESS_REFRESH_LIFETIME".to_owned(), "1h".to_owned())],
        ..Options::default()
    });
    let login = registry.client().with_login("you", "password");
    let image = ImageBuilder::new(6).build();
    login.push_image("team/app", Some("1"), &image).await;
    // As `docker login` does.
    let basic = registry.client().with_basic("you", "password");
    let token =
        basic.get("/v2/token?service=dockless&offline_token=true&account=you").send().await.expect(200);
    let token = token.json()["refresh_token"].as_str().unwrap().to_owned();
    let program = |user: &str, secret: &str| {
        let answer = serde_json::json!({ "ServerURL": "x", "Username": user, "Secret": secret });
        format!("#!/bin/sh\n[ \"$1 $(cat)\" = 'get {}' ] && echo '{answer}'", registry.address())
    };
    write_program(&directory.path().join("docker-credential-password"), &program("you", "password"));
    write_program(&directory.path().join("docker-credential-token"), &program("<token>", &token));
    write_program(&directory.path().join("docker-credential-none"), "#!/bin/sh\necho 'not found'; exit 1");
    let host = registry.address().to_string();
    for (name, file, expected) in [
        ("password", serde_json::json!({ "credsStore": "password" }), 200),
        ("helper", serde_json::json!({ "credsStore": "none", "credHelpers": { &host: "token" } }), 200),
        ("file", serde_json::json!({ "auths": { &host: { "identitytoken": token } } }), 200),
        ("none", serde_json::json!({ "credsStore": "none" }), 503),
    ] {
        let auth_file = directory.path().join(format!("{name}.json"));
        write_file_durable(&RealDisk, &auth_file, file.to_string().as_bytes(), false).unwrap();
        let config = directory.path().join(format!("{name}.toml"));
        let text =
            format!("[[upstream]]\naddress = 'hub=http://{host}'\nauth_file = '{}'\n", auth_file.display());
        write_file_durable(&RealDisk, &config, text.as_bytes(), false).unwrap();
        let path = format!("{}:/usr/bin:/bin", directory.path().display());
        let node = Process::start(&Options {
            arguments: vec!["--config".to_owned(), config.display().to_string()],
            environment: vec![("PATH".to_owned(), path)],
            ..Options::default()
        });
        let answer = node.client().get("/v2/hub/team/app/manifests/1").send().await;
        assert_eq!(answer.status, expected, "{name}: {answer:?}");
        if expected == 503 {
            let message = answer.json()["errors"][0]["message"].to_string();
            assert!(
                message.contains(&format!("docker-credential-none has no login for {host}: not found")),
                "{message}"
            );
        }
    }
}

#[tokio::test]
async fn mirrored_images_need_permission_for_their_full_name() {
    let registry = Process::start(&Options::default());
    let image = ImageBuilder::new(4).build();
    registry.client().push_image("library/app", Some("1"), &image).await;
    let directory = tempfile::tempdir().unwrap();
    let users = directory.path().join("users");
    write_file_durable(&RealDisk, &users, USERS, false).unwrap();
    let rules = "[{ users = ['*'], repositories = ['docker.io/**', 'library/**'], actions = ['pull'] },
                  { users = ['anonymous'], repositories = ['library/**'], actions = ['pull'] }]";
    let node = Process::start(&Options {
        arguments: vec!["--upstream".to_owned(), format!("docker.io=http://{}", registry.address())],
        environment: vec![
            ("DOCKLESS_ACCESS_HTPASSWD".to_owned(), users.display().to_string()),
            ("DOCKLESS_ACCESS_RULES".to_owned(), rules.to_owned()),
        ],
        ..Options::default()
    });
    let path = "/v2/library/app/manifests/1?ns=docker.io";
    node.client().get(path).send().await.expect_error(401, "UNAUTHORIZED");
    let known = node.client().with_login("you", "password").get(path).send().await.expect(200);
    assert_eq!(known.body, image.manifest.bytes);
}

#[tokio::test]
async fn a_public_mirror_answers_to_short_names_that_are_not_its_own() {
    let registry = Process::start(&Options::default());
    let image = ImageBuilder::new(4).build();
    for name in ["library/app", "vendor/app", "team/app", "root/app"] {
        registry.client().push_image(name, Some("1"), &image).await;
    }
    let quay = format!("quay.io=http://{}", registry.address());
    let node = mirror_of(&registry, &["--accounts", "--upstream", &quay]);
    let added = on(&node.data(), &["user", "add", "root", "--administrator", "--json"]).expect(0).json();
    let root = node.client().with_login("root", added["password"].as_str().unwrap());
    root.push_image("team/app", Some("2"), &ImageBuilder::new(5).build()).await;
    let manifest = async |name: &str| node.client().get(&format!("/v2/{name}/manifests/1")).send().await;
    manifest("library/app").await.expect(401);
    for pattern in ["docker.io/**", "quay.io/**"] {
        on(&node.data(), &["public", "add", pattern]).expect(0);
    }
    // Without a token, and with an anonymous one.
    for client in [node.client(), node.client().with_login("", "")] {
        for (name, ns) in
            [("library/app", ""), ("docker.io/app", ""), ("vendor/app", ""), ("team/app", "?ns=quay.io")]
        {
            pull(&client, name, ns, &image).await;
        }
    }
    // A pushed repository, the namespace of an account, and a name that nobody has.
    for name in ["team/app", "root/app", "team/none"] {
        manifest(name).await.expect_error(401, "UNAUTHORIZED");
    }
    node.client().get("/v2/library/app/manifests/2").send().await.expect(404);
    node.client().post("/v2/library/app/blobs/uploads/").send().await.expect(401);

    let stranger = node.client().with_basic("you", "of the hub");
    for (program, scope, status) in [
        ("docker/28", "library/app:pull", 200),
        ("docker/28", "library/app:pull,push", 401),
        ("docker/28", "root/app:pull", 401),
        ("skopeo/1", "library/app:pull", 401),
    ] {
        let request =
            stranger.get(&format!("/v2/token?scope=repository:{scope}")).header("user-agent", program);
        assert_eq!(request.send().await.status, status, "{program} {scope}");
    }
}

#[tokio::test]
async fn a_mirror_that_is_short_of_space_passes_layers_through() {
    let registry = Process::start(&Options::default());
    let image = ImageBuilder::new(1).build();
    registry.client().push_image("library/app", Some("1"), &image).await;
    let directory = tempfile::tempdir().unwrap();
    let reserve = dockless_runtime::Disk::free_bytes(&RealDisk, directory.path()).unwrap() * 3 / 4;
    let text = format!("storage.reserve = '{}MiB'", reserve >> 20);
    let node = mirror_of(&registry, &["--config", &config(directory.path(), &text)]);
    pull(&node.client(), "library/app", "", &image).await;
    assert_eq!(on(&node.data(), &["du", "--json"]).expect(0).json()["total"]["blobs"], 0);
}
