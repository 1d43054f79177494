//! The console in Debian's Chromium: every page with an accessibility check, the keyboard, what is hidden from a user, and
//! a login at an OpenID Connect provider.

use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;

use dockless_testkit::client::basic;
use dockless_testkit::process::{Options, binary, free_port};

use crate::guides::{block, blocks, fill};
use crate::inside::sandbox::tools;
use crate::inside::tool::{Tool, contains_all};
use crate::inside::{Daemon, Dockerd, Flavour, Layout, Node, Sandbox, Stored};

const PASSWORD: &str = "correct horse";

/// A scan that finds a vulnerability, and one whose program is out of order.
const SCANS: &str = r#"
[[scan]]
name = "packages"
repositories = "**"
command = ["echo", """{"SchemaVersion": 2, "ArtifactName": "image", "Results": [{"Vulnerabilities": [
    {"VulnerabilityID": "CVE-2024-3094", "Severity": "CRITICAL", "PkgName": "liblzma5", "InstalledVersion": "5.6.0-0.2",
     "FixedVersion": "5.6.1+really5.4.5-1", "Title": "xz: malicious code", "PrimaryURL": "https://advisories.test/1"},
    {"VulnerabilityID": "CVE-2023-2", "Severity": "HIGH", "PkgName": "zlib1g"},
    {"VulnerabilityID": "CVE-2023-3", "Severity": "MEDIUM", "PkgName": "tar"}]}]}"""]

[[scan]]
name = "licences"
repositories = "**"
command = ["sh", "-c", "echo the database is missing >&2; exit 1"]
"#;

/// A node with accounts: `root` manages it, `alice` has the private image `alice/notes` and the public one `alice/site`,
/// and `bob` has nothing.
struct Registry {
    sandbox: Sandbox,
    node: Node,
}

impl Registry {
    fn start(port: u16, configuration: &str) -> Self {
        let sandbox = Sandbox::new();
        let text = format!("[access]\naccounts = true\n{configuration}");
        let config = sandbox.write("dockless.toml", &text).display().to_string();
        let options = Options {
            arguments: vec!["--config".to_owned(), config],
            port: Some(port),
            ..Options::default()
        };
        let node = Node::with(&options);
        for user in ["root --administrator", "alice", "bob"] {
            node.command(&format!("user add {user} --password-stdin")).input(PASSWORD).ok();
        }
        let node = node.asked_by("root", PASSWORD);
        let mut layout = Layout::new(sandbox.path("layout"));
        let stored: Stored = layout.runnable("v1", Flavour::Oci, 3);
        for repository in ["alice/notes", "alice/site"] {
            node.push(repository, "v1", &layout, &stored);
            node.push(repository, "v2", &layout, &stored);
        }
        node.command("public add alice/site").ok();
        Self { sandbox, node }
    }

    fn browser(&self, command: &str, user: &str) -> Tool {
        let tool = self.sandbox.tool("node").arg(tools().join("console/browser.mjs"));
        tool.arg(command).arg(format!("http://{}", self.node.host())).arg(user)
    }
}

#[test]
fn every_page_is_accessible_in_every_form() {
    let registry = Registry::start(free_port(), SCANS);
    let node = &registry.node;
    node.command("scan alice/site:v1 --wait --timeout 60s").fails();
    node.command("org add acme --owner alice").ok();
    node.command("swarm create").ok();
    let pages = [
        "/",
        "/?q=none",
        "/?q=site:v1&severity=critical&sort=pulls",
        "/repositories/alice/site",
        "/images/alice/site:v1",
        "/scans/alice/site:v1?scan=packages",
        "/scans/alice/site:v1?scan=licences",
        "/files/alice/site:v1",
        "/files/alice/site:v1?path=/etc/passwd",
        "/compare?from=alice/site:v1&to=v2",
        "/delete?image=alice/site:v1",
        "/retention?repository=alice/site&keep=1",
        "/activity",
        "/disk",
        "/state",
        "/certificate",
        "/vulnerabilities?q=CVE-2024-3094",
        "/nodes",
        "/account",
        "/users",
        "/rules",
        "/audit",
        "/organisations",
        "/organisations/acme",
    ];
    // All pages in one command would come close to its time limit on a busy machine.
    for pages in pages.chunks(7) {
        pages.iter().fold(registry.browser("pages", "root").arg(PASSWORD), Tool::arg).ok();
    }
}

#[test]
fn the_console_needs_no_mouse_and_hides_private_repositories() {
    let registry = Registry::start(free_port(), "");
    registry.browser("keyboard", "alice").arg(PASSWORD).arg("alice/notes").ok();
    registry.browser("hidden", "bob").arg(PASSWORD).arg("alice/notes").ok();
}

#[test]
fn a_link_leads_through_the_login_to_the_vulnerabilities() {
    let registry = Registry::start(free_port(), SCANS);
    registry.node.command("scan alice/notes:v1 --wait --timeout 60s").fails();
    registry.browser("scans", "alice").arg(PASSWORD).arg("alice/notes").ok();
}

