//! Encrypted images in both directions with skopeo, podman and containerd.

use std::fs;
use std::path::Path;
use std::process::Command;

use dockless_testkit::process::{Options, free_port};
use serde_json::json;

use crate::inside::layout::GREETING;
use crate::inside::tool::{Tool, contains_all};
use crate::inside::{Containerd, Daemon, Dockerd, Flavour, Layout, Node, Sandbox, Stored, ctr};

/// A node with the runnable image `plain/app:1`, and a sandbox with keys.
struct Site {
    node: Node,
    sandbox: Sandbox,
    layout: Layout,
    image: Stored,
}

impl Site {
    fn new(node: Node, sandbox: Sandbox, flavour: Flavour) -> Self {
        let keys = Path::new(env!("CARGO_MANIFEST_DIR")).join("../core/trust/fixtures");
        for name in ["keys/rsa.key", "keys/rsa.pub", "keys/p384.key", "keys/p384.pub", "encryption/rsa.crt"] {
            fs::copy(keys.join(name), sandbox.path(name.split_once('/').unwrap().1)).unwrap();
        }
        let mut layout = Layout::new(sandbox.path("layout"));
        let image = layout.runnable("1", flavour, 1);
        node.push("plain/app", "1", &layout, &image);
        Self { node, sandbox, layout, image }
    }

    fn dockless(&self, words: &str) -> Tool {
        self.node
            .command(words)
            .within(self.sandbox.path(""))
            .env("OCICRYPT_KEYPROVIDER_CONFIG", "providers.json")
    }

    fn skopeo(&self, options: &str, from: &str, to: &str) -> Tool {
        let copy =
            self.sandbox.tool("skopeo").words("copy --all --src-tls-verify=false --dest-tls-verify=false");
        let copy = copy.words(options);
        copy.arg(format!("docker://{}", self.node.image(from)))
            .arg(format!("docker://{}", self.node.image(to)))
    }

    /// Checks that a repository has the plain layers, and that its tag `1` lists them.
    #[track_caller]
    fn assert_plain(&self, repository: &str) {
        self.node.holds_pushed(repository, "1");
        let manifest = String::from_utf8(self.node.manifest(repository, "1").1.to_vec()).unwrap();
        assert!(!manifest.contains("encrypted"), "{manifest}");
        self.image.children.iter().for_each(|blob| contains_all(&manifest, &[blob.digest.as_str()]));
    }

    /// Lets skopeo decrypt what dockless encrypted, and the other way round. Each recipient and key is `[ours, theirs]`.
    fn both_ways(&self, name: &str, recipient: [&str; 2], key: [&str; 2]) {
        self.dockless(&format!("encrypt plain/app:1 {name}/ours:1 --recipient {}", recipient[0])).ok();
        self.skopeo(
            &format!("--decryption-key {}", key[1]),
            &format!("{name}/ours:1"),
            &format!("{name}/a:1"),
        )
        .ok();
        self.assert_plain(&format!("{name}/a"));
        self.skopeo(
            &format!("--encryption-key {}", recipient[1]),
            "plain/app:1",
            &format!("{name}/theirs:1"),
        )
        .ok();
        self.dockless(&format!("decrypt {name}/theirs:1 {name}/b:1 --key {}", key[0])).ok();
        self.assert_plain(&format!("{name}/b"));
    }
}

#[test]
fn skopeo_reads_and_writes_jwe_and_pkcs7() {
    let site = Site::new(Node::start(), Sandbox::new(), Flavour::Oci);
    site.both_ways("rsa", ["jwe:rsa.pub"; 2], ["rsa.key"; 2]);
    site.both_ways("ec", ["jwe:p384.pub"; 2], ["p384.key"; 2]);
    site.both_ways("pkcs7", ["pkcs7:rsa.crt"; 2], ["rsa.key", "rsa.key --decryption-key rsa.crt"]);
    let two = ["jwe:rsa.pub --recipient jwe:p384.pub", "jwe:rsa.pub --encryption-key jwe:p384.pub"];
    site.both_ways("two", two, ["p384.key"; 2]);
    site.skopeo("--decryption-key p384.key", "rsa/theirs:1", "added/plain:1").fails();
    site.dockless("encrypt rsa/theirs:1 added/app:1 --recipient jwe:p384.pub --key rsa.key").ok();
    site.skopeo("--decryption-key p384.key", "added/app:1", "added/plain:1").ok();
    site.assert_plain("added/plain");
}

