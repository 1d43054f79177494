//! helm, cosign, notation and distribution 3.

mod kubernetes;
mod releases;

use std::fs;

use crate::inside::tool::{Tool, contains_all};
use crate::inside::{Flavour, Layout, Node, Sandbox, Stored};

/// A node with an image to sign.
fn signable(sandbox: &Sandbox) -> (Node, Stored, String) {
    let node = Node::start();
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("v1", Flavour::Oci, 0);
    node.push("signed/app", "v1", &layout, &stored);
    let image = node.image(&format!("signed/app@{}", stored.digest));
    (node, stored, image)
}

#[test]
fn helm_pushes_and_pulls_a_chart() {
    let (node, sandbox) = (Node::start(), Sandbox::new());
    let helm = |words: &str| sandbox.tool("helm").words(words);
    helm("create app").ok();
    helm("package app --version 1.2.3").ok();
    let remote = format!("oci://{}/charts", node.host());
    contains_all(
        &helm("push --plain-http app-1.2.3.tgz").arg(&remote).run().everything(),
        &["Digest: sha256:"],
    );
    fs::create_dir(sandbox.path("pulled")).unwrap();
    let pull = helm("pull --plain-http --version 1.2.3 --destination pulled").arg(format!("{remote}/app"));
    pull.ok();
    assert!(
        fs::read(sandbox.path("app-1.2.3.tgz")).unwrap()
            == fs::read(sandbox.path("pulled/app-1.2.3.tgz")).unwrap()
    );
    contains_all(
        &helm("show chart --plain-http --version 1.2.3").arg(format!("{remote}/app")).ok(),
        &["name: app"],
    );
    contains_all(
        &helm("pull --plain-http --version 9.9.9").arg(format!("{remote}/app")).fails(),
        &["not found"],
    );
}

#[test]
fn cosign_signs_attaches_and_verifies() {
    let sandbox = Sandbox::new();
    let (node, _, image) = signable(&sandbox);
    let cosign =
        |words: &str| -> Tool { sandbox.tool("cosign").env("COSIGN_PASSWORD", "secret").words(words) };
    cosign("generate-key-pair").ok();
    let sign =
        "sign --yes --key cosign.key --tlog-upload=false --allow-http-registry --allow-insecure-registry";
    cosign(sign).arg(&image).ok();
    let verify =
        "verify --key cosign.pub --insecure-ignore-tlog=true --allow-http-registry --allow-insecure-registry";
    let verified = cosign(verify).arg(&image).run();
    contains_all(&verified.everything(), &["The signatures were verified against the specified public key"]);
    cosign("generate-key-pair --output-key-prefix other").ok();
    let other = verify.replace("cosign.pub", "other.pub");
    contains_all(&cosign(&other).arg(&image).fails(), &["no matching signatures"]);
    assert_eq!(
        node.get("/v2/signed/app/tags/list").expect(200).json()["tags"].as_array().map(Vec::len),
        Some(2)
    );
}

#[test]
fn notation_signs_and_verifies() {
    let sandbox = Sandbox::new();
    let (node, stored, image) = signable(&sandbox);
    let notation = |words: &str| -> Tool {
        sandbox.tool("notation").env("XDG_CONFIG_HOME", sandbox.path("home")).words(words)
    };
    notation("cert generate-test --default dockless.test").ok();
    notation("sign --insecure-registry").arg(&image).ok();
    let policy = "{\"version\": \"1.0\", \"trustPolicies\": [{\"name\": \"all\", \"registryScopes\": [\"*\"], \
                  \"signatureVerification\": {\"level\": \"strict\"}, \"trustStores\": [\"ca:dockless.test\"], \
                  \"trustedIdentities\": [\"*\"]}]}";
    let policy = sandbox.write("policy.json", policy);
    notation("policy import --force").arg(policy).ok();
    contains_all(
        &notation("verify --insecure-registry").arg(&image).run().everything(),
        &["Successfully verified signature"],
    );
    let listed = node.get(&format!("/v2/signed/app/referrers/{}", stored.digest)).expect(200).json();
    assert_eq!(listed["manifests"].as_array().map(Vec::len), Some(1), "{listed}");
    assert_eq!(listed["manifests"][0]["artifactType"], "application/vnd.cncf.notary.signature");
}

#[test]
#[ignore = "long: builds distribution 3"]
fn distribution_3_takes_the_tokens_of_a_node() {
    crate::tokens::check_registry(crate::inside::sandbox::tools().join("registry"));
}
