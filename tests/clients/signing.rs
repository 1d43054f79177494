//! Signatures in both directions with cosign 2, cosign 3, notation and GPG, and engines under a trust policy.

use std::fs;

use dockless_testkit::process::Options;
use serde_json::json;

use crate::inside::registry::DockerRegistry;
use crate::inside::tool::{Tool, contains_all};
use crate::inside::{Dockerd, Flavour, Layout, Node, Sandbox};

/// The options of a node that enforces signatures by these files of the sandbox.
fn enforcing(sandbox: &Sandbox, keys: &[&str], further: &[&str]) -> Options {
    let keys: Vec<_> = keys.iter().map(|name| sandbox.path(name)).collect();
    let file = sandbox.write("node.toml", &format!("[[trust.policy]]\nrepositories = '**'\nkeys = {keys:?}"));
    let arguments = [&["--config", file.to_str().unwrap()], further].concat();
    Options { arguments: arguments.into_iter().map(str::to_owned).collect(), ..Options::default() }
}

/// Pushes an image as `name:1`; returns its name with the digest.
fn push(sandbox: &Sandbox, node: &Node, name: &str) -> String {
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("1", Flavour::Oci, 0);
    node.push(name, "1", &layout, &stored);
    node.image(&format!("{name}@{}", stored.digest))
}

/// `cosign` or `cosign3`. Where it would look for the root of the public Sigstore, it gets a closed port.
fn cosign(sandbox: &Sandbox, program: &str, words: &str) -> Tool {
    sandbox
        .tool(program)
        .env("COSIGN_PASSWORD", "secret")
        .env("TUF_MIRROR", "http://127.0.0.1:1")
        .words(words)
}

const SIGN_2: &str = "sign --yes --tlog-upload=false --key";
const SIGN_3: &str = "sign --yes --signing-config offline.json --key";
const VERIFY: &str = "verify --insecure-ignore-tlog --key";

fn notation(sandbox: &Sandbox, words: &str) -> Tool {
    sandbox.tool("notation").env("XDG_CONFIG_HOME", sandbox.path("home")).words(words)
}

fn dockless(sandbox: &Sandbox, node: &Node, words: &str) -> Tool {
    node.command(words).env("COSIGN_PASSWORD", "secret").within(sandbox.path(""))
}

fn generate(sandbox: &Sandbox, name: &str, algorithm: &str) {
    sandbox.tool("openssl").words(&format!("genpkey -out {name}.key -algorithm {algorithm}")).ok();
    sandbox.tool("openssl").words(&format!("pkey -in {name}.key -pubout -out {name}.pub")).ok();
}

const P256: &str = "EC -pkeyopt ec_paramgen_curve:P-256";

#[test]
fn docker_pulls_what_cosign_and_notation_signed_and_prints_a_refusal() {
    let sandbox = Sandbox::new();
    cosign(&sandbox, "cosign", "generate-key-pair").ok();
    cosign(&sandbox, "cosign3", "generate-key-pair --output-key-prefix other").ok();
    cosign(&sandbox, "cosign3", "signing-config create --out offline.json").ok();
    notation(&sandbox, "cert generate-test --default release").ok();
    let keys = ["cosign.pub", "home/notation/localkeys/release.crt"];
    let node = Node::with(&enforcing(&sandbox, &keys, &[]));
    let engine = Dockerd::start(&sandbox, None);
    let pull = |name: &str| engine.docker(&sandbox).arg("pull").arg(node.image(&format!("{name}:1")));
    for (name, signer, reported) in [
        ("cosign2", cosign(&sandbox, "cosign", SIGN_2).arg("cosign.key"), "cosign-tag"),
        ("cosign3", cosign(&sandbox, "cosign3", SIGN_3).arg("cosign.key"), "cosign-bundle"),
        ("jws", notation(&sandbox, "sign --insecure-registry"), "CN=release"),
        ("cose", notation(&sandbox, "sign --insecure-registry --signature-format cose"), "CN=release"),
    ] {
        let image = push(&sandbox, &node, name);
        contains_all(&pull(name).fails(), &["the trust policy for `**` refuses", "it has no signature"]);
        signer.arg(&image).ok();
        pull(name).ok();
        let verify = format!("verify {image} --key {} --key {}", keys[0], keys[1]);
        contains_all(&dockless(&sandbox, &node, &verify).ok(), &["verified", reported]);
    }
    cosign(&sandbox, "cosign3", SIGN_3).arg("other.key").arg(push(&sandbox, &node, "other")).ok();
    contains_all(
        &pull("other").fails(),
        &["cosign-bundle signature by key sha256:", "the key is not trusted"],
    );
}

