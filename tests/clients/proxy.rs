//! A node behind nginx, which terminates TLS and forwards only `/v2/`. Pushes, pulls and logins work without settings
//! for it, whether or not nginx buffers requests.

use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use dockless_testkit::process::{Options, free_port};

use crate::inside::tool::{Tool, contains_all};
use crate::inside::{Dockerd, DockerdOptions, Flavour, Layout, Node, Sandbox};

/// nginx in front of a node, with its own certificate.
struct Nginx {
    child: Child,
    /// `localhost:PORT`.
    host: String,
    certificate: PathBuf,
}

impl Nginx {
    /// Starts nginx with additional `settings` in its server block.
    fn start(sandbox: &Sandbox, upstream: &str, settings: &str) -> Self {
        let port = free_port();
        let (key, certificate) = (sandbox.path("nginx.key"), sandbox.path("certs/ca.crt"));
        fs::create_dir_all(sandbox.path("certs")).unwrap();
        let make = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=localhost";
        let make =
            sandbox.tool("openssl").words(make).words("-addext subjectAltName=DNS:localhost,IP:127.0.0.1");
        make.arg("-keyout").arg(&key).arg("-out").arg(&certificate).ok();
        let folder = sandbox.path("nginx");
        fs::create_dir_all(&folder).unwrap();
        let config = format!(
            "daemon off;\nmaster_process off;\npid {0}/pid;\nerror_log stderr;\nevents {{}}\nhttp {{\n\
             access_log off;\nclient_body_temp_path {0}/body;\nproxy_temp_path {0}/proxy;\nfastcgi_temp_path {0}/f;\n\
             uwsgi_temp_path {0}/u;\nscgi_temp_path {0}/s;\nserver {{\nlisten 127.0.0.1:{port} ssl;\n\
             ssl_certificate {1};\nssl_certificate_key {2};\nclient_max_body_size 0;\n\
             location /v2/ {{\nproxy_pass http://{upstream};\nproxy_http_version 1.1;\n{settings}\n}}\n}}\n}}\n",
            folder.display(),
            certificate.display(),
            key.display(),
        );
        let config = sandbox.write("nginx.conf", &config);
        let log = fs::File::create(sandbox.path("nginx.log")).unwrap();
        let mut command = Command::new("/usr/sbin/nginx");
        command
            .arg("-c")
            .arg(config)
            .arg("-p")
            .arg(&folder)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        let nginx = Self { child: command.spawn().unwrap(), host: format!("localhost:{port}"), certificate };
        let ask = format!(
            "--silent --retry 50 --retry-delay 0 --retry-connrefused --max-time 20 https://{}/v2/",
            nginx.host
        );
        sandbox.tool("curl").arg("--cacert").arg(&nginx.certificate).words(&ask).ok();
        nginx
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The headers with which a proxy describes the original request.
const TELLS: &str = "proxy_set_header Host $http_host;\nproxy_set_header X-Forwarded-Proto $scheme;\n\
                     proxy_set_header X-Forwarded-For $remote_addr;\n";

fn skopeo(sandbox: &Sandbox, words: &str) -> Tool {
    sandbox.tool("skopeo").words(words)
}

/// Pushes and pulls with several clients through nginx with the given settings, then logs in to a node with access
/// control.
fn through(settings: &str) {
    let sandbox = Sandbox::new();
    let users = sandbox.tool("htpasswd").words("-nbB -C 5 alice wonderland").ok();
    let users = sandbox.write("users", users.trim_start());
    let arguments = vec!["--htpasswd".to_owned(), users.display().to_string()];
    let node = Node::with(&Options { arguments, ..Options::default() }).asked_by("alice", "wonderland");
    let nginx = Nginx::start(&sandbox, &node.host(), settings);
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("v1", Flavour::Oci, 20);
    let remote = format!("docker://{}/proxied/app:v1", nginx.host);
    let certs = format!("--src-cert-dir={0} --dest-cert-dir={0}", sandbox.path("certs").display());
    let copy = |from: &str, to: &str| {
        skopeo(&sandbox, "copy --preserve-digests")
            .words(&certs)
            .words("--dest-creds alice:wonderland")
            .arg(from)
            .arg(to)
    };
    node.receives(stored.total(), || copy(&layout.name("v1"), &remote).ok());
    node.holds("proxied/app", "v1", &layout, &stored);

    let password =
        |tool: Tool| tool.words("--username alice --password-stdin").arg(&nginx.host).input("wonderland");
    let cert_dir = format!("--cert-dir={}", sandbox.path("certs").display());
    contains_all(&sandbox.podman().words("pull").arg(&cert_dir).arg(&remote).fails(), &["denied"]);
    password(sandbox.podman().words("login").arg(&cert_dir)).ok();
    node.sends(stored.total(), || sandbox.podman().words("pull --quiet").arg(&cert_dir).arg(&remote).ok());

    let environment = &[("SSL_CERT_FILE", nginx.certificate.to_str().unwrap())];
    let engine = Dockerd::with(&sandbox, &DockerdOptions { environment, ..DockerdOptions::default() });
    password(engine.docker(&sandbox).words("login")).ok();
    let image = format!("{}/proxied/app:v1", nginx.host);
    node.sends(stored.total(), || engine.docker(&sandbox).words("pull").arg(&image).ok());
    let built = format!("{}/proxied/built:v1", nginx.host);
    engine.build(&sandbox, &built, 51);
    engine.docker(&sandbox).words("push").arg(&built).ok();
    node.holds_pushed("proxied/built", "v1");

    let crane = |words: &str| sandbox.tool("crane").env("SSL_CERT_FILE", &nginx.certificate).words(words);
    let copied = format!("{}/proxied/crane:v1", nginx.host);
    crane("copy").arg(&image).arg(&copied).ok();
    node.holds("proxied/crane", "v1", &layout, &stored);
}

#[test]
fn a_proxy_that_streams_requests() {
    through(&format!("{TELLS}proxy_request_buffering off;\nproxy_buffering off;"));
}

#[test]
fn a_proxy_that_buffers_requests() {
    through(&format!("{TELLS}proxy_request_buffering on;"));
}

#[test]
fn relative_locations_work_behind_a_proxy_that_rewrites_host() {
    let (node, sandbox) = (Node::start(), Sandbox::new());
    // Without the client's `Host`, the node receives its own address.
    let nginx = Nginx::start(&sandbox, &node.host(), "proxy_request_buffering off;");
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("v1", Flavour::Oci, 3);
    let remote = format!("docker://{}/rewritten/app:v1", nginx.host);
    let certs = format!("--dest-cert-dir={}", sandbox.path("certs").display());
    skopeo(&sandbox, "copy --preserve-digests").words(&certs).arg(layout.name("v1")).arg(&remote).ok();
    node.holds("rewritten/app", "v1", &layout, &stored);
}
