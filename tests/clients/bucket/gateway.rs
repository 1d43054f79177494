//! A bucket behind a proxy, with a private certificate authority, temporary credentials and outages.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use dockless_oci::digest::Digest;
use dockless_store::conformance::content;
use dockless_testkit::process::{Options, free_port};
use dockless_testkit::wait::blocking::until;
use dockless_testkit::wait::let_pass;

use crate::inside::sandbox::tools;
use crate::inside::{Daemon, Node, Sandbox};

const WEB_IDENTITY: &str =
    "role_arn = 'registry'\nweb_identity_token_file = 'TOKEN'\nsts_endpoint = 'https://bucket.test'";
const SESSION: &str = "access_key_id = 'a'\nsecret_access_key = 'b'\nsession_token_file = 'TOKEN'";

/// Starts `gateway.py`, and a node without public authorities that logs in with the file `token`. Returns the path of
/// a blob of 7 MiB, too.
fn start(sandbox: &Sandbox, login: &str, token: &str) -> (Daemon, Node, String) {
    let issue = |words: &str| {
        let new = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2";
        sandbox.tool("openssl").words(new).words(words).ok()
    };
    issue("-subj /CN=authority -keyout ca.key -out ca.crt");
    issue(
        "-subj /CN=bucket -keyout tls.key -out tls.crt -CA ca.crt -CAkey ca.key \
         -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:bucket.test",
    );
    sandbox.write("session", "first");
    let port = free_port();
    let mut command = Command::new(tools().join("python/bin/python"));
    command.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/bucket/gateway.py"));
    command.arg(port.to_string()).current_dir(sandbox.path(""));
    let ready = || std::net::TcpStream::connect(("127.0.0.1", port)).is_ok();
    let gateway = Daemon::start(command, sandbox.path("gateway.log"), ready);

    let file = |name: &str, text: &str| sandbox.write(name, text).display().to_string();
    let config = format!(
        "storage.driver = 's3'\n[storage.s3]\nendpoint = 'https://bucket.test'\nbucket = 'images'\nca = '{}'\n{}",
        sandbox.path("ca.crt").display(),
        login.replace("TOKEN", &file("token", token))
    );
    let environment = vec![
        ("HTTPS_PROXY".to_owned(), format!("http://127.0.0.1:{port}")),
        ("SSL_CERT_FILE".to_owned(), file("none.pem", "")),
    ];
    let arguments = vec!["--config".to_owned(), file("node.toml", &config)];
    let node = Node::with(&Options { arguments, environment, ..Options::default() });
    let bytes = content(1, 7 << 20);
    let digest = Digest::sha256(&bytes);
    let push = node.client().post(&format!("/v2/app/blobs/uploads/?digest={digest}")).body(bytes);
    assert_eq!(node.block_on(push.send()).status, 201);
    (gateway, node, format!("/v2/app/blobs/{digest}"))
}

#[test]
fn an_outage_is_retried_and_not_taken_for_a_missing_blob() {
    let sandbox = Sandbox::new();
    let (_gateway, node, blob) = start(&sandbox, WEB_IDENTITY, "identity");
    for status in ["404", "403", "200"] {
        sandbox.write("outage", status);
        assert!(node.get(&blob).status >= 500, "{status}");
    }
    sandbox.write("outage", "503");
    let recovery = async {
        let_pass(Duration::from_secs(7)).await;
        fs::remove_file(sandbox.path("outage")).unwrap();
    };
    let (pulled, ()) = node.block_on(async { tokio::join!(node.client().get(&blob).send(), recovery) });
    assert_eq!(pulled.expect(200).body.len(), 7 << 20);
}

#[test]
fn a_blob_is_pulled_and_hashed_in_large_ranges() {
    let sandbox = Sandbox::new();
    let (_gateway, node, blob) = start(&sandbox, SESSION, "first");
    let ranges = || {
        let log = fs::read_to_string(sandbox.path("ranges")).unwrap();
        sandbox.write("ranges", "");
        let mut lengths: Vec<u64> = log.lines().map(|line| line.parse().unwrap()).collect();
        // One byte is read to learn the size.
        lengths.retain(|length| *length > 1);
        lengths.sort_unstable();
        lengths
    };
    assert_eq!(node.get(&blob).status, 200);
    assert_eq!(ranges(), [3 << 20, 4 << 20]);
    assert_eq!(node.block_on(node.client().get(&blob).header("range", "bytes=5-9").send()).status, 206);
    assert_eq!(ranges(), [256 << 10]);
    // Without its chain list the blob is hashed first, in the same way as by a scrub.
    sandbox.write("no-chains", "");
    let rehashed = (0..100).map(|_| (node.get(&blob), ranges()).1).find(|ranges| ranges.len() > 2);
    assert_eq!(rehashed.unwrap(), [3 << 20, 3 << 20, 4 << 20, 4 << 20]);
}

#[test]
fn a_session_token_that_is_renewed_on_disk_is_used() {
    let sandbox = Sandbox::new();
    let (_gateway, node, blob) = start(&sandbox, SESSION, "first\r\n");
    sandbox.write("session", "second");
    assert!(node.get(&blob).status >= 500);
    sandbox.write("token", "second");
    until("the old token is still used", || node.get(&blob).status == 200);
}
