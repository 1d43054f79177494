//! Logging in with every client: correct and wrong passwords, and the message for a user without permission.

use std::fs;
use std::path::PathBuf;

use dockless_testkit::process::Options;

use crate::inside::tool::{Tool, contains_all};
use crate::inside::{Dockerd, Flavour, Layout, Node, Sandbox, Stored};

/// `alice` may do everything, `bob` pulls and pushes in `bob/**`, and everybody may pull `public/**`.
const RULES: &str = "\
[[access.rules]]
users = [\"alice\"]
repositories = [\"**\"]
actions = [\"pull\", \"push\", \"delete\", \"catalog\"]
[[access.rules]]
users = [\"bob\"]
repositories = [\"bob/**\"]
actions = [\"pull\", \"push\"]
[[access.rules]]
users = [\"*\", \"anonymous\"]
repositories = [\"public/**\"]
actions = [\"pull\"]
";

/// A node with access control and two images of alice: a private and a public one.
struct Guarded {
    node: Node,
    sandbox: Sandbox,
    stored: Stored,
}

impl Guarded {
    /// An empty directory for clients that do not have their own image store.
    fn pulled(&self) -> PathBuf {
        let folder = self.sandbox.path("pulled");
        let _ = fs::remove_dir_all(&folder);
        folder
    }
}

fn guarded() -> Guarded {
    let sandbox = Sandbox::new();
    let user =
        |name: &str, password: &str| sandbox.tool("htpasswd").words("-nbB -C 5").arg(name).arg(password).ok();
    let users = format!("{}{}", user("alice", "wonderland"), user("bob", "builder")).replace("\n\n", "\n");
    let users = sandbox.write("users", &users);
    let config = format!("[access]\nhtpasswd = \"{}\"\n{RULES}", users.display());
    let config = sandbox.write("dockless.toml", &config);
    let arguments = vec!["--config".to_owned(), config.display().to_string()];
    let node = Node::with(&Options { arguments, ..Options::default() }).asked_by("alice", "wonderland");
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("v1", Flavour::Oci, 3);
    node.push("alice/app", "v1", &layout, &stored);
    node.push("public/app", "v1", &layout, &stored);
    Guarded { node, sandbox, stored }
}

/// How a client logs in and pulls, and what it prints on errors.
struct Words {
    login: fn(&Guarded, &str, &str) -> Tool,
    pull: fn(&Guarded, &str) -> Tool,
    /// The output after a wrong password.
    wrong: &'static [&'static str],
    /// The output without login.
    refused: &'static [&'static str],
    /// The output for bob, who is logged in but has no permission.
    forbidden: &'static [&'static str],
}

/// The message of the node, which some clients print.
const FORBIDDEN: &[&str] = &["bob may not pull here"];

/// Checks a client: a public image needs no login; a private one is rejected without login, with a wrong password, and
/// for bob, who has no permission; alice can pull it.
fn check(words: &Words) {
    let guarded = guarded();
    let Guarded { node, stored, .. } = &guarded;
    let (public, private) = (node.image("public/app:v1"), node.image("alice/app:v1"));
    node.sends(stored.total(), || (words.pull)(&guarded, &public).ok());
    contains_all(&(words.pull)(&guarded, &private).fails(), words.refused);
    contains_all(&(words.login)(&guarded, "alice", "wrong").fails(), words.wrong);
    contains_all(&(words.pull)(&guarded, &private).fails(), words.refused);
    (words.login)(&guarded, "bob", "builder").ok();
    contains_all(&(words.pull)(&guarded, &private).fails(), words.forbidden);
    (words.login)(&guarded, "alice", "wonderland").ok();
    guarded.sandbox.empty_storage();
    node.sends(stored.total(), || (words.pull)(&guarded, &private).ok());
}

/// Runs `login --password-stdin`, which all clients support.
fn login(tool: Tool, guarded: &Guarded, user: &str, password: &str) -> Tool {
    tool.words("--username").arg(user).arg("--password-stdin").arg(guarded.node.host()).input(password)
}

#[test]
fn podman_logs_in_and_shows_errors() {
    check(&Words {
        login: |guarded, user, password| {
            login(guarded.sandbox.podman().words("login --tls-verify=false"), guarded, user, password)
        },
        pull: |guarded, image| guarded.sandbox.podman().words("pull --quiet --tls-verify=false").arg(image),
        wrong: &["invalid username/password"],
        refused: &["authentication required"],
        forbidden: FORBIDDEN,
    });
}

#[test]
fn skopeo_logs_in_and_shows_errors() {
    check(&Words {
        login: |guarded, user, password| {
            login(guarded.sandbox.tool("skopeo").words("login --tls-verify=false"), guarded, user, password)
        },
        pull: |guarded, image| {
            let tool = guarded.sandbox.tool("skopeo").words("copy --src-tls-verify=false");
            tool.arg(format!("docker://{image}")).arg(format!("dir:{}", guarded.pulled().display()))
        },
        wrong: &["invalid username/password"],
        refused: &["authentication required"],
        forbidden: FORBIDDEN,
    });
}

#[test]
fn buildah_logs_in_and_shows_errors() {
    check(&Words {
        login: |guarded, user, password| {
            login(guarded.sandbox.tool("buildah").words("login --tls-verify=false"), guarded, user, password)
        },
        pull: |guarded, image| {
            guarded
                .sandbox
                .tool("buildah")
                .words("pull --quiet --policy always --tls-verify=false")
                .arg(image)
        },
        wrong: &["invalid username/password"],
        refused: &["authentication required"],
        forbidden: FORBIDDEN,
    });
}

#[test]
fn crane_logs_in_and_shows_errors() {
    check(&Words {
        // crane saves the login without checking it.
        login: |guarded, user, password| {
            let host = guarded.node.host();
            let first_use = if user == "alice" { "crane catalog" } else { "true" };
            let line = format!(
                "crane auth login --username {user} --password {password} {host} && \
                 {{ {first_use} {host} || {{ crane auth logout {host}; false; }}; }}"
            );
            guarded.sandbox.tool("sh").arg("-c").arg(line)
        },
        pull: |guarded, image| {
            guarded.sandbox.tool("crane").words("pull --format oci").arg(image).arg(guarded.pulled())
        },
        wrong: &["UNAUTHORIZED: the user name, password or token is wrong"],
        refused: &["UNAUTHORIZED: authentication required"],
        forbidden: FORBIDDEN,
    });
}

#[test]
fn regctl_logs_in_and_shows_errors() {
    check(&Words {
        login: |guarded, user, password| {
            let tool =
                guarded.sandbox.tool("regctl").words("registry login --user").arg(user).arg("--pass-stdin");
            tool.arg(guarded.node.host()).input(password)
        },
        pull: |guarded, image| {
            let sandbox = &guarded.sandbox;
            sandbox
                .tool("regctl")
                .words("registry set --skip-check --tls disabled")
                .arg(guarded.node.host())
                .ok();
            let tool = sandbox.tool("regctl").words("image copy");
            tool.arg(image).arg(format!("ocidir://{}:v1", guarded.pulled().display()))
        },
        wrong: &["unauthorized"],
        refused: &["unauthorized"],
        forbidden: FORBIDDEN,
    });
}

#[test]
fn oras_logs_in_and_shows_errors() {
    check(&Words {
        login: |guarded, user, password| {
            login(guarded.sandbox.tool("oras").words("login --plain-http"), guarded, user, password)
        },
        pull: |guarded, image| {
            let tool =
                guarded.sandbox.tool("oras").words("copy --from-plain-http --to-oci-layout").arg(image);
            tool.arg(format!("{}:v1", guarded.pulled().display()))
        },
        wrong: &["unauthorized: the user name, password or token is wrong"],
        refused: &["unauthorized: authentication required"],
        forbidden: FORBIDDEN,
    });
}

#[test]
fn docker_logs_in_and_shows_errors() {
    let guarded = guarded();
    let Guarded { node, sandbox, stored, .. } = &guarded;
    let engine = Dockerd::start(sandbox, None);
    let docker_login =
        |user, password| login(engine.docker(sandbox).words("login"), &guarded, user, password);
    let pull = |image: &str| engine.docker(sandbox).words("pull").arg(image);
    let (public, private) = (node.image("public/app:v1"), node.image("alice/app:v1"));
    node.sends(stored.total(), || pull(&public).ok());
    engine.empty(sandbox);
    contains_all(&pull(&private).fails(), &["denied"]);
    contains_all(&docker_login("alice", "wrong").fails(), &["unauthorized"]);
    docker_login("bob", "builder").ok();
    contains_all(&pull(&private).fails(), &["bob may not pull"]);
    docker_login("alice", "wonderland").ok();
    node.sends(stored.total(), || pull(&private).ok());
    let pushed = node.image("alice/pushed:v1");
    engine.docker(sandbox).words("tag").arg(&private).arg(&pushed).ok();
    engine.docker(sandbox).words("push").arg(&pushed).ok();
    node.holds_pushed("alice/pushed", "v1");
    docker_login("bob", "builder").ok();
    contains_all(&engine.docker(sandbox).words("push").arg(&pushed).fails(), &["bob may not"]);
}

#[test]
fn containerd_pulls_and_pushes_with_credentials() {
    let guarded = guarded();
    let Guarded { node, sandbox, stored, .. } = &guarded;
    let engine = crate::inside::Containerd::start(sandbox);
    let private = node.image("alice/app:v1");
    let pull = |user: &str| {
        let tool = engine.ctr(sandbox).words("images pull --plain-http");
        if user.is_empty() { tool.arg(&private) } else { tool.arg("--user").arg(user).arg(&private) }
    };
    contains_all(&pull("").fails(), &["pull access denied"]);
    contains_all(&pull("alice:wrong").fails(), &["401 Unauthorized"]);
    contains_all(&pull("bob:builder").fails(), &["403 Forbidden"]);
    node.sends(stored.total(), || pull("alice:wonderland").ok());
    let pushed = node.image("alice/pushed:v1");
    engine.ctr(sandbox).words("images tag").arg(&private).arg(&pushed).ok();
    let push =
        |user: &str| engine.ctr(sandbox).words("images push --plain-http --user").arg(user).arg(&pushed);
    contains_all(&push("bob:builder").fails(), &["403 Forbidden"]);
    push("alice:wonderland").ok();
    node.holds_pushed("alice/pushed", "v1");
}
