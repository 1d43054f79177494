//! Swarms across networks: hosts in network namespaces that are connected to each other but not to this machine.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use dockless_rest::nodes::{Membership, SwarmStatus};
use dockless_swarm::Token;
use dockless_testkit::admin;
use dockless_testkit::process::binary;
use dockless_testkit::wait::blocking::{eventually, let_pass};
use dockless_transport::Secret;

use crate::inside::ethernet::{Ethernet, inside};
use crate::inside::network::ip;
use crate::inside::tool::Tool;
use crate::inside::{Daemon, Flavour, Layout, Sandbox};

/// The address on which each node serves clients of its own host.
const REGISTRY: &str = "127.0.0.1:5000";

/// The maximum number of bytes that nodes exchange in addition to the pulled image.
const TALK_MAX: u64 = 500_000;

/// A node on one of the hosts.
struct Member<'a> {
    sandbox: &'a Sandbox,
    namespace: String,
    data: PathBuf,
    _daemon: Daemon,
}

impl<'a> Member<'a> {
    /// Starts a node that knows at most one address and does not copy its content to other nodes.
    fn start(sandbox: &'a Sandbox, namespace: String, knows: Option<&str>) -> Self {
        let data = sandbox.path(&namespace);
        let token = Token::new(Secret([5; 32]), knows.map(str::to_owned).into_iter().collect());
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{namespace}")).arg(binary());
        command.args(["serve", "--listen", REGISTRY, "--data"]).arg(&data);
        command.env_clear().env("PATH", "/usr/bin:/bin").env("HOME", sandbox.path("home"));
        command.env("DOCKLESS_SWARM_TOKEN", token.to_string()).env("DOCKLESS_SWARM_COPIES", "1");
        let ask = format!("curl --silent --max-time 5 http://{REGISTRY}/v2/");
        let ready = || inside(&namespace, sandbox.tool("nsenter")).words(&ask).run().succeeded();
        let daemon = Daemon::start(command, sandbox.path(&format!("{namespace}.log")), ready);
        Self { sandbox, data, _daemon: daemon, namespace }
    }

    /// The state of the swarm, as seen by this node.
    fn status(&self) -> Membership {
        admin::get::<SwarmStatus>(&self.data, "swarm").membership.unwrap()
    }

    /// The id of this node in the swarm.
    fn id(&self) -> String {
        self.status().id
    }

    /// Waits until another member is connected, directly or through a relay.
    #[track_caller]
    fn reaches(&self, other: &str, relayed: bool) {
        eventually(|| {
            let status = self.status();
            if status
                .members
                .iter()
                .any(|member| member.id == other && member.connected && member.relayed == relayed)
            {
                return Ok(());
            }
            let log = std::fs::read_to_string(self.sandbox.path(&format!("{}.log", self.namespace)));
            Err(format!(
                "no connection to {other}, relayed: {relayed}: {status:#?}\n{}",
                log.unwrap_or_default()
            ))
        });
    }

    fn copy(&self, from: &str, to: &str) {
        let plain = "--src-tls-verify=false --dest-tls-verify=false";
        let skopeo = inside(&self.namespace, self.sandbox.tool("nsenter"));
        skopeo.words("skopeo copy --preserve-digests").words(plain).arg(from).arg(to).ok();
    }

    /// The number of bytes that this host sent to others.
    fn sent(&self) -> u64 {
        let read = "cat /sys/class/net/outside/statistics/tx_bytes";
        let namespace = self.namespace.as_str();
        let text = Tool::new("ip").env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        text.words(&format!("netns exec {namespace} {read}")).ok().trim().parse().unwrap()
    }
}

/// Pushes an image to one node and pulls it from another. Returns the number of bytes that a third node sent
/// meanwhile.
fn passes(
    name: &str,
    from: &Member<'_>,
    to: &Member<'_>,
    through: &Member<'_>,
    flavour: Flavour,
) -> (u64, u64) {
    let sandbox = from.sandbox;
    let mut layout = Layout::new(sandbox.path(&format!("{name}-pushed")));
    let stored = layout.runnable("v1", flavour, 3);
    let remote = format!("docker://{REGISTRY}/{name}:v1");
    from.copy(&layout.name("v1"), &remote);
    let before = through.sent();
    let pulled = Layout::new(sandbox.path(&format!("{name}-pulled")));
    to.copy(&remote, &pulled.name("v1"));
    pulled.is_copy_of(&layout, &stored);
    (through.sent() - before, stored.total())
}

