//! Tokens by a key pair: a node is the token server of docker-registry, and of another node.

use std::ffi::OsStr;
use std::path::Path;

use dockless_testkit::process::Options;

use crate::inside::registry::DockerRegistry;
use crate::inside::tool::contains_all;
use crate::inside::{Flavour, Layout, Node, Sandbox};

const RULES: &str = "\
[[access.rules]]
users = ['alice']
repositories = ['alice/**']
actions = ['pull', 'push']
";

fn configured(sandbox: &Sandbox, name: &str, text: &str) -> Node {
    let config = sandbox.write(name, text);
    let arguments = vec!["--config".to_owned(), config.display().to_string()];
    Node::with(&Options { arguments, ..Options::default() })
}

/// Logs in as alice, who may push below her name and nowhere else, and pulls.
fn push_and_pull(sandbox: &Sandbox, host: &str, layout: &Path) {
    let copy = |options: &str, from: String, to: String| {
        sandbox.tool("skopeo").words("copy").words(options).arg(from).arg(to)
    };
    let image = |name: &str| format!("docker://{host}/{name}:v1");
    let source = format!("oci:{}:v1", layout.display());
    contains_all(&copy("--dest-tls-verify=false", source.clone(), image("alice/app")).fails(), &["denied"]);
    let login = sandbox.tool("skopeo").words("login --tls-verify=false --username alice --password-stdin");
    login.arg(host).input("wonderland").ok();
    copy("--dest-tls-verify=false", source.clone(), image("alice/app")).ok();
    let pulled = format!("dir:{}", sandbox.path(&format!("pulled-{}", host.replace(':', "-"))).display());
    copy("--src-tls-verify=false", image("alice/app"), pulled).ok();
    contains_all(&copy("--dest-tls-verify=false", source, image("bob/app")).fails(), &["denied"]);
}

/// A node that issues tokens for the registries `plain` and `second`, by the commands of the manual.
pub(crate) fn issuer(sandbox: &Sandbox) -> Node {
    sandbox.tool("openssl").words("ecparam -genkey -name prime256v1 -noout -out token.key").ok();
    sandbox.tool("openssl").words("ec -in token.key -pubout -out token.pub").ok();
    sandbox
        .tool("openssl")
        .words("req -x509 -new -key token.key -days 30 -subj /CN=tokens -out token.crt")
        .ok();
    let users = sandbox.tool("htpasswd").words("-nbB -C 5 alice wonderland").ok();
    let users = sandbox.write("users", &users);
    let file = |name: &str| sandbox.path(name).display().to_string();
    configured(
        sandbox,
        "issuer.toml",
        &format!(
            "[access]\nhtpasswd = '{}'\n[access.token]\nissuer = 'auth'\nprivate_key = '{}'\ncertificate = '{}'\n\
             services = ['plain', 'second']\n{RULES}",
            users.display(),
            file("token.key"),
            file("token.crt")
        ),
    )
}

/// Pushes to and pulls from a registry whose tokens come from a node; then another node mirrors it with the password.
pub(crate) fn check_registry(program: impl AsRef<OsStr>) {
    let sandbox = Sandbox::new();
    let issuer = issuer(&sandbox);
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("v1", Flavour::Oci, 3);
    let realm = format!("http://{}/v2/token", issuer.host());
    let registry = DockerRegistry::with_tokens(&sandbox, program, &realm, "plain");
    push_and_pull(&sandbox, &registry.host(), &sandbox.path("layout"));
    for (password, status) in [("wonderland", 200), ("wrong", 403)] {
        let upstream = format!(
            "[[upstream]]\naddress = 'hub=http://{}'\ntoken_server = '127.0.0.1'\nusername = 'alice'\npassword = '{password}'\n",
            registry.host(),
        );
        let mirror = configured(&sandbox, "mirror.toml", &upstream);
        let found = mirror.get("/v2/hub/alice/app/manifests/v1");
        assert_eq!(found.status, status, "{}", String::from_utf8_lossy(&found.body));
        if status == 200 {
            mirror.holds("hub/alice/app", "v1", &layout, &stored);
        }
    }
}

#[test]
fn docker_registry_takes_the_tokens_of_a_node() {
    check_registry("docker-registry");
}

#[test]
fn a_node_takes_the_tokens_of_another_one_by_its_key_or_certificate() {
    let sandbox = Sandbox::new();
    let issuer = issuer(&sandbox);
    let mut layout = Layout::new(sandbox.path("layout"));
    layout.runnable("v1", Flavour::Oci, 3);
    for key in ["token.pub", "token.crt"] {
        let text = format!(
            "[access.token]\nrealm = 'http://{}/v2/token'\nissuer = 'auth'\naudience = 'second'\npublic_key = '{}'\n",
            issuer.host(),
            sandbox.path(key).display()
        );
        push_and_pull(&sandbox, &configured(&sandbox, "second.toml", &text).host(), &sandbox.path("layout"));
    }
}