#[test]
fn skopeo_reads_and_writes_packets_for_a_key_of_gpg() {
    let site = Site::new(Node::start(), Sandbox::new(), Flavour::Oci);
    let gpg = |words: &str| site.sandbox.tool("gpg").words("--batch --passphrase=").words(words).ok();
    gpg("--quick-generate-key you@example.org default default never");
    gpg("--output public.gpg --export");
    gpg("--output secret.gpg --export-secret-keys");
    site.both_ways("pgp", ["pgp:public.gpg", "pgp:you@example.org"], ["secret.gpg"; 2]);
    site.sandbox.tool("gpgconf").words("--kill all").ok();
}

#[test]
fn skopeo_reads_and_writes_an_index_of_three_platforms() {
    let mut site = Site::new(Node::start(), Sandbox::new(), Flavour::Oci);
    let index = crate::multi_arch(&mut site.layout);
    site.node.push("plain/multi", "1", &site.layout, &index);
    site.dockless("encrypt plain/multi:1 ours:1 --recipient jwe:p384.pub").ok();
    site.skopeo("--decryption-key p384.key", "ours:1", "a:1").ok();
    site.skopeo("--encryption-key jwe:p384.pub", "plain/multi:1", "theirs:1").ok();
    site.dockless("decrypt theirs:1 b:1 --key p384.key").ok();
    for blob in index.children.iter().flat_map(|image| &image.children) {
        for repository in ["a", "b"] {
            site.node.get(&format!("/v2/{repository}/blobs/{}", blob.digest)).expect(200);
        }
    }
}

/// Lets podman run what dockless encrypted, and dockless decrypt what podman pushed. Debian 12's cannot decrypt.
fn both_ways_with_podman(site: &Site, recipient: &str, key: &str) {
    let podman = |words: &str, image: &str| {
        let podman = site.sandbox.podman().env("OCICRYPT_KEYPROVIDER_CONFIG", "providers.json");
        podman.words(words).arg(site.node.image(image))
    };
    let runs = |image: &str| assert_eq!(podman("run --rm --network=none", image).ok().trim(), GREETING);
    site.dockless(&format!("encrypt plain/app:1 ours:1 --recipient {recipient}")).ok();
    podman("pull --tls-verify=false --retry=0", "ours:1").fails();
    podman(&format!("pull --tls-verify=false --decryption-key {key}"), "ours:1").ok();
    runs("ours:1");
    // podman compresses while it encrypts, so its key packets state the digests of the uncompressed layers.
    podman(&format!("push --tls-verify=false --encryption-key {recipient}"), "ours:1")
        .arg(site.node.image("theirs:1"))
        .ok();
    site.dockless(&format!("decrypt theirs:1 again:1 --key {key}")).ok();
    site.sandbox.podman().words("rmi --all --force").ok();
    podman("pull --tls-verify=false", "again:1").ok();
    runs("again:1");
}

#[test]
fn podman_reads_and_writes_jwe_for_an_image_of_docker() {
    both_ways_with_podman(
        &Site::new(Node::start(), Sandbox::trixie(), Flavour::Docker),
        "jwe:rsa.pub",
        "rsa.key",
    );
}

#[test]
fn podman_reads_and_writes_packets_of_a_provider_that_is_a_program() {
    let site = Site::new(Node::start(), Sandbox::trixie(), Flavour::Oci);
    let script = site.sandbox.write("provider.sh", include_str!("../encryption/provider.sh"));
    let provider = json!({ "cmd": { "path": "/bin/sh", "args": [script] } });
    site.sandbox.write("providers.json", &json!({ "key-providers": { "kms": provider } }).to_string());
    both_ways_with_podman(&site, "provider:kms:alpha", "provider:kms:alpha");
}

#[test]
fn podman_reads_and_writes_packets_of_a_provider_that_speaks_grpc() {
    let site = Site::new(Node::start(), Sandbox::trixie(), Flavour::Oci);
    let (port, socket) = (format!("127.0.0.1:{}", free_port()), site.sandbox.path("provider.sock"));
    let unix = format!("unix://{}", socket.display());
    let mut server = Command::new("/usr/bin/python3");
    server
        .arg(site.sandbox.write("provider.py", include_str!("encryption/provider.py")))
        .args([&port, &unix]);
    let _server = Daemon::start(server, site.sandbox.path("provider.log"), || socket.exists());
    let provide_at = |address: &str| {
        site.sandbox
            .write("providers.json", &json!({ "key-providers": { "kms": { "grpc": address } } }).to_string());
    };
    provide_at(&port);
    both_ways_with_podman(&site, "provider:kms:alpha", "provider:kms:alpha");
    provide_at(&unix);
    contains_all(
        &site.dockless("decrypt theirs:1 no:1 --key provider:kms:beta").fails(),
        &["`kms`", "no such key"],
    );
}

