//! The guides to running a node: console, settings, monitoring and webhooks.

use std::fs;

use serde_json::Value;

use super::{Machine, block, blocks, commands, fill};
use crate::inside::layout::folder;
use crate::inside::tool::contains_all;
use crate::inside::{Daemon, Flavour, Layout};

/// Creates an image, and returns the command that pushes it under a name.
fn push(machine: &Machine, image: &str, seed: u64) -> String {
    let mut layout = Layout::new(machine.sandbox.path(&format!("layout-{seed}")));
    layout.image("v1", Flavour::Oci, "amd64", &[vec![folder(&seed.to_string())]]);
    format!("skopeo copy --dest-tls-verify=false {} docker://127.0.0.1:5000/{image}", layout.name("v1"))
}

/// Accepts every `POST` to port 4318. It appends path and `Authorization` to `requests`, and the body to `bodies`.
fn start_receiver(machine: &Machine) -> Daemon {
    let program = "\
import http.server
class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        with open('requests', 'a') as requests, open('bodies', 'ab') as bodies:
            print(self.path, self.headers['Authorization'], file=requests)
            bodies.write(self.rfile.read(int(self.headers['Content-Length'])))
        self.send_response(200)
        self.end_headers()
http.server.HTTPServer(('127.0.0.1', 4318), Receiver).serve_forever()
";
    machine.sandbox.write("receiver.py", program);
    machine.start("receiver", "python3 receiver.py", "curl 127.0.0.1:4318")
}

#[test]
fn commands_show_what_the_console_shows() {
    let machine = Machine::new();
    machine.serve("dockless serve");
    machine.run(&push(&machine, "team/app:1", 1));
    machine.run("dockless tag team/app:1 2-rc1; dockless tag team/app:1 stable");
    let lines = commands("docs/guides/console.md", "Find an image");
    let [about, inspect, tags] = [0, 1, 2].map(|line| machine.run(&lines[line]));
    contains_all(&about, &["team/app", "public"]);
    contains_all(&inspect, &["1, 2-rc1, stable", "sha256:"]);
    assert!(tags.contains("2-rc1") && !tags.contains("stable"), "{tags}");
}

#[test]
fn edited_settings_take_effect_without_a_restart() {
    const PAGE: &str = "docs/guides/settings.md";
    let machine = Machine::new();
    machine.serve("dockless serve");
    machine.sandbox.write("edited.toml", &blocks(PAGE, "Change the settings", "toml")[0]);
    machine.run(
        "openssl ecparam -genkey -name prime256v1 | openssl ec -pubout >cosign.pub; echo hunter2 >hub-token",
    );
    let edit = machine.shell(&block(PAGE, "Change the settings")).env("EDITOR", "cp edited.toml");
    contains_all(&edit.ok(), &["access.accounts", "tags.immutable", "trust.policy", "upstream"]);
    contains_all(&machine.run("curl --silent 127.0.0.1:5000/v2/"), &["UNAUTHORIZED"]);
    let shown = machine.run("dockless settings show");
    contains_all(&shown, &["BEGIN PUBLIC KEY", "(secret)"]);
    assert!(!shown.contains("hunter2"), "{shown}");

    machine.run(&block(PAGE, "Change one rule"));
    contains_all(&machine.run("dockless settings show"), &["builds", "tags.immutable"]);
    contains_all(&machine.run(&block(PAGE, "Go back")), &["+ gc.retention", "- gc.retention"]);
    assert!(!machine.run("dockless settings show").contains("builds"));
}

#[test]
fn a_push_shows_in_metrics_traces_and_audit_log() {
    const PAGE: &str = "docs/guides/monitoring.md";
    let machine = Machine::new();
    let _collector = start_receiver(&machine);
    machine.run("mkdir /var/log/dockless /etc/prometheus");
    let settings = ["Traces", "Audit log"].map(|section| blocks(PAGE, section, "toml").concat()).concat();
    machine.serve_with(&settings);
    machine.run(&push(&machine, "team/app:1", 1));
    contains_all(&machine.run(&block(PAGE, "Check a node")), &["# TYPE dockless_"]);
    machine.until("grep 'PUT.*/v2/team/app/manifests/1' /var/log/dockless/audit.log");
    machine.until("grep /v1/traces requests && grep -a team/app bodies");

    // Only a node that other machines can reach has a certificate.
    machine.serve("dockless serve --listen 0.0.0.0:5000 --trusted-network");
    machine.sandbox.write("prometheus.yml", &blocks(PAGE, "Metrics", "yaml")[0]);
    let rules = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/prometheus/rules.yaml");
    fs::copy(rules, machine.sandbox.path("etc/prometheus/dockless.yaml")).unwrap();
    machine
        .run("cp node/keys/authority.pem /etc/prometheus/dockless.crt; promtool check config prometheus.yml");
}

#[test]
fn a_webhook_gets_the_pushes_that_match() {
    const PAGE: &str = "docs/guides/webhooks.md";
    let machine = Machine::new();
    let _receiver = start_receiver(&machine);
    machine.docker().build(&machine.sandbox, "you/app:1", 7);
    machine.serve("dockless serve");
    let settings = &blocks(PAGE, "Add a webhook", "toml")[0];
    machine
        .sandbox
        .write("settings.toml", &fill(settings, &[("https://ci.example.org", "http://127.0.0.1:4318")]));
    machine.run("mkdir /etc/dockless; echo 'Bearer secret' >/etc/dockless/hook");
    let lines = commands(PAGE, "Add a webhook");
    let [apply, tag, matching] = &lines[..] else { panic!("{lines:?}") };
    // Events come in order, so those of the other pushes would be the first.
    for line in
        [apply, tag, &push(&machine, "team/app:edge", 1), &push(&machine, "other/app:v1", 2), matching]
    {
        machine.run(line);
    }
    machine.until("test -s bodies");
    let body: Value = serde_json::from_str(&machine.run("cat bodies")).unwrap();
    let event = &body["events"][0];
    let target = &event["target"];
    assert_eq!([&event["action"], &target["repository"], &target["tag"]], ["push", "team/app", "v1"]);
    machine.until("grep -x '/hook Bearer secret' requests");
}
