//! Access control of the real binary: permissions and revocation on all protocols, the audit log, and secret files.

mod credentials;
mod decryption;
mod groups;
mod matrix;
mod policies;
mod robots;
mod routes;
mod signature;
mod site;
mod strangers;
mod volumes;
mod workloads;

use std::process::Command;
use std::time::Duration;

use dockless_runtime::Clock as _;
use dockless_runtime::clock::real::RealClock;
use dockless_testkit::process::{binary, old_binary};
use dockless_testkit::wait::{let_pass, until};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use credentials::Origin;
use site::{PASSWORD, Site, cookie, text};

/// A line as Windows PowerShell saves it.
fn utf16(line: &str) -> Vec<u8> {
    format!("\u{feff}{line}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// The status of a request for object storage with the key of the configuration.
async fn signed(site: &Site, secret: &str, request: &str) -> u16 {
    let mut request = routes::Request::parse(request);
    signature::sign(&mut request, ("configured", secret), false);
    request.send(&site.objects).await.status
}

#[tokio::test]
async fn the_audit_log_says_who_changed_what_and_who_logged_in() {
    let site = Site::start().await;
    let root = site.session("root", PASSWORD).await;
    site.form(&root, "/users", "do=promote&name=alice").await.expect(303);
    site.form(&root, "/delete", "image=acme/app:1").await.expect(303);
    let delete = "POST /oss?delete= | body <Delete><Object><Key>file</Key></Object></Delete>";
    assert_eq!(signed(&site, PASSWORD, delete).await, 200);
    site.run("public add acme/opened");
    let robot = site.run("token add builder --for acme --robot --grant acme/**=push");
    let (id, secret) = (robot["id"].as_str().unwrap(), robot["token"].as_str().unwrap());
    for _ in 0..3 {
        site.client("acme+builder", secret).get("/v2/").send().await.expect(200);
    }
    site.run(&format!("token rm {id}"));
    site.openid("olga").await.expect(303);
    assert!(text(&site.openid("library").await.expect(403)).contains("dockless user link"));
    site.form(&root, "/logout", "").await.expect(303);
    until("the log is written", async || site.read("audit.log").contains("logout")).await;
    let log = site.read("audit.log");
    assert!(!log.contains(PASSWORD) && !log.contains(secret), "{log}");
    let entries: Vec<Value> = log.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    for expected in [
        json!({ "/user": "root", "/event": "login", "/target": "/login" }),
        json!({ "/user": "root", "/details/do": "promote", "/details/name": "alice" }),
        json!({ "/user": "root", "/details/image": "acme/app:1" }),
        json!({ "/user": "alice", "/details/keys": ["file"] }),
        json!({ "/details/repositories": "acme/opened", "/details/public": true }),
        json!({ "/details/id": id, "/details/grants/0/permission": "push" }),
        json!({ "/user": "acme+builder", "/token": id, "/event": "login" }),
        json!({ "/method": "DELETE", "/details/user": "acme+builder" }),
        json!({ "/user": "olga", "/event": "login", "/details/subject": "id-olga" }),
        json!({ "/result": "refused", "/claimed": "library", "/details/subject": "id-library" }),
        json!({ "/user": "root", "/event": "logout" }),
    ] {
        let fields = expected.as_object().unwrap();
        let fits = |entry: &&Value| fields.iter().all(|(path, value)| entry.pointer(path) == Some(value));
        assert_eq!(entries.iter().filter(fits).count(), 1, "{expected} in\n{log}");
    }
}

#[tokio::test]
async fn a_change_whose_client_disconnects_is_in_the_audit_log() {
    let site = Site::start().await;
    let session = site.session("alice", PASSWORD).await;
    until("the entry is written", async || {
        // Soon the wrong password is delayed for longer than this client waits.
        let mut stream = TcpStream::connect(site.node.address()).await.unwrap();
        let head = format!("POST /account HTTP/1.1\r\nhost: {}\r\ncookie: {session}", site.node.address());
        stream
            .write_all(format!("{head}\r\ncontent-length: 11\r\n\r\ndo=password").as_bytes())
            .await
            .unwrap();
        let_pass(Duration::from_millis(300)).await;
        rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO)).unwrap();
        drop(stream);
        let parts = [r#""result":"interrupted","user":"alice""#, r#""do":"password""#];
        site.read("audit.log").lines().any(|line| parts.iter().all(|part| line.contains(part)))
    })
    .await;
}

#[tokio::test]
async fn no_token_sets_the_password_of_its_user() {
    let site = Site::start().await;
    let made = site.run("token add laptop --for alice");
    let token = made["token"].as_str().unwrap();
    let body = json!({ "password": "another-one" }).to_string();
    site.client("alice", token).post("/api/v1/users/alice").body(body).send().await.expect(403);
    for login in [token, PASSWORD] {
        let session = site.session("alice", login).await;
        site.form(&session, "/account", &format!("do=password&current={token}&new=another-one"))
            .await
            .expect(400);
    }
    site.client("alice", PASSWORD).get("/v2/").send().await.expect(200);
}

#[tokio::test]
async fn wrong_passwords_are_slowed_across_all_ways_to_log_in() {
    let site = Site::start().await;
    let (guesser, clock) = (site.client("fred", "wrong"), RealClock::new());
    for target in ["/v2/", "/v2/token", "/v1/users", "/api/v1/user", "/v2/a/blobs/uploads/1", "/oss/v1/file"]
    {
        guesser.get(target).send().await.expect(401);
    }
    guesser.get("/metrics").send().await.expect(200);
    let began = clock.monotonic();
    site.form("", "/login", "user=fred&password=wrong").await.expect(422);
    site.client("fred", PASSWORD).get("/v2/").send().await.expect(200);
    assert!(clock.monotonic() - began >= Duration::from_secs(2));
}

#[tokio::test]
async fn a_mirrored_namespace_is_neither_given_away_nor_named_in_metrics() {
    let upstream = dockless_testkit::Process::start(&Default::default());
    let site = Site::start_with(
        &binary(),
        &format!("[[upstream]]\naddress = 'inner.test=http://{}'", upstream.address()),
    )
    .await;
    upstream.client().push_image("grafana/loki", Some("1"), &site.image).await;
    let root = site.client("root", PASSWORD);
    root.get("/v2/inner.test/grafana/loki/manifests/1").send().await.expect(200);
    for name in ["grafana", "inner.test"] {
        site.openid(name).await.expect(403);
    }
    assert!(text(&root.get("/metrics").send().await).contains("upstream=\"inner.test\""));
    let open = text(&site.node.client().get("/metrics").send().await.expect(200));
    assert!(!open.contains("inner.test") && open.contains("quota_bytes{repositories=\"private-"), "{open}");
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the standard input of a real process")]
async fn secret_files_are_read_in_utf16_and_after_a_renewal() {
    let site = Site::start().await;
    site.write("input", &utf16("wort-\u{10a}-geheim"));
    let mut add = Command::new(binary());
    add.env_clear().args(["user", "add", "bob", "--password-stdin", "--data"]).arg(site.node.data());
    let added = add.stdin(std::fs::File::open(site.path("input")).unwrap()).output().unwrap();
    assert!(added.status.success());
    assert_eq!(added.stdout, b"added bob\n");
    site.client("bob", "wort-\u{10a}-geheim").get("/v2/").send().await.expect(200);

    site.openid("olga").await.expect(303);
    site.write("secret", &utf16("renewed"));
    until("the new key counts", async || signed(&site, "renewed", "GET /oss/file").await == 200).await;
    assert_eq!(signed(&site, PASSWORD, "GET /oss/file").await, 403);
    let received = |part: &str| site.received.lock().unwrap().contains(part);
    until("the provider gets the new secret", async || {
        site.openid("olga").await.status == 303 && received("client_secret=renewed")
    })
    .await;
    site.client("root", PASSWORD).push_image("hooked", Some("1"), &site.image).await;
    until("the webhook gets the new secret", async || received("authorization: renewed\r\n")).await;
}

#[tokio::test]
#[ignore = "long: needs the binary of c11e55f"]
async fn credentials_of_c11e55f_keep_working() {
    let site = Site::start_with(&old_binary(), "").await;
    let mut credentials = site.credentials("1d").await;
    // That release stored the console's token for pulling without its limit.
    credentials.retain(|credential| credential.origin != Origin::PullToken);
    let site = site.restart();
    matrix::sweep(&site, &credentials, 1, |credential| credential.origin.level()).await;
    let session = cookie(&site.openid("olga").await.expect(303));
    site.node.client().get("/repositories/acme/app").header("cookie", session).send().await.expect(200);
}
