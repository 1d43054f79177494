//! cosign in a swarm.

use super::members::Swarm;
use crate::inside::tool::{Tool, contains_all};
use crate::inside::{Flavour, Layout, Sandbox};

#[test]
fn cosign_verifies_a_signature_of_another_node() {
    let (swarm, sandbox) = (Swarm::of(2), Sandbox::new());
    let (here, there) = (&swarm[0], &swarm[1]);
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("1", Flavour::Oci, 0);
    here.push("you/app", "1", &layout, &stored);
    let cosign =
        |words: &str| -> Tool { sandbox.tool("cosign").env("COSIGN_PASSWORD", "secret").words(words) };
    cosign("generate-key-pair").ok();
    let image = |node: &crate::inside::Node| node.image(&format!("you/app@{}", stored.digest));
    let plain = "--allow-http-registry --allow-insecure-registry";
    let sign = format!("sign --yes --key cosign.key --tlog-upload=false {plain}");
    cosign(&sign).arg(image(here)).ok();
    let verify = format!("verify --key cosign.pub --insecure-ignore-tlog=true {plain}");
    let verified = cosign(&verify).arg(image(there)).run();
    contains_all(&verified.everything(), &["The signatures were verified against the specified public key"]);
}
