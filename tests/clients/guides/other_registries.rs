//! The guides that involve other registries: mirrors, copies, moves and replication.
//!
//! Debian's docker-registry stands in for each of them, under its name in the machine's own `/etc/hosts`.

use super::{Lan, Machine, block, blocks, fill};
use crate::inside::tool::contains_all;
use crate::inside::{Daemon, Flavour, Layout};

const HUB: &str = "registry-1.docker.io";
const NODE: &str = "127.0.0.1:5000";

/// A machine with the images `v1` and `v2` in the directory `layout`, and their digests.
fn machine() -> (Machine, [String; 2]) {
    let machine = Machine::new();
    let mut layout = Layout::new(machine.sandbox.path("layout"));
    let digests =
        [("v1", 1), ("v2", 2)].map(|(tag, size)| layout.runnable(tag, Flavour::Oci, size).digest.to_string());
    (machine, digests)
}

/// Starts a registry at `HOST` or `HOST:PORT`, with more lines of configuration. Its certificate is in `HOST.crt`.
fn registry(machine: &Machine, address: &str, more: &str) -> Daemon {
    let (host, port) = address.split_once(':').unwrap_or((address, "443"));
    machine.run(&format!(
        "ip=192.168.78.$(wc -l </etc/hosts); ip addr add $ip/32 dev lo; echo $ip {host} >>/etc/hosts
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN={host} \
            -addext subjectAltName=DNS:{host} -addext basicConstraints=CA:FALSE -keyout {host}.key -out {host}.crt"
    ));
    let http = format!("{{ addr: '{host}:{port}', tls: {{ certificate: {host}.crt, key: {host}.key }} }}");
    let config = format!("version: 0.1\nstorage: {{ inmemory: {{}} }}\nhttp: {http}\n{more}");
    machine.sandbox.write(&format!("{host}.yml"), &config);
    // The registry takes every variable with its prefix for a setting.
    let serve = format!("-u REGISTRY_AUTH_FILE docker-registry serve {host}.yml");
    machine.start(host, &serve, &format!("curl -k https://{address}/v2/"))
}

/// A registry whose certificate all programs of the machine trust.
fn trusted(machine: &Machine, address: &str, more: &str) -> Daemon {
    let registry = registry(machine, address, more);
    machine.run("cat *.crt >/etc/ssl/certs/ca-certificates.crt");
    registry
}

fn push(machine: &Machine, tag: &str, image: &str) {
    machine.run(&format!(
        "skopeo copy --preserve-digests --dest-tls-verify=false oci:layout:{tag} docker://{image}"
    ));
}

/// Pulls all blobs of an image, and returns its digest.
#[track_caller]
fn pull(machine: &Machine, image: &str) -> String {
    let copy = "skopeo copy --quiet --preserve-digests --src-tls-verify=false --digestfile digest";
    machine.shell(&format!("{copy} docker://{image} dir:pulled; cat digest")).ok()
}

/// docker's proxy refuses all connections, so it cannot go around the node.
#[test]
fn mirror() {
    const PAGE: &str = "docs/guides/mirror.md";
    let (machine, [v1, _]) = machine();
    let _hub = registry(&machine, HUB, "");
    push(&machine, "v1", &format!("{HUB}/library/alpine"));
    push(&machine, "v1", &format!("{HUB}/grafana/grafana"));
    let serve = format!("SSL_CERT_FILE={HUB}.crt dockless serve");
    let trusting = |commands: &str| fill(commands, &[("dockless serve", &serve)]);
    machine.serve(&serve);
    // dockerd reads the file at its start, which stands in for the reload.
    machine.run(&fill(&block(PAGE, "Let clients use it"), &[("--for docker", "--for docker --yes")]));
    machine.docker_with(&["--https-proxy=http://127.0.0.1:9", "--no-proxy=127.0.0.1"]);
    contains_all(&machine.run(&trusting(&block(PAGE, "Start"))), &[&v1]);
    contains_all(&machine.run("docker pull alpine"), &[&v1]);

    let commands = blocks(PAGE, "With accounts", "sh");
    let (serve, publish) = commands[0].split_once('\n').unwrap();
    machine.run(&trusting(serve));
    machine.until("grep \"dockless public add 'docker.io/\" node.log");
    machine.shell("docker pull alpine").fails();
    machine.run(publish);
    machine.run(&commands[1]);
    // docker sends a login for the Hub to its mirror too: `you:password`.
    let login = r#"{"auths": {"https://index.docker.io/v1/": {"auth": "eW91OnBhc3N3b3Jk"}}}"#;
    machine.sandbox.write("docker/config.json", login);
    machine.run(&format!("docker rmi alpine grafana/grafana\n{}", commands[1]));
    contains_all(&machine.run("dockless ls"), &["docker.io/library/alpine", "docker.io/grafana/grafana"]);
}