#[test]
fn nodes_use_a_relay_if_hole_punching_is_impossible() {
    let (sandbox, mut net) = (Sandbox::new(), Ethernet::new());
    let relay = Member::start(&sandbox, net.host("relay", "198.51.100.1"), None);
    let known = Some("198.51.100.1:5001");
    // The router uses a random port for each connection.
    let nat = "masquerade fully-random";
    let a = Member::start(&sandbox, net.host_behind_nat("a", "198.51.100.2", nat), known);
    let b = Member::start(&sandbox, net.host_behind_nat("b", "198.51.100.3", nat), known);
    a.reaches(&b.id(), true);
    b.reaches(&a.id(), true);
    let (relayed, size) = passes("app", &a, &b, &relay, Flavour::Oci);
    assert!(relayed > size, "only {relayed} of {size} bytes were sent through the relay");
}

#[test]
fn nodes_behind_common_nats_connect_directly() {
    let (sandbox, mut net) = (Sandbox::new(), Ethernet::new());
    let relay = Member::start(&sandbox, net.host("relay", "198.51.100.1"), None);
    let known = Some("198.51.100.1:5001");
    let a = Member::start(&sandbox, net.host_behind_nat("a", "198.51.100.2", "masquerade"), known);
    let b = Member::start(&sandbox, net.host_behind_nat("b", "198.51.100.3", "masquerade"), known);
    a.reaches(&b.id(), false);
    b.reaches(&a.id(), false);
    // The relayed connection is closed after ten seconds without a request.
    let_pass(Duration::from_secs(15));
    let (relayed, size) = passes("app", &a, &b, &relay, Flavour::Oci);
    assert!(relayed < TALK_MAX, "{relayed} of {size} bytes were sent through the relay");
}

#[test]
fn nodes_on_one_lan_find_each_other_without_configuration() {
    let (sandbox, mut net) = (Sandbox::new(), Ethernet::new());
    let hosts = [net.host("a", "198.51.100.1"), net.host("b", "198.51.100.2")];
    let [a, b] = hosts.map(|host| Member::start(&sandbox, host, None));
    a.reaches(&b.id(), false);
    b.reaches(&a.id(), false);
    passes("app", &a, &b, &a, Flavour::Oci);
}

#[test]
fn nodes_on_one_lan_connect_after_a_firewall_is_removed() {
    let (sandbox, mut net) = (Sandbox::new(), Ethernet::new());
    let hosts = [net.host("a", "198.51.100.1"), net.host("b", "198.51.100.2")];
    let nft = |host: &str, rules: &str| {
        inside(host, Tool::new("nsenter")).words("nft -f -").input(rules).ok();
    };
    let refuse = "table ip guard {\nchain input {\ntype filter hook input priority 0\n\
                  iifname outside tcp dport 5001 reject with tcp reset\n}\n}\n";
    hosts.iter().for_each(|host| nft(host, refuse));
    let [a, b] = hosts.clone().map(|host| Member::start(&sandbox, host, None));
    // The nodes search for others at once, and again after one, three and seven seconds.
    let_pass(Duration::from_secs(8));
    assert!(a.status().members.is_empty());
    hosts.iter().for_each(|host| nft(host, "delete table ip guard\n"));
    a.reaches(&b.id(), false);
    b.reaches(&a.id(), false);
}

#[test]
fn nodes_meet_again_after_all_their_ipv6_addresses_changed() {
    let (sandbox, mut net) = (Sandbox::new(), Ethernet::new());
    let hosts = [net.host("a", "198.51.100.1"), net.host("b", "198.51.100.2")];
    for prefix in ["fd00:1", "fd00:2"] {
        for (host, number) in hosts.iter().zip(1..) {
            ip(&format!("-n {host} addr flush dev outside scope global"));
            ip(&format!("-n {host} addr add {prefix}::{number}/64 dev outside nodad"));
        }
        let [a, b] = hosts.clone().map(|host| Member::start(&sandbox, host, Some("[fd00:1::1]:5001")));
        a.reaches(&b.id(), false);
        b.reaches(&a.id(), false);
    }
}
