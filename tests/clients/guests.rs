//! Runs the walk-through of `docs/guides/guests.md`: five machines on one LAN, of which the two laptops have docker.

use std::collections::BTreeMap;
use std::process::Command;

use dockless_testkit::process::binary;

use crate::guides::blocks;
use crate::image::wait;
use crate::inside::network::{Network, ip};
use crate::inside::tool::{Tool, contains_all};
use crate::inside::{Daemon, Dockerd, Sandbox};

const SERVERS: [&str; 3] = ["a", "b", "c"];
const LAPTOPS: [&str; 2] = ["alice", "bob"];

/// The fields are dropped in this order.
struct Machine {
    node: Option<Daemon>,
    engine: Option<Dockerd>,
    network: Network,
    sandbox: Sandbox,
}

impl Machine {
    /// A machine whose only interface is plugged into the bridge of `switch`.
    fn new(name: &str, number: usize, switch: &Network) -> Self {
        let (sandbox, network) = (Sandbox::new(), Network::new());
        let (own, switch) = (network.name(), switch.name());
        ip(&format!("-n {own} link del eth0"));
        ip(&format!("-n {own} link add lan type veth peer name port{number} netns {switch}"));
        ip(&format!("-n {switch} link set port{number} master lan up"));
        ip(&format!("-n {own} addr add 192.168.77.{number}/24 dev lan"));
        ip(&format!("-n {own} link set lan up"));
        let engine = LAPTOPS.contains(&name).then(|| Dockerd::start(&sandbox, Some(own)));
        if let Some(engine) = &engine {
            engine.build(&sandbox, "app:1", number as u64);
        }
        Self { node: None, engine, network, sandbox }
    }

    fn enter(&self) -> String {
        format!("--net=/run/netns/{}", self.network.name())
    }

    fn dockless(&self, arguments: &str) -> Tool {
        let tool = self.sandbox.tool("nsenter").arg(self.enter()).arg(binary()).words(arguments);
        tool.env("DOCKLESS_DATA", self.sandbox.path("node"))
    }

    /// The client logs in through the daemon, which runs on the machine.
    fn docker(&self, arguments: &str) -> Tool {
        self.engine.as_ref().unwrap().docker(&self.sandbox).words(arguments)
    }

    fn serve(&mut self, arguments: &str) {
        let mut command = Command::new("nsenter");
        command.arg(self.enter()).arg(binary()).args(arguments.split(' '));
        command.env_clear().env("PATH", "/usr/bin:/bin").env("DOCKLESS_DATA", self.sandbox.path("node"));
        let ready = || self.dockless("healthcheck").run().succeeded();
        self.node = Some(Daemon::start(command, self.sandbox.path("node.log"), ready));
    }
}

/// Waits for what happens while a person walks to the next machine.
fn settle(machines: &BTreeMap<&str, Machine>, arguments: &str, holds: impl Fn(&str) -> bool) {
    for machine in SERVERS.iter().map(|name| &machines[name]).filter(|machine| machine.node.is_some()) {
        wait("yes", || {
            let output = machine.dockless(arguments).run();
            Tool::new("/bin/echo").arg(if output.succeeded() && holds(&output.ok()) {
                "yes"
            } else {
                arguments
            })
        });
    }
}

#[test]
fn section_a_registry_for_a_team() {
    let switch = Network::new();
    ip(&format!("-n {} link add lan up type bridge", switch.name()));
    let names = SERVERS.into_iter().chain(LAPTOPS).zip(1..);
    let mut machines: BTreeMap<_, _> =
        names.map(|(name, number)| (name, Machine::new(name, number, &switch))).collect();
    let blocks = blocks("docs/guides/guests.md", "A registry for a team", "console").concat();
    let lines: Vec<&str> = blocks.lines().collect();
    assert!(lines.iter().filter(|line| line.contains("$ dockless ")).count() <= 10);
    // Tokens by their placeholders, and passwords by their users.
    let mut printed: BTreeMap<String, String> = BTreeMap::new();
    for line in lines {
        let (name, command) = line.split_once("$ ").unwrap();
        let (command, comment) = command.split_once('#').unwrap_or((command, ""));
        let tokens = printed.iter().filter(|(placeholder, _)| placeholder.ends_with('…'));
        let command = tokens
            .fold(command.to_owned(), |command, (placeholder, token)| command.replace(placeholder, token));
        let words: Vec<&str> = command.split_whitespace().collect();
        let (machine, arguments) = (machines.get_mut(name).unwrap(), words[1..].join(" "));
        match words[..] {
            ["dockless", .., "&"] => machine.serve(arguments.trim_end_matches(" &")),
            ["dockless", "user", action, user, ..] => {
                let (user, is_added) = (user.to_owned(), action == "add");
                let output = machine.dockless(&format!("{arguments} --json")).ok();
                let output: serde_json::Value = serde_json::from_str(&output).unwrap();
                settle(&machines, "user ls", |users| users.contains(&user) == is_added);
                printed.extend(output["password"].as_str().map(|password| (user, password.to_owned())));
            }
            ["dockless", ..] => {
                let token = machine.dockless(&arguments).ok().split_whitespace().last().unwrap().to_owned();
                printed.insert(format!("{}…", &token[..5]), token);
            }
            ["docker", "login", ..] => {
                let login = machine.docker(&format!("{arguments} --password-stdin")).input(&printed[name]);
                contains_all(&login.ok(), &["Login Succeeded"]);
            }
            ["docker", ..] if comment.trim() == "refused" => {
                let refusal = machine.docker(&arguments).fails();
                assert!(
                    ["denied", "unauthorized", "may not", "is wrong"]
                        .iter()
                        .any(|words| refusal.contains(words)),
                    "{refusal}"
                );
            }
            ["docker", ..] => drop(machine.docker(&arguments).ok()),
            ["poweroff"] => {
                settle(&machines, "swarm status", |status| !status.contains("fewer than"));
                let machine = machines.get_mut(name).unwrap();
                ip(&format!("-n {} link set lan down", machine.network.name()));
                machine.node = None;
            }
            _ => panic!("`{line}` is not understood"),
        }
        if line.contains("--join dls1") {
            settle(&machines, "user ls", |_| true);
        }
    }
    let id =
        |name: &str| machines[name].docker("image inspect --format {{.Id}} 127.0.0.1:5000/bob/app:1").ok();
    assert_eq!(id("alice"), id("bob"), "the images differ");
    contains_all(&machines["alice"].dockless("status").ok(), &["guest; reaches 2 of 3 members"]);

    // Without any server, docker still gets what its user has pulled.
    for name in SERVERS {
        machines.get_mut(name).unwrap().node = None;
    }
    let alice = &machines["alice"];
    alice.docker("image rm 127.0.0.1:5000/bob/app:1").ok();
    contains_all(&alice.docker("pull 127.0.0.1:5000/bob/app:1").ok(), &["Downloaded newer image"]);
    machines["bob"].docker("pull 127.0.0.1:5000/bob/app:1").fails();
}