#[test]
fn prefetch() {
    const PAGE: &str = "docs/guides/prefetch.md";
    let (machine, [v1, v2]) = machine();
    let hub = trusted(&machine, HUB, "");
    push(&machine, "v1", &format!("{HUB}/library/alpine:3.20"));
    push(&machine, "v2", &format!("{HUB}/library/debian:bookworm-slim"));
    machine.serve("dockless serve --upstream docker.io");
    contains_all(&machine.run(&block(PAGE, "Fetch now")), &["debian:bookworm-slim"]);
    drop(hub);
    assert_eq!(pull(&machine, &format!("{NODE}/docker.io/library/alpine:3.20")), v1);
    machine.run(&block(PAGE, "Make a mirrored image your own"));
    assert_eq!(pull(&machine, &format!("{NODE}/base/alpine:3.20")), v1);

    let _hub = trusted(&machine, HUB, "");
    push(&machine, "v2", &format!("{HUB}/library/alpine:3.21"));
    let upstreams = "[[upstream]]\naddress = 'docker.io'\n[[upstream]]\naddress = 'quay.io'\n";
    machine.serve_with(&format!("{upstreams}{}", blocks(PAGE, "Fetch every six hours", "toml")[0]));
    machine.until(&format!("dockless gc --dry-run --json | grep {v2}"));
}

#[test]
fn copy() {
    const PAGE: &str = "docs/guides/copy.md";
    let (machine, [v1, v2]) = machine();
    machine.run("htpasswd -cbB users you secret");
    let _ghcr = trusted(&machine, "ghcr.io", "auth: { htpasswd: { realm: ghcr, path: users } }");
    let _others =
        [HUB, "backup.lan:5000", "old.lan", "new.lan"].map(|address| trusted(&machine, address, ""));
    machine.serve("dockless serve");
    push(&machine, "v1", &format!("{HUB}/library/alpine:3.20"));
    for image in [&format!("{NODE}/you/app:1"), &format!("{NODE}/team/web:v1"), "old.lan/shop:1"] {
        push(&machine, "v2", image);
    }
    let login = block(PAGE, "Log in");
    let (login, logout) = login.split_once('\n').unwrap();
    machine.run(&format!("TOKEN=secret\n{login}"));
    contains_all(&machine.run(&block(PAGE, "Copy")), &["team/web:v1"]);
    assert_eq!(pull(&machine, &format!("{NODE}/base/alpine:3.20")), v1);
    assert_eq!(pull(&machine, "ghcr.io/you/app:1 --src-creds you:secret"), v2);
    assert_eq!(pull(&machine, "new.lan/shop:1"), v2);
    contains_all(&machine.run("curl -s https://backup.lan:5000/v2/_catalog"), &["[]"]);
    machine.run(logout);
    contains_all(&machine.shell("dockless copy you/app ghcr.io/you/app").fails(), &["login"]);
}

#[test]
fn move_in() {
    const PAGE: &str = "docs/guides/move-in.md";
    let (machine, [v1, v2]) = machine();
    let old = trusted(&machine, "old.lan:5000", "");
    push(&machine, "v1", "old.lan:5000/you/app:1");
    machine.serve("dockless serve");
    machine.run(&block(PAGE, "Begin"));
    contains_all(&machine.run("dockless ls"), &["you/app"]);
    push(&machine, "v2", "old.lan:5000/you/app:2");
    machine.run(&block(PAGE, "Finish"));
    drop(old);
    assert_eq!([1, 2].map(|tag| pull(&machine, &format!("{NODE}/you/app:{tag}"))), [v1, v2]);
    assert!(!machine.run("dockless settings show").contains("old.lan"));
}

#[test]
fn replication() {
    const PAGE: &str = "docs/guides/replication.md";
    let (machine, [v1, v2]) = machine();
    machine.run("htpasswd -cbB users replicator secret; echo secret >backup-token");
    let _backup = trusted(&machine, "backup.lan:5000", "auth: { htpasswd: { realm: backup, path: users } }");
    let _hub = trusted(&machine, HUB, "");
    machine.serve("dockless serve");
    push(&machine, "v1", &format!("{NODE}/team/app:v1"));
    push(&machine, "v2", &format!("{HUB}/library/alpine:3.20"));
    push(&machine, "v2", &format!("{HUB}/library/debian:bookworm"));
    machine.sandbox.write("settings.toml", &blocks(PAGE, "Rules", "toml")[0]);
    machine.run(&block(PAGE, "Rules"));
    assert_eq!(pull(&machine, "backup.lan:5000/team/app:v1 --src-creds replicator:secret"), v1);
    contains_all(&machine.run("dockless status"), &["backup", "base"]);
    machine.until("dockless tags base/alpine | grep 3.20");
    assert_eq!(pull(&machine, &format!("{NODE}/base/alpine:3.20")), v2);
}