#[test]
fn images_are_deleted_through_the_nginx_of_the_manual() {
    let (registry, port) = (Registry::start(free_port(), ""), free_port());
    let location = blocks("docs/reference/reverse-proxy.md", "Below a path prefix", "nginx").concat();
    let location = location.replace("127.0.0.1:5000", &registry.node.host());
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
         http {{ access_log off; server {{ listen 127.0.0.1:{port}; keepalive_requests 1; {location} }} }}"
    );
    let mut nginx = Command::new("/usr/sbin/nginx");
    nginx
        .arg("-c")
        .arg(registry.sandbox.write("nginx.conf", &config))
        .arg("-p")
        .arg(registry.sandbox.path("tmp"));
    let answers = || TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok();
    let _nginx = Daemon::start(nginx, registry.sandbox.path("nginx.log"), answers);
    let browser = registry.sandbox.tool("node").arg(tools().join("console/browser.mjs")).arg("cleanup");
    browser.arg(format!("http://tools.test:{port}/registry")).args(["alice", PASSWORD, "alice/notes"]).ok();
    registry.node.get("/v2/alice/notes/manifests/v2").expect(404);
    // It sends several requests, and this nginx closes the connection after each.
    let command = registry.sandbox.tool(&binary().display().to_string()).words("ls --host");
    contains_all(&command.arg(format!("http://127.0.0.1:{port}/registry")).ok(), &["alice/site"]);
}

#[test]
fn an_uploaded_page_runs_no_script() {
    let registry = Registry::start(free_port(), "");
    let path = "/v2/alice/site/manifests/page";
    let push = registry.sandbox.tool("curl").words("--silent --fail -X PUT -H content-type:text/html --user");
    let push = push.arg(format!("alice:{PASSWORD}")).arg(format!("http://{}{path}", registry.node.host()));
    push.arg("--data").arg(r#"{"note":"<script>document.title='ran'</script>"}"#).ok();
    registry.browser("content", "root").arg(PASSWORD).arg(path).ok();
}

#[test]
fn only_pages_of_allowed_origins_use_an_open_node() {
    let (sandbox, port) = (Sandbox::new(), free_port());
    let environment = vec![("DOCKLESS_HTTP_ALLOWED_ORIGINS".to_owned(), format!("http://ui.test:{port}"))];
    let node = Node::with(&Options { environment, ..Options::default() });
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("v1", Flavour::Oci, 0);
    node.push("app", "v1", &layout, &stored);
    Registry { sandbox, node }.browser("sites", "-").arg(port.to_string()).ok();
}

#[test]
fn docker_logs_in_with_a_token_of_an_openid_user() {
    const PAGE: &str = "docs/guides/openid.md";
    const GROUPS: &str = "Give groups their permissions";
    let (port, provider_port) = (free_port(), free_port());
    let issuer = format!("http://127.0.0.1:{provider_port}");
    let values = [
        ("[access]\naccounts = true\n", ""),
        ("https://login.example.org/realms/team", &issuer),
        ("client_secret_file = \"/etc/dockless/openid-secret\"", "client_secret = 'between-us'"),
    ];
    let openid = fill(&blocks(PAGE, "Connect a provider", "toml")[0], &values);
    let groups = fill(&blocks(PAGE, GROUPS, "toml")[0], &[("[openid]", "")]);
    let registry = Registry::start(port, &format!("{openid}{groups}"));
    let run = |line: &str| registry.node.command(&fill(line, &[("dockless ", "")]).replace('\'', "")).ok();
    run("dockless org add acme");
    run(&block(PAGE, GROUPS));
    let mut provider = Command::new("node");
    let callback = format!("http://{}/login/openid/callback", registry.node.host());
    provider.arg(tools().join("console/provider.mjs")).arg(provider_port.to_string()).arg(callback);
    let answers = || TcpStream::connect((Ipv4Addr::LOCALHOST, provider_port)).is_ok();
    let _provider = Daemon::start(provider, registry.sandbox.path("provider.log"), answers);
    let token = registry.browser("openid", "carol").ok();
    let engine = Dockerd::start(&registry.sandbox, None);
    let login = |password: &str| {
        let docker = engine.docker(&registry.sandbox).words("login --username carol --password-stdin");
        docker.arg(registry.node.host()).input(password)
    };
    contains_all(&login("any").fails(), &["unauthorized"]);
    login(token.trim()).ok();
    for (repository, status) in [("acme/web/site", 202), ("acme/other", 403)] {
        let upload = registry.node.client().post(&format!("/v2/{repository}/blobs/uploads/"));
        let upload = upload.header("authorization", basic("carol", token.trim()));
        registry.node.block_on(upload.send()).expect(status);
    }

    // Without the link, the name of an existing account is refused.
    run(&fill(&block(PAGE, "Link an existing account"), &[("248289761001", "bob")]));
    registry.browser("openid", "bob").ok();
}
