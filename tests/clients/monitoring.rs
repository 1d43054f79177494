//! The files for Grafana and Prometheus in `deploy/`, against a Prometheus that scrapes a node.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use dockless_testkit::Client;
use dockless_testkit::process::{Options, free_port};
use dockless_testkit::wait::blocking::eventually;
use serde_json::Value;

use crate::inside::tool::{Tool, contains_all};
use crate::inside::{Daemon, Flavour, Layout, Node, Sandbox};

fn deploy(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy").join(name).canonicalize().unwrap()
}

/// A Prometheus that scrapes one node.
struct Prometheus {
    _daemon: Daemon,
    client: Client,
    runtime: tokio::runtime::Runtime,
}

impl Prometheus {
    fn start(sandbox: &Sandbox, node: &Node) -> Self {
        let address = format!("127.0.0.1:{}", free_port());
        let config = format!(
            "global: {{ scrape_interval: 500ms, evaluation_interval: 1s }}\nrule_files: [{}]\nscrape_configs:\n  - job_name: dockless\n    \
             static_configs: [{{ targets: ['{}'] }}]\n",
            deploy("prometheus/rules.yaml").display(),
            node.host()
        );
        let mut command = Command::new("prometheus");
        command.arg(format!("--config.file={}", sandbox.write("prometheus.yaml", &config).display()));
        command.arg(format!("--storage.tsdb.path={}", sandbox.path("prometheus").display()));
        command.arg(format!("--web.listen-address={address}"));
        let ready = || {
            let ready =
                sandbox.tool("curl").words("--silent --fail").arg(format!("http://{address}/-/ready"));
            ready.run().succeeded()
        };
        let daemon = Daemon::start(command, sandbox.path("prometheus.log"), ready);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        Self { _daemon: daemon, client: Client::new(address.parse().unwrap()), runtime }
    }

    fn get(&self, target: &str) -> Value {
        self.runtime.block_on(self.client.get(target).send()).expect(200).json()
    }

    /// The number of series that a query returns.
    fn series(&self, query: &str) -> usize {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let answer = self.get(&format!("/api/v1/query?query={encoded}"));
        answer["data"]["result"].as_array().unwrap().len()
    }
}

/// The queries of the dashboard, with the values that Grafana gives its variables.
fn queries() -> Vec<String> {
    let text = fs::read_to_string(deploy("grafana/dockless.json")).unwrap();
    let dashboard: Value = serde_json::from_str(&text).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let targets = panels.iter().flat_map(|panel| panel["targets"].as_array().into_iter().flatten());
    let queries = targets.map(|target| target["expr"].as_str().unwrap());
    let values = [("$__rate_interval", "2m"), ("$__range", "6h"), ("$instance", ".*")];
    let filled = queries.map(|query| {
        values.iter().fold(query.to_owned(), |query, (variable, value)| query.replace(variable, value))
    });
    filled.collect()
}

/// A node whose metrics include those of users, quotas, a mirrored registry and a cluster, and the other node of the
/// cluster.
fn cluster(sandbox: &Sandbox, upstream: &Node) -> (Node, Node) {
    let users = sandbox.tool("htpasswd").words("-nbB -C 5 alice wonderland").ok();
    let users = sandbox.write("users", users.trim_start());
    let config = format!(
        "cluster.listen = [\"127.0.0.1:{}\"]\naccess.htpasswd = \"{}\"\n[[storage.quotas]]\nrepositories = \"team/**\"\n\
         bytes = \"1GiB\"\n[[upstream]]\naddress = \"docker.io=http://{}\"\n",
        free_port(),
        users.display(),
        upstream.host()
    );
    let config = sandbox.write("dockless.toml", &config).display().to_string();
    let options = Options { arguments: vec!["--config".to_owned(), config], ..Options::default() };
    let node = Node::with(&options).asked_by("alice", "wonderland");
    let listen = ("DOCKLESS_CLUSTER_LISTEN".to_owned(), format!("127.0.0.1:{}", free_port()));
    let other = Node::with(&Options { environment: vec![listen], ..Options::default() });
    let join = node.command("cluster create").ok();
    other.command(join.strip_prefix("dockless ").unwrap()).ok();
    (node, other)
}

#[test]
fn every_query_of_the_dashboard_returns_data() {
    let (sandbox, upstream) = (Sandbox::new(), Node::start());
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("v1", Flavour::Oci, 3);
    upstream.push("team/base", "v1", &layout, &stored);
    let (node, _other) = cluster(&sandbox, &upstream);
    let prometheus = Prometheus::start(&sandbox, &node);

    node.push("team/app", "v1", &layout, &stored);
    node.holds("team/app", "v1", &layout, &stored);
    node.holds("docker.io/team/base", "v1", &layout, &stored);
    let _ = node.get("/v2/team/app/manifests/missing").expect(404);
    node.command("rm team/app:v1").ok();
    node.command("gc --now").ok();

    let queries = queries();
    assert!(queries.len() > 20, "the dashboard has {} queries", queries.len());
    eventually(|| match queries.iter().find(|query| prometheus.series(query) == 0) {
        Some(query) => Err(format!("no data for {query}")),
        None => Ok(()),
    });
    eventually(|| {
        let answer = prometheus.get("/api/v1/rules");
        let rules = answer["data"]["groups"][0]["rules"].as_array().unwrap();
        let unwell = rules.iter().find(|rule| rule["health"] != "ok");
        unwell.map_or(Ok(()), |rule| Err(format!("the rule {rule}")))
    });
}

#[test]
fn alerts_fire_in_the_situations_that_they_name() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/monitoring");
    let checked = Tool::new("promtool").words("test rules alerts.yaml").within(folder).run().everything();
    contains_all(&checked, &["SUCCESS"]);
}