#[test]
fn air_gap() {
    const PAGE: &str = "docs/guides/air-gap.md";
    let (machine, [v1, v2]) = machine();
    let upstreams = [registry(&machine, HUB, ""), trusted(&machine, "quay.io", "")];
    push(&machine, "v1", &format!("{HUB}/library/nginx:1.27"));
    push(&machine, "v2", "quay.io/acme/operator:1");
    machine.sandbox.write("images.txt", &blocks(PAGE, "Name the images", "text")[0]);
    machine.run("mount -t tmpfs tmpfs /media; mkdir /media/stick");
    machine.run(&block(PAGE, "Fetch them"));
    drop(upstreams);
    machine.run(&block(PAGE, "Export them"));

    machine.stop();
    machine.run("rm -r node\ndockless serve");
    push(&machine, "v2", &format!("{NODE}/nginx:1.27"));
    machine.run(&block(PAGE, "Import them"));
    let [setup, pulls, _] = &blocks(PAGE, "Pull them", "sh")[..] else {
        panic!("the section has three blocks")
    };
    machine.run(&fill(setup, &[("setup", "setup --yes")]));
    machine.docker();
    machine.containerd();
    contains_all(&machine.run(pulls), &[&format!("Digest: {v1}"), &v2]);
    assert_eq!(pull(&machine, &format!("{NODE}/nginx:1.27")), v2);
}

/// Two deliveries and a signed chart, to a site whose node and containerd are on different machines.
#[test]
fn air_gap_with_a_chart_and_a_second_delivery() {
    const PAGE: &str = "docs/guides/air-gap.md";
    const POD: &str = "kind: Pod\nmetadata: { name: shop }\nspec:\n  containers:\n  - image: quay.io/acme/operator:1\n    \
                       args: [--solver=quay.io/acme/solver:1]\n";
    let (connected, [_, v2]) = machine();
    let _upstreams = [registry(&connected, HUB, ""), trusted(&connected, "quay.io", "")];
    push(&connected, "v1", &format!("{HUB}/library/nginx:1.27"));
    push(&connected, "v1", "quay.io/acme/operator:1");
    push(&connected, "v2", "quay.io/acme/solver:1");
    connected.sandbox.write("images.txt", &blocks(PAGE, "Name the images", "text")[0]);
    connected.run("mkdir -p shop/templates");
    connected.sandbox.write("shop/Chart.yaml", "apiVersion: v2\nname: shop\nversion: 1.0.0\n");
    connected.sandbox.write("shop/templates/pod.yaml", POD);
    let cosign = "COSIGN_PASSWORD=secret TUF_MIRROR=http://127.0.0.1:1 cosign";
    let signed = ["quay.io/acme/charts/shop:1.0.0", "quay.io/acme/solver:1"];
    connected.run(&format!(
        "helm package shop; helm push shop-1.0.0.tgz oci://quay.io/acme/charts; {cosign} generate-key-pair
         {cosign} sign --yes --tlog-upload=false --key cosign.key {}",
        signed.join(" ")
    ));
    let lan = Lan::new(&["registry", "worker"]);
    let (site, worker) = (lan.machine("registry"), lan.machine("worker"));
    let stick = connected.sandbox.path("stick").display().to_string();
    let run = |machine: &Machine, commands: &str| machine.run(&commands.replace("/media/stick", &stick));

    run(&connected, &(block(PAGE, "Fetch them") + &block(PAGE, "Export them")));
    run(
        site,
        &fill(&block(PAGE, "Import them"), &[("serve", "serve --listen 0.0.0.0:5000 --trusted-network")]),
    );
    push(&connected, "v2", "quay.io/acme/operator:1");
    for section in ["The next delivery", "Carry a chart"] {
        let [export, import] = &blocks(PAGE, section, "sh")[..] else { panic!("{section} has two blocks") };
        run(&connected, export);
        site.run("dockless trust registry.lan:5000 --yes");
        run(site, import);
    }
    site.run("tar -tf shop-1.0.0.tgz shop/templates/pod.yaml");
    let key = connected.sandbox.path("cosign.pub").display().to_string();
    for image in signed {
        site.run(&format!("{cosign} verify --insecure-ignore-tlog --key {key} registry.lan:5000/{image}"));
    }
    let setup = &blocks(PAGE, "Pull them", "sh")[2];
    worker.run(&fill(setup, &[("trust", "trust --yes"), ("setup", "setup --yes")]));
    worker.containerd();
    for image in ["operator", "solver"] {
        let pull = format!("ctr images pull --hosts-dir /etc/containerd/certs.d quay.io/acme/{image}:1");
        contains_all(&worker.run(&pull), &[&v2]);
    }
}
