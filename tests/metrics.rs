//! The metrics that the dashboard and the alerts in `deploy/` use.

use std::collections::BTreeMap;
use std::sync::Mutex;

use dockless_runtime::Disk as _;
use dockless_runtime::disk::RealDisk;
use dockless_store::blob_path;
use dockless_testkit::command::on;
use dockless_testkit::machine::Kind;
use dockless_testkit::machine::swarm::swarm_of;
use dockless_testkit::process::Options;
use dockless_testkit::wait::until;
use dockless_testkit::{Client, ImageBuilder, Machine, Process, pull};

const QUERIES: [&str; 2] =
    [include_str!("../deploy/grafana/dockless.json"), include_str!("../deploy/prometheus/rules.yaml")];

/// The output of `htpasswd -nbB -C 4 you secret`.
const USERS: &str = "you:$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\n";

/// A layer that is too large to be cached in memory.
const UNCACHED_BYTES: usize = 2 << 20;

/// The metrics that have not changed yet, each with the value that it had first on each node.
struct Unmoved(Mutex<BTreeMap<&'static str, BTreeMap<u16, f64>>>);

impl Unmoved {
    fn new() -> Self {
        let words =
            QUERIES.iter().flat_map(|text| text.split(|one: char| !one.is_alphanumeric() && one != '_'));
        let names = words.filter(|word| word.starts_with("dockless_"));
        Self(Mutex::new(names.map(|name| (name, BTreeMap::new())).collect()))
    }

    /// Reads the metrics of a node. One that is absent counts as 0.
    async fn scrape(&self, client: &Client) {
        let page = client.get("/metrics").send().await.expect(200);
        let page = String::from_utf8_lossy(&page.body);
        self.0.lock().unwrap().retain(|name, first| {
            let series = page.lines().filter(|line| line.split(['{', ' ']).next() == Some(*name));
            let sum: f64 = series.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum();
            *first.entry(client.address().port()).or_insert(sum) == sum
        });
    }

    /// Scrapes until the metrics whose names begin with `start` have changed.
    async fn wait_for(&self, start: &str, client: &Client) {
        until(&format!("{start}* does not move"), async || {
            self.scrape(client).await;
            !self.0.lock().unwrap().keys().any(|name| name.starts_with(start))
        })
        .await;
    }
}

fn cluster_node(configuration: &str) -> Machine {
    let machine = Machine::new(Kind::Cluster).configured(configuration);
    machine.write("users", USERS);
    machine.started()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_metric_of_the_dashboard_and_the_alerts_moves() {
    let (unmoved, [mut first, second]) = (Unmoved::new(), swarm_of(77, &[]).await);
    assert!(unmoved.0.lock().unwrap().len() > 20);
    let [image, removed, damaged] =
        [1, 2, 3].map(|seed| ImageBuilder::new(seed).layers(1, UNCACHED_BYTES).build());

    // Lookups of members of this release, and connections and requests that stay open.
    let reader = second.client();
    unmoved.scrape(&reader).await;
    first.client().push_image("team/base", Some("1"), &image).await;
    pull(&reader, "team/base", "1", &image).await;
    let open = tokio::net::TcpStream::connect(reader.address()).await.unwrap();
    open.writable().await.unwrap();
    open.try_write(b"PUT /v2/app/manifests/1 HTTP/1.1\r\nhost: localhost\r\ncontent-length: 9\r\n\r\n")
        .unwrap();
    first.kill();
    for start in ["dockless_swarm_", "dockless_http_connections", "dockless_http_requests"] {
        unmoved.wait_for(start, &reader).await;
    }

    // A site that has no list of tags yet.
    let report = r#"{"id": "1", "name": "site", "subscription": {"patterns": ["none/**"], "tags": 0, "lacking": 0, "lacking_tags": []}}"#;
    reader.post("/agent/v1/report").body(report).send().await.expect(200);
    unmoved.wait_for("dockless_sites_", &reader).await;

    // The same node, with a name for which it gets no certificate.
    let plain = Process::start(&Options::default());
    unmoved.scrape(&plain.client()).await;
    let options =
        Options { port: Some(plain.address().port()), ..crate::cli::domain::with_domain(&["--open"]) };
    let public = Process::start_in(plain.stop().1, &options);
    unmoved.wait_for("dockless_certificate_", &public.client()).await;

    let upstream = format!("[[upstream]]\naddress = 'docker.io=http://{}'\n", second.process().address());
    let node =
        cluster_node(&format!("access.htpasswd = 'users'\naccess.administrators = ['you']\n{upstream}"));
    let (client, data) = (node.client().with_basic("you", "secret"), node.data());
    unmoved.scrape(&client).await;
    node.apply_settings("[[storage.quotas]]\nrepositories = 'team/**'\nbytes = '1GiB'");
    client.push_image("team/app", Some("removed"), &removed).await;
    client.push_image("team/app", Some("damaged"), &damaged).await;
    pull(&client, "docker.io/team/base", "1", &image).await;
    node.client().with_basic("you", "wrong").get("/v2/").send().await.expect(401);
    on(&data, &["rm", &format!("team/app@{}", removed.manifest.digest)]).expect(0);
    on(&data, &["gc", "--now"]).expect(0);

    // A member that joins cannot copy a blob whose file is lost.
    let lost = &damaged.layers[0].digest;
    RealDisk.remove(&blob_path(&data.join("store"), lost)).unwrap();
    client.get(&format!("/v2/team/app/blobs/{lost}")).send().await.expect(404);
    node.token("create");
    let joining = cluster_node("");
    unmoved.scrape(&joining.client()).await;
    joining.join(&node);
    unmoved.wait_for("dockless_cluster_missing_blobs", &joining.client()).await;
    let names = Vec::from_iter(unmoved.0.lock().unwrap().keys().copied());
    for name in names {
        unmoved.wait_for(name, &client).await;
    }
}
