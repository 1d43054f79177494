//! Agents that share the store of their machine's containerd.

use dockless_testkit::process::{Options, free_port};

use super::machine::until;
use crate::inside::layout::GREETING;
use crate::inside::{Containerd, Flavour, Layout, Node, Sandbox};

const TOKEN: &str = "abababababababababababababababababababababababababababababababab";

/// A machine with containerd, which pulls `hub.example` through the machine's agent.
struct Host {
    agent: Node,
    engine: Containerd,
    sandbox: Sandbox,
}

impl Host {
    /// Its agent listens for others on `port`, and knows the one on `other_port`.
    fn start(registry: &Node, port: u16, other_port: u16) -> Self {
        let sandbox = Sandbox::new();
        let engine = Containerd::start(&sandbox);
        let settings = [
            ("AGENT_TOKEN", TOKEN.to_owned()),
            ("UPSTREAM", format!("[{{ address = 'hub.example=http://{}' }}]", registry.host())),
            ("ENGINE", format!("unix://{}", engine.address().display())),
            ("SWARM_ENGINES", "**".to_owned()),
            ("SWARM_MDNS", "false".to_owned()),
            ("SWARM_LISTEN", format!("127.0.0.1:{port}")),
            ("SWARM_BOOTSTRAP", format!("127.0.0.1:{other_port}")),
        ];
        let environment = settings.map(|(name, value)| (format!("DOCKLESS_{name}"), value)).into();
        let agent = Node::with(&Options { environment, ..Options::default() });
        std::fs::create_dir_all(sandbox.path("hosts/hub.example")).unwrap();
        sandbox.write("hosts/hub.example/hosts.toml", &format!("server = 'http://{}'", agent.host()));
        Self { agent, engine, sandbox }
    }

    fn pull(&self, image: &str) {
        let pull = self.engine.ctr(&self.sandbox).words("images pull --hosts-dir");
        pull.arg(self.sandbox.path("hosts")).arg(image).ok();
    }

    /// The agent's files of more than half a MiB in a folder of its data directory.
    fn large_files(&self, folder: &str) -> String {
        self.sandbox.tool("find").arg(self.agent.data().join(folder)).words("-type f -size +512k").ok()
    }
}

#[test]
fn agents_leave_layers_to_containerd_and_send_them_from_there() {
    let registry = Node::start();
    let ports = [free_port(), free_port()];
    let [first, second] = [0, 1].map(|own| Host::start(&registry, ports[own], ports[1 - own]));
    let mut layout = Layout::new(first.sandbox.path("layout"));
    let stored = layout.runnable("v1", Flavour::Oci, 3);
    for name in ["team/shop", "team/blog"] {
        registry.push(name, "v1", &layout, &stored);
    }
    until("the agents know each other", || {
        second.agent.command("swarm status").ok().contains(&ports[0].to_string()).then_some(())
    });

    registry.sends(stored.total(), || first.pull("hub.example/team/shop:v1"));
    for image in ["hub.example/team/shop:v1", "hub.example/team/blog:v1"] {
        second.engine.empty(&second.sandbox);
        let before = registry.counter("dockless_http_sent_bytes_total");
        second.pull(image);
        let sent = registry.counter("dockless_http_sent_bytes_total") - before;
        assert!(sent < 100_000, "the registry sent {sent} bytes of {image}");
        assert_eq!(second.engine.run(&second.sandbox, image, "pulled").trim(), GREETING);
    }
    for host in [first, second] {
        assert_eq!(host.large_files("store/blobs"), "");
        until("the agent's own files are gone", || {
            (host.large_files("store") + &host.large_files("swarm")).is_empty().then_some(())
        });
    }
}