#[test]
fn cosign_and_notation_accept_what_dockless_signed() {
    let (sandbox, node) = (Sandbox::new(), Node::start());
    cosign(&sandbox, "cosign3", "generate-key-pair").ok();
    cosign(&sandbox, "cosign3", "trusted-root create --out empty.json").ok();
    generate(&sandbox, "rsa", "RSA");
    generate(&sandbox, "p384", "EC -pkeyopt ec_paramgen_curve:P-384");
    let rule = json!({"name": "all", "registryScopes": ["*"], "signatureVerification": {"level": "strict"},
                      "trustStores": ["ca:own"], "trustedIdentities": ["*"]});
    let policy =
        sandbox.write("policy.json", &json!({"version": "1.0", "trustPolicies": [rule]}).to_string());
    notation(&sandbox, "policy import --force").arg(policy).ok();
    for key in ["cosign", "rsa", "p384"] {
        let image = push(&sandbox, &node, key);
        // Both versions prefer a bundle, so the tag is verified before there is one.
        dockless(&sandbox, &node, &format!("sign {image} --key {key}.key --format cosign-tag")).ok();
        cosign(&sandbox, "cosign", &format!("{VERIFY} {key}.pub {image}")).ok();
        dockless(&sandbox, &node, &format!("sign {image} --key {key}.key")).ok();
        let verify = format!("{VERIFY} {key}.pub --trusted-root empty.json {image}");
        contains_all(&cosign(&sandbox, "cosign3", &verify).ok(), &["https://sigstore.dev/cosign/sign/v1"]);
        let certificate =
            dockless(&sandbox, &node, &format!("sign --key {key}.key --print-certificate")).ok();
        let certificate = sandbox.write(&format!("{key}.crt"), &certificate);
        notation(&sandbox, "cert add --type ca --store own").arg(certificate).ok();
        notation(&sandbox, "verify --insecure-registry").arg(&image).ok();
    }
    let image = node.image("rsa:1");
    cosign(&sandbox, "cosign", &format!("{VERIFY} rsa.pub --trusted-root empty.json {image}")).ok();
    cosign(&sandbox, "cosign3", &format!("{VERIFY} cosign.pub {image}")).fails();
    let kinds = ["application/vnd.dev.sigstore.bundle.v0.3+json", "application/vnd.cncf.notary.signature"];
    contains_all(&sandbox.tool("oras").words("discover --plain-http").arg(&image).ok(), &kinds);
    contains_all(&cosign(&sandbox, "cosign3", "tree").arg(&image).ok(), &[".sig", "referrer"]);
    let copy = node.image("copy:1");
    sandbox
        .tool("regctl")
        .words(&format!(
            "--host reg={},tls=disabled image copy --referrers --digest-tags {image} {copy}",
            node.host()
        ))
        .ok();
    contains_all(
        &dockless(&sandbox, &node, "verify copy:1 --key rsa.pub").ok(),
        &["cosign-tag", "cosign-bundle", "notation"],
    );
}

#[test]
fn two_concurrent_cosign_signers_keep_their_signatures() {
    let (sandbox, node) = (Sandbox::new(), Node::start());
    let image = push(&sandbox, &node, "app");
    let signers = ["first", "second"];
    for name in signers {
        cosign(&sandbox, "cosign", "generate-key-pair --output-key-prefix").arg(name).ok();
    }
    std::thread::scope(|scope| {
        for name in signers {
            let sign = cosign(&sandbox, "cosign", &format!("{SIGN_2} {name}.key {image}"));
            scope.spawn(|| sign.ok());
        }
    });
    for name in signers {
        cosign(&sandbox, "cosign", &format!("{VERIFY} {name}.pub {image}")).ok();
    }
}

#[test]
fn podman_5_accepts_what_dockless_signed() {
    let (sandbox, newer, node) = (Sandbox::new(), Sandbox::trixie(), Node::start());
    generate(&sandbox, "release", P256);
    fs::copy(sandbox.path("release.pub"), newer.path("release.pub")).unwrap();
    push(&sandbox, &node, "app");
    let image = node.image("app:1");
    let rule = json!({"type": "sigstoreSigned", "keyPath": newer.path("release.pub"), "signedIdentity": {"type": "matchRepository"}});
    let policy = newer.write("policy.json", &json!({"default": [rule]}).to_string());
    fs::create_dir_all(newer.path("home/.config/containers/registries.d")).unwrap();
    newer.write(
        "home/.config/containers/registries.d/all.yaml",
        "default-docker:\n  use-sigstore-attachments: true\n",
    );
    let pull = || {
        newer.podman().words("pull --quiet --tls-verify=false --signature-policy").arg(&policy).arg(&image)
    };
    contains_all(&pull().fails(), &["A signature was required"]);
    dockless(&sandbox, &node, &format!("sign {image} --key release.key")).ok();
    pull().ok();
}

