//! Agents on the machines of a Kubernetes cluster.

use std::net::SocketAddr;
use std::path::Path;

use dockless_runtime::disk::{RealDisk, create_dir_durable, read_file, write_file_durable};
use dockless_testkit::process::free_port;
use dockless_testkit::wait::until;
use dockless_testkit::{ImageBuilder, Process};
use rustix::process::Signal;

use super::mirroring::TOKEN;
use super::{agents, paths, stopped_agent, url, with_tls};

/// Mirrors all registries on the machine at `root`, whose containerd reads `/certs.d`.
fn agent_of_kubernetes(root: &Path) -> Process {
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let path = root.display();
    create_dir_durable(&RealDisk, &root.join("var/lib/dockless-releases/a_b")).unwrap();
    let variables = format!(
        "DOCKLESS_DATA={path}/agent DOCKLESS_LISTEN={address} DOCKLESS_UPSTREAM=[{{address='*'}}] DOCKLESS_AGENT_TOKEN={} \
         DOCKLESS_SWARM_MDNS=false DOCKLESS_SWARM_LISTEN=127.0.0.1:{}",
        TOKEN.1,
        free_port()
    );
    let arguments = format!(
        "kubernetes agent --release a/b --root {path} --data /agent --config-path /certs.d --mirror *"
    );
    Process::start_command_with(address, &variables, &Vec::from_iter(arguments.split(' ')))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_agent_of_kubernetes_refuses_connections_and_goes_on_afterwards() {
    let root = tempfile::tempdir().unwrap();
    let agent = agent_of_kubernetes(root.path());
    let address = agent.client().address();
    let hosts = read_file(&RealDisk, &root.path().join("certs.d/_default/hosts.toml"), 4096);
    let hosts = String::from_utf8(hosts.unwrap()).unwrap();
    assert!(hosts.contains("127.0.0.1:5000") && !hosts.contains("server"), "{hosts}");

    agent.signal(Signal::STOP);
    agent.client().get("/v2/").send().await.expect(503);
    agent.signal(Signal::CONT);
    until("the agent does not go on", async || agent.client().get("/v2/").send().await.status == 200).await;
    assert!(agent.stop().0.success());
    assert!(tokio::net::TcpStream::connect(address).await.is_err(), "the port is still open");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_asks_only_the_hosts_that_containerd_had() {
    let [(hub, hub_ca), (mirror, mirror_ca)] = [(); 2].map(|()| with_tls(&[]));
    let [hub_host, mirror_host] =
        [&hub, &mirror].map(|node| format!("localhost:{}", node.client().address().port()));
    let [approved, other] = [1, 2].map(|seed| ImageBuilder::new(seed).build());
    mirror.client().push_image("hub/app", Some("1"), &approved).await;
    for name in ["app", "refused"] {
        hub.client().push_image(name, Some("1"), &other).await;
    }
    let root = tempfile::tempdir().unwrap();
    let directory = root.path().join("certs.d").join(&hub_host);
    create_dir_durable(&RealDisk, &directory).unwrap();
    let write = |name: &str, text: &str| {
        write_file_durable(&RealDisk, &directory.join(name), text.as_bytes(), false).unwrap()
    };
    let (address, settings) =
        (format!("'https://{mirror_host}/v2/hub'"), "override_path = true\nca = 'mirror.crt'");
    write("hosts.toml", &format!("server = {address}\n{settings}"));
    let agent = agent_of_kubernetes(root.path());
    let get = async |path: &str| agent.client().get(&format!("{path}?ns={hub_host}")).send().await;
    let [tag, _, layer] = paths("app", &approved);
    // Without the certificate, it leaves the registry to containerd.
    get(&tag).await.expect(404);
    write("mirror.crt", &mirror_ca);
    until("the mirror is not asked", async || get(&tag).await.body == approved.manifest.bytes).await;
    get(&layer).await.expect(200);
    let [refused, ..] = paths("refused", &other);
    get(&refused).await.expect(404);

    write("hub.crt", &hub_ca);
    write("hosts.toml", &format!("ca = '/certs.d/{hub_host}/hub.crt'\n[host.{address}]\n{settings}"));
    until("the registry is not asked after the mirror", async || get(&refused).await.status == 200).await;
    assert_eq!(get(&tag).await.body, approved.manifest.bytes);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_passes_by_no_mirror_that_only_containerd_can_use() {
    let (hub, hub_ca) = with_tls(&[]);
    let (mirror, mirror_ca) = with_tls(&[("DOCKLESS_ACCESS_ACCOUNTS", "true")]);
    let [hub_host, mirror_host] =
        [&hub, &mirror].map(|node| format!("localhost:{}", node.client().address().port()));
    let image = ImageBuilder::new(1).build();
    hub.client().push_image("app", Some("1"), &image).await;
    let [tag, ..] = paths("app", &image);
    for (hosts, status) in [
        (String::new(), 200),
        (format!("[host.'https://{mirror_host}']\nca = 'all.crt'"), 401),
        (
            format!("[host.'https://{hub_host}']\nca = 'all.crt'\nrewrite = {{ '^app' = 'approved/app' }}"),
            404,
        ),
    ] {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("certs.d").join(&hub_host);
        create_dir_durable(&RealDisk, &directory).unwrap();
        for (name, text) in [
            ("all.crt", format!("{hub_ca}\n{mirror_ca}")),
            ("hosts.toml", format!("ca = 'all.crt'\n{hosts}")),
        ] {
            write_file_durable(&RealDisk, &directory.join(name), text.as_bytes(), false).unwrap();
        }
        let agent = agent_of_kubernetes(root.path());
        agent.client().get(&format!("{tag}?ns={hub_host}")).send().await.expect(status);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_probe_fails_at_agents_that_do_not_reach_the_others() {
    let (registry, _) = with_tls(&[]);
    let upstream = format!("[{{ address = '{}' }}]", url(&registry));
    let settings = [TOKEN, ("UPSTREAM", &*upstream)];
    let [first, second] = agents(&settings).await;
    let [foreign] = agents(&[(TOKEN.0, &"cd".repeat(32)), settings[1]]).await;
    let both = format!("127.0.0.1:{},127.0.0.1:{}", first.port(), foreign.port());
    let between = stopped_agent(None, &[TOKEN, settings[1], ("SWARM_BOOTSTRAP", &both)]).started();
    let alone = stopped_agent(Some(free_port()), &settings).started();
    between.knows(2).await;
    let probe = format!("/v2/dockless/probe/manifests/sha256:{}", "0".repeat(64));
    tokio::join!(second.answers(&probe, 400), between.answers(&probe, 424), alone.answers(&probe, 424));
}
