//! `dockless trust` on another host: docker, podman, skopeo and containerd reject the node's certificate before,
//! accept it after, and reject it again after `--undo`.

use dockless_testkit::process::Options;

use crate::inside::layout::GREETING;
use crate::inside::network::Network;
use crate::inside::tool::contains_all;
use crate::inside::{Containerd, Dockerd, Flavour, Layout, Node, OtherHost, Sandbox};

/// The error of a client for a certificate from an unknown authority.
const UNKNOWN: &str = "x509: certificate signed by unknown authority";

#[test]
fn another_host_trusts_the_node_until_undone() {
    let network = Network::new();
    let port = dockless_testkit::process::free_port();
    let host = format!("{}:{port}", network.outside());
    let arguments = vec!["--listen".to_owned(), host.clone(), "--trusted-network".to_owned()];
    let node = Node::with(&Options { arguments, ..Options::default() });
    let sandbox = Sandbox::new();
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("v1", Flavour::Oci, 3);
    node.push("trusted/app", "v1", &layout, &stored);
    let image = format!("{host}/trusted/app:v1");
    let engine = Dockerd::start(&sandbox, Some(network.name()));
    let there = OtherHost { sandbox, network, host };
    let sandbox = &there.sandbox;

    let docker = || engine.docker(sandbox).words("pull").arg(&image);
    let podman = || {
        let tool = there.tool("podman").arg("--tmpdir").arg(sandbox.path("run/libpod"));
        tool.words("pull --quiet").arg(&image)
    };
    let skopeo = || {
        let to = format!("dir:{}", sandbox.path("pulled").display());
        there.tool("skopeo").words("copy").arg(format!("docker://{image}")).arg(to)
    };
    let containerd = Containerd::start(sandbox);
    let ctr = || {
        let tool = there.tool("ctr").arg("--address").arg(containerd.address()).words("images pull");
        tool.words("--hosts-dir /etc/containerd/certs.d").arg(&image)
    };
    let refused = || {
        contains_all(&docker().fails(), &[UNKNOWN]);
        contains_all(&podman().fails(), &[UNKNOWN]);
        contains_all(&skopeo().fails(), &[UNKNOWN]);
        contains_all(&ctr().fails(), &[UNKNOWN]);
    };
    refused();
    assert_eq!(there.files(), [false; 3]);
    let shown = there.trust("--dry-run").ok();
    contains_all(&shown, &["ca.crt", "/etc/docker/certs.d"]);
    assert_eq!(there.files(), [false; 3], "--dry-run changed files");

    there.trust("--yes").ok();
    assert_eq!(there.files(), [true; 3]);
    node.sends(stored.total(), || docker().ok());
    let output = engine.docker(sandbox).words("run --rm --network none").arg(&image).ok();
    assert_eq!(output.trim(), GREETING);
    node.sends(stored.total(), || podman().ok());
    node.sends(stored.total(), || skopeo().ok());
    node.sends(stored.total(), || ctr().ok());
    let pushed = format!("{}/trusted/pushed:v1", there.host);
    engine.docker(sandbox).words("tag").arg(&image).arg(&pushed).ok();
    engine.docker(sandbox).words("push").arg(&pushed).ok();
    node.holds_pushed("trusted/pushed", "v1");

    there.trust("--undo --yes").ok();
    assert_eq!(there.files(), [false; 3]);
    engine.empty(sandbox);
    refused();
}

#[test]
fn a_certificate_with_another_fingerprint_is_rejected() {
    let network = Network::new();
    let host = format!("{}:{}", network.outside(), dockless_testkit::process::free_port());
    let arguments = vec!["--listen".to_owned(), host.clone(), "--trusted-network".to_owned()];
    let _node = Node::with(&Options { arguments, ..Options::default() });
    let there = OtherHost { sandbox: Sandbox::new(), network, host };
    let wrong = "00".repeat(32);
    let output = there.trust(&format!("--fingerprint {wrong}")).fails();
    contains_all(&output, &["fingerprint"]);
    assert_eq!(there.files(), [false; 3]);
}
