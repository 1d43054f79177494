//! Errors while the client is still sending: docker, podman and curl get the response of the node.

use dockless_testkit::process::Options;

use crate::inside::tool::contains_all;
use crate::inside::{Dockerd, Node, Sandbox};

/// A node with a setting that rejects a push of 3 MiB and more.
fn node(variable: &str, value: &str) -> Node {
    let environment = vec![(variable.to_owned(), value.to_owned())];
    Node::with(&Options { environment, ..Options::default() })
}

/// Pushes a built image with docker and podman. Returns the output of each.
fn pushes(node: &Node) -> (String, String) {
    let sandbox = Sandbox::new();
    let image = node.image("refused/app:v1");
    let engine = Dockerd::start(&sandbox, None);
    engine.build(&sandbox, &image, 61);
    let docker = engine.docker(&sandbox).words("push").arg(&image).fails();
    sandbox.podman().words("build --quiet --tag").arg(&image).arg(sandbox.context(62)).ok();
    let podman = sandbox.podman().words("push --quiet --tls-verify=false").arg(&image).fails();
    (docker, podman)
}

#[test]
fn a_too_large_layer_is_rejected() {
    let node = node("DOCKLESS_UPLOADS_BYTES_MAX", "1MiB");
    let (docker, podman) = pushes(&node);
    contains_all(&docker, &["the upload is larger than this registry accepts"]);
    assert!(!docker.contains("Retrying"), "docker must not retry: {docker}");
    contains_all(&podman, &["denied: the upload is larger than this registry accepts"]);
    assert_eq!(node.get("/v2/refused/app/manifests/v1").status, 404, "nothing was tagged");
}

#[test]
fn a_read_only_node_rejects_pushes() {
    let node = Node::with(&Options { arguments: vec!["--read-only".to_owned()], ..Options::default() });
    let (docker, podman) = pushes(&node);
    contains_all(&docker, &["the registry is read-only at present"]);
    assert!(!docker.contains("Retrying"), "docker must not retry: {docker}");
    contains_all(&podman, &["unsupported: the registry is read-only at present"]);
}

#[test]
fn a_full_disk_rejects_pushes() {
    let node = node("DOCKLESS_LIMITS_DISK_FREE_MIN", "1000000GiB");
    let (docker, podman) = pushes(&node);
    contains_all(&docker, &["the disk of the registry is full"]);
    assert!(!docker.contains("Retrying"), "docker must not retry: {docker}");
    contains_all(&podman, &["denied: the disk of the registry is full"]);
}

#[test]
fn an_exhausted_quota_rejects_pushes() {
    let path = tempfile::tempdir().unwrap();
    let file = path.path().join("dockless.toml");
    std::fs::write(&file, "[[storage.quotas]]\nrepositories = 'refused/**'\nbytes = '1MiB'\n").unwrap();
    let node = node("DOCKLESS_CONFIG", file.to_str().unwrap());
    let (docker, podman) = pushes(&node);
    contains_all(&docker, &["the quota of refused/** is used up"]);
    assert!(!docker.contains("Retrying"), "docker must not retry: {docker}");
    contains_all(&podman, &["denied: the quota of refused/** is used up"]);
}

/// The curl of Debian 12 loses a response that arrives together with a reset of its stream.
#[test]
fn curl_gets_the_refusal_of_an_upload_over_http2() {
    let machine = crate::guides::Machine::new();
    machine.serve("dockless serve --accounts");
    for bytes in [200, 100_000, 20_000_000] {
        let script = format!(
            "head -c {bytes} /dev/zero >body
             for _ in $(seq 10); do
               curl -sk -o /dev/null -w '%{{http_version}} %{{http_code}},' -T body https://127.0.0.1:5000/v2/app/manifests/1 || true
             done"
        );
        assert_eq!(machine.shell(&script).ok(), "2 401,".repeat(10), "{bytes} bytes");
    }
}
