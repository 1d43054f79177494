//! Clusters whose network fails: a node that is cut off, and one that is heard by nobody.

use std::path::PathBuf;
use std::process::Command;

use dockless_rest::nodes::ClusterStatus;
use dockless_testkit::admin;
use dockless_testkit::machine::cluster::is_settled;
use dockless_testkit::process::binary;
use dockless_testkit::wait::blocking::{eventually, until};

use crate::inside::ethernet::{Ethernet, inside};
use crate::inside::tool::{Tool, ToolOutput};
use crate::inside::{Daemon, Flavour, Layout, Sandbox};

/// The address on which each node serves clients of its own host.
const REGISTRY: &str = "127.0.0.1:5000";
const TOKEN: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
const ADDRESSES: [&str; 3] = ["198.51.100.1", "198.51.100.2", "198.51.100.3"];

struct Member<'a> {
    sandbox: &'a Sandbox,
    host: String,
    data: PathBuf,
    _daemon: Daemon,
}

impl<'a> Member<'a> {
    fn start(sandbox: &'a Sandbox, host: String, address: &str) -> Self {
        let data = sandbox.path(&host);
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{host}")).arg(binary());
        command.args(["serve", "--listen", REGISTRY, "--data"]).arg(&data);
        command.env_clear().env("PATH", "/usr/bin:/bin").env("HOME", sandbox.path("home"));
        command.env("DOCKLESS_CLUSTER_TOKEN", TOKEN).env("DOCKLESS_CLUSTER_ADVERTISE", address);
        command.env("DOCKLESS_CLUSTER_FOUNDERS", ADDRESSES.join(","));
        // The first nodes wait for each other.
        let daemon = Daemon::start(command, sandbox.path(&format!("{host}.log")), || true);
        Self { sandbox, host, data, _daemon: daemon }
    }

    /// Waits until all three nodes have everything.
    #[track_caller]
    fn is_complete(&self) {
        eventually(|| match admin::try_get(&self.data, "cluster") {
            Ok(status) if is_settled(&status, 3) => Ok(()),
            // The node may not answer yet.
            status => Err(format!("the nodes are not complete: {status:#?}")),
        });
    }

    fn status(&self) -> ClusterStatus {
        admin::get(&self.data, "cluster")
    }

    fn leads(&self) -> bool {
        self.status().members.iter().any(|member| member.own && member.role == "leader")
    }

    fn copy(&self, from: &str, to: &str) -> ToolOutput {
        let plain = "--src-tls-verify=false --dest-tls-verify=false";
        let skopeo = inside(&self.host, self.sandbox.tool("nsenter"));
        skopeo.words("skopeo copy --preserve-digests").words(plain).arg(from).arg(to).run()
    }

    fn push(&self, layout: &Layout, tag: &str) -> ToolOutput {
        self.copy(&layout.name(tag), &format!("docker://{REGISTRY}/you/app:{tag}"))
    }

    #[track_caller]
    fn has(&self, tag: &str) {
        let target = Layout::new(self.sandbox.path(&format!("{}-{tag}", self.host)));
        self.copy(&format!("docker://{REGISTRY}/you/app:{tag}"), &target.name(tag)).ok();
    }

    /// Drops packets from the other hosts, or to them.
    fn block(&self, hooks: &[&str]) {
        let chain = |hook: &&str| {
            let interface = if **hook == *"input" { "iifname" } else { "oifname" };
            format!("chain {hook} {{\ntype filter hook {hook} priority 0\n{interface} outside drop\n}}\n")
        };
        let rules: String = hooks.iter().map(chain).collect();
        self.filter(&format!("table ip cut {{\n{rules}}}\n"));
    }

    fn heal(&self) {
        self.filter("delete table ip cut\n");
    }

    fn filter(&self, rules: &str) {
        inside(&self.host, Tool::new("nsenter")).words("nft -f -").input(rules).ok();
    }
}

#[test]
fn pushes_go_on_while_a_node_is_cut_off_and_it_catches_up() {
    let (sandbox, mut net) = (Sandbox::new(), Ethernet::new());
    let hosts = ["a", "b", "c"].into_iter().zip(ADDRESSES);
    let hosts: Vec<_> = hosts.map(|(name, address)| (net.host(name, address), address)).collect();
    let members: Vec<_> =
        hosts.into_iter().map(|(host, address)| Member::start(&sandbox, host, address)).collect();
    members.iter().for_each(Member::is_complete);
    let mut layout = Layout::new(sandbox.path("layout"));
    for (number, tag) in ["1", "2", "3", "4"].into_iter().enumerate() {
        layout.runnable(tag, Flavour::Oci, number as u64);
    }
    members[0].push(&layout, "1").ok();

    // The leader is alone: it refuses pushes, and serves what it has.
    let leader = members.iter().position(Member::leads).unwrap();
    let [one, other] = [&members[(leader + 1) % 3], &members[(leader + 2) % 3]];
    let leader = &members[leader];
    leader.block(&["input", "output"]);
    until("the others have no leader", || one.status().writable && (one.leads() || other.leads()));
    one.push(&layout, "2").ok();
    other.has("2");
    until("a node alone takes changes", || !leader.status().writable);
    leader.has("1");
    leader.push(&layout, "3").fails();
    leader.heal();
    leader.is_complete();
    leader.has("2");

    // Nobody hears one node, which still hears the others.
    one.block(&["output"]);
    until("the others take no changes", || other.status().writable && (leader.leads() || other.leads()));
    other.push(&layout, "4").ok();
    one.heal();
    one.is_complete();
    members.iter().for_each(|member| ["1", "2", "4"].into_iter().for_each(|tag| member.has(tag)));
}