#[test]
fn skopeo_stores_a_gpg_signature_that_podman_and_the_policy_accept() {
    let sandbox = Sandbox::new();
    let tool = |program: &str, words: &str| {
        sandbox.tool(program).env("GNUPGHOME", sandbox.path("home")).words(words)
    };
    tool("gpg", "--batch --passphrase= --quick-generate-key release@example.org rsa2048 sign").ok();
    tool("gpg", "--armor --output release.asc --export").ok();
    let node = Node::with(&enforcing(&sandbox, &["release.asc"], &[]));
    let (mut layout, image) = (Layout::new(sandbox.path("layout")), node.image("app:1"));
    layout.runnable("1", Flavour::Oci, 0);
    let copy =
        |words: &str| tool("skopeo", "copy --dest-tls-verify=false").words(words).arg(layout.name("1"));
    let rule = json!({"type": "signedBy", "keyType": "GPGKeys", "keyPath": sandbox.path("release.asc")});
    let policy = sandbox.write("policy.json", &json!({"default": [rule]}).to_string());
    let pull = || {
        sandbox.podman().words("pull --quiet --tls-verify=false --signature-policy").arg(&policy).arg(&image)
    };
    copy("--quiet").arg(format!("docker://{image}")).ok();
    contains_all(&pull().fails(), &["it has no signature"]);
    let signed = copy("--sign-by release@example.org").arg(format!("docker://{image}")).run();
    tool("gpgconf", "--kill gpg-agent").ok();
    signed.ok();
    pull().ok();
    contains_all(
        &dockless(&sandbox, &node, "verify app:1 --key release.asc").ok(),
        &["gpg", "release@example.org"],
    );
}

#[test]
fn a_mirror_finds_bundles_in_a_registry_without_the_referrers_api() {
    let sandbox = Sandbox::new();
    let registry = DockerRegistry::start(&sandbox);
    let (mut layout, image) =
        (Layout::new(sandbox.path("layout")), format!("{}/library/app:1", registry.host()));
    layout.runnable("1", Flavour::Oci, 0);
    sandbox
        .tool("skopeo")
        .words("copy --dest-tls-verify=false")
        .arg(layout.name("1"))
        .arg(format!("docker://{image}"))
        .ok();
    cosign(&sandbox, "cosign3", "generate-key-pair").ok();
    cosign(&sandbox, "cosign3", "signing-config create --out offline.json").ok();
    cosign(&sandbox, "cosign3", SIGN_3).arg("cosign.key").arg(&image).ok();
    let upstream = format!("docker.io=http://{}", registry.host());
    let node = Node::with(&enforcing(&sandbox, &["cosign.pub"], &["--upstream", &upstream]));
    node.get("/v2/library/app/manifests/1").expect(200);
}

#[test]
fn images_of_an_engine_are_served_and_loaded_only_when_signed() {
    let sandbox = Sandbox::new();
    generate(&sandbox, "release", P256);
    let engine = Dockerd::start(&sandbox, None);
    engine.build(&sandbox, "built:1", 1);
    let options = enforcing(&sandbox, &["release.pub"], &["--engine", engine.host(), "--engine-load"]);
    let node = Node::with(&options);
    node.get("/v2/built/manifests/1").expect_error(403, "DENIED");
    dockless(&sandbox, &node, "sign built:1 --key release.key").ok();
    let index = node.get("/v2/built/manifests/1").expect(200).json();
    let image = format!("/v2/built/manifests/{}", index["manifests"][0]["digest"].as_str().unwrap());
    let config = node.get(&image).expect(200).json()["config"]["digest"].take();
    let node = node.restarted(&options);
    node.get(&format!("/v2/built/blobs/{}", config.as_str().unwrap())).expect(200);

    let is_loaded = |name: &str| !engine.docker(&sandbox).words("images --quiet").arg(name).ok().is_empty();
    push(&sandbox, &node, "unsigned");
    push(&sandbox, &node, "signed");
    dockless(&sandbox, &node, "sign signed:1 --key release.key").ok();
    crate::engines::machine::until("the signed image is loaded", || is_loaded("signed:1").then_some(()));
    // Images are loaded in the order of their pushes.
    assert!(!is_loaded("unsigned:1"));
}