#[test]
fn containerd_runs_what_was_encrypted_and_its_images_are_decrypted() {
    let site = Site::new(Node::start(), Sandbox::trixie(), Flavour::Oci);
    let decoder = "[stream_processors.\"io.containerd.ocicrypt.decoder.v1.tar.gzip\"]\n\
                   accepts = [\"application/vnd.oci.image.layer.v1.tar+gzip+encrypted\"]\n\
                   returns = \"application/vnd.oci.image.layer.v1.tar+gzip\"\npath = \"ctd-decoder\"\n";
    let engine = Containerd::with(&site.sandbox, decoder);
    let ctr = |words: &str, image: &str| {
        site.sandbox
            .tool("ctr-imgcrypt")
            .arg("--address")
            .arg(engine.address())
            .words(words)
            .arg(site.node.image(image))
    };
    site.dockless("encrypt plain/app:1 ours:1 --recipient jwe:rsa.pub").ok();
    ctr("images pull --plain-http", "ours:1").fails();
    ctr("images pull --plain-http --key rsa.key", "ours:1").ok();
    ctr(&format!("{} --key rsa.key", ctr::run_words(&site.sandbox)), "ours:1").arg("decrypted").ok();
    assert_eq!(ctr::take_output(&site.sandbox).trim(), GREETING);
    ctr("images decrypt --key rsa.key", "ours:1").arg(site.node.image("a:1")).ok();
    ctr("images push --plain-http", "a:1").ok();
    site.assert_plain("a");
    ctr("images encrypt --recipient jwe:p384.pub", "a:1").arg(site.node.image("theirs:1")).ok();
    ctr("images push --plain-http", "theirs:1").ok();
    site.dockless("decrypt theirs:1 b:1 --key p384.key").ok();
    site.assert_plain("b");
}

#[test]
fn docker_runs_what_its_node_decrypts_and_the_engine_is_no_source_of_it() {
    let sandbox = Sandbox::new();
    let users = sandbox.write("users", &sandbox.tool("htpasswd").words("-nbB you secret").ok());
    let key = Path::new(env!("CARGO_MANIFEST_DIR")).join("../core/trust/fixtures/keys/rsa.key");
    let environment = [
        ("DOCKLESS_DECRYPTION", format!("[{{ repositories = 'secret/*', keys = ['{}'] }}]", key.display())),
        ("DOCKLESS_ACCESS_HTPASSWD", users.display().to_string()),
    ];
    let environment = environment.map(|(name, value)| (name.to_owned(), value)).into();
    let node = Node::with(&Options { environment, ..Options::default() }).asked_by("you", "secret");
    let site = Site::new(node, sandbox, Flavour::Oci);
    let engine = Dockerd::start(&site.sandbox, None);
    let docker =
        |words: &str, image: &str| engine.docker(&site.sandbox).words(words).arg(site.node.image(image));
    site.dockless("encrypt plain/app:1 secret/app:1 --recipient jwe:rsa.pub").ok();
    site.dockless("encrypt plain/app:1 secret/other:1 --recipient jwe:p384.pub").ok();
    docker("pull", "decrypted/secret/app:1").fails();
    engine
        .docker(&site.sandbox)
        .words("login --username you --password-stdin")
        .arg(site.node.host())
        .input("secret")
        .ok();
    docker("pull", "secret/app:1").fails();
    contains_all(&docker("pull", "decrypted/secret/other:1").fails(), &["no key fits layer", "EC P-384"]);
    assert_eq!(docker("run --rm --network none", "decrypted/secret/app:1").ok().trim(), GREETING);

    let arguments = vec!["--engine".to_owned(), engine.host().to_owned()];
    let beside = Node::with(&Options { arguments, ..Options::default() });
    docker("tag", "decrypted/secret/app:1").arg(site.node.image("retagged:1")).ok();
    let host = site.node.host().replace(':', "_");
    beside.get(&format!("/v2/{host}/retagged/manifests/1")).expect(200);
    beside.get(&format!("/v2/{host}/decrypted/secret/app/manifests/1")).expect(404);
    assert_eq!(beside.get("/v2/_catalog").json()["repositories"], json!([format!("{host}/retagged")]));

    // skopeo compresses these layers while it encrypts them, as podman does.
    engine.empty(&site.sandbox);
    let copy = |from: &str, to: &str| {
        let copy = site.sandbox.tool("skopeo").words("copy --dest-tls-verify=false --dest-creds you:secret");
        copy.arg(from).arg(to)
    };
    copy(&site.layout.name("1"), "dir:uncompressed").arg("--dest-decompress").ok();
    let target = format!("docker://{}", site.node.image("secret/theirs:1"));
    copy("dir:uncompressed", &target).words("--encryption-key jwe:rsa.pub").ok();
    assert_eq!(docker("run --rm --network none", "decrypted/secret/theirs:1").ok().trim(), GREETING);
}
