//! What the agents of the chart write on a machine, which is a directory here.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use dockless_testkit::process::binary;
use dockless_testkit::wait::blocking::until;

use crate::inside::tool::{Tool, contains_all};
use crate::inside::{Daemon, Sandbox};

/// The `config_path` of k3s.
const HOSTS: &str = "/var/lib/rancher/k3s/agent/etc/containerd/certs.d";

struct Machine(Sandbox);

impl Machine {
    fn path(&self, path: &str) -> PathBuf {
        self.0.path(&format!("machine{path}"))
    }

    fn write(&self, path: &str, text: &str) {
        fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
        fs::write(self.path(path), text).unwrap();
    }

    fn hosts(&self, registry: &str) -> String {
        fs::read_to_string(self.path(&format!("{HOSTS}/{registry}/hosts.toml"))).unwrap_or_default()
    }

    /// The names of all files and directories, and the contents.
    fn files(&self) -> String {
        let list = "find . | sort; find . -type f | sort | xargs cat";
        self.0.tool("sh").args(["-c", list]).within(self.path("/")).ok()
    }

    fn dockless(&self, words: &str) -> Tool {
        Tool::new(binary()).words(words).arg("--root").arg(self.path(""))
    }

    /// The agent of the release `NAME/NAME`, with a data directory below `/var/lib`.
    fn agent(&self, name: &str, directory: &str, words: &str) -> Command {
        let data = format!("/var/lib/{directory}/agent");
        fs::create_dir_all(self.path(&format!("/var/lib/dockless-releases/{name}_{name}"))).unwrap();
        let mut command = Command::new(binary());
        let words =
            format!("kubernetes agent --release {name}/{name} --data {data} --config-path {HOSTS} {words}");
        command.env_clear().args(words.split(' ')).arg("--root").arg(self.path(""));
        command.env("DOCKLESS_DATA", self.path(&data)).env("DOCKLESS_AGENT_TOKEN", "ab".repeat(32));
        command.env("DOCKLESS_AGENT_SERVERS", "http://127.0.0.1:1").env("DOCKLESS_SWARM_MDNS", "false");
        command.env("DOCKLESS_LISTEN", "127.0.0.1:0").env("DOCKLESS_SWARM_LISTEN", "127.0.0.1:0");
        command
    }

    fn ask(&self, directory: &str, command: &str) -> Tool {
        Tool::new(binary()).arg(command).arg("--data").arg(self.path(&format!("/var/lib/{directory}/agent")))
    }

    fn start(&self, name: &str, directory: &str, words: &str) -> Daemon {
        let is_ready = || self.ask(directory, "healthcheck").run().succeeded();
        Daemon::start(self.agent(name, directory, words), self.0.path(&format!("{name}.log")), is_ready)
    }

    fn uninstall(&self, name: &str) {
        self.dockless(&format!("kubernetes switch --undo --release {name}/{name}")).ok();
        self.dockless(&format!("kubernetes clean --release {name}/{name}")).ok();
    }
}

#[test]
fn a_release_repairs_and_restores_only_its_own_files() {
    let machine = Machine(Sandbox::new());
    machine.write(&format!("{HOSTS}/harbor.test/ca.crt"), "certificate");
    machine.write(&format!("{HOSTS}/quay.io/hosts.toml"), "server = 'https://quay.io'\n");
    let before = machine.files();
    let first =
        machine.start("first", "one", "--mirror harbor.test --mirror quay.io --name registry.svc:5000");
    let written = machine.hosts("harbor.test");
    contains_all(&written, &["first/first", "127.0.0.1:5000", &format!("\"{HOSTS}/harbor.test/ca.crt")]);

    let trial =
        machine.start("trial", "two", "--mirror harbor.test --mirror ghcr.io --node http://127.0.0.1:6000");
    contains_all(
        &machine.ask("two", "status").ok(),
        &["harbor.test/hosts.toml` belongs to the release first/first"],
    );
    contains_all(&machine.hosts("ghcr.io"), &["127.0.0.1:6000"]);
    drop(trial);
    machine.uninstall("trial");
    assert_eq!((machine.hosts("harbor.test"), machine.hosts("ghcr.io")), (written.clone(), String::new()));

    fs::remove_file(machine.path(&format!("{HOSTS}/harbor.test/hosts.toml"))).unwrap();
    until("the file is repaired", || machine.hosts("harbor.test") == written);
    drop(first);
    let refused = machine.agent("trial", "one", "--mirror ghcr.io").output().unwrap();
    contains_all(
        &String::from_utf8_lossy(&refused.stderr),
        &["belongs to the release first/first", "agents.dataDir"],
    );
    machine.uninstall("trial");

    // Other values: fewer registries, and another data directory.
    drop(machine.start("first", "three", "--mirror harbor.test"));
    assert_eq!(machine.hosts("quay.io"), "server = 'https://quay.io'\n");
    for (name, target) in [("dangling", PathBuf::from("absent")), ("elsewhere", machine.path(HOSTS))] {
        std::os::unix::fs::symlink(target, machine.path("/var/lib/one/agent").join(name)).unwrap();
    }
    // As a pod writes it, for a command that runs on the machine itself.
    let record = machine.path("/var/lib/dockless-releases/first_first/hosts.json");
    fs::write(
        &record,
        fs::read_to_string(&record).unwrap().replace(machine.path("").to_str().unwrap(), "/host"),
    )
    .unwrap();
    machine.uninstall("first");
    assert_eq!(machine.files(), before);
}

#[test]
fn an_agent_whose_port_is_taken_writes_nothing() {
    let (machine, taken) = (Machine(Sandbox::new()), std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let mut agent = machine.agent("first", "one", "--mirror quay.io");
    assert!(
        !agent
            .env("DOCKLESS_LISTEN", taken.local_addr().unwrap().to_string())
            .output()
            .unwrap()
            .status
            .success()
    );
    assert!(!machine.path(HOSTS).exists() && !machine.path("/var/lib/one/agent/release").exists());
}

#[test]
fn the_record_of_an_earlier_chart_is_taken_over() {
    let machine = Machine(Sandbox::new());
    let own = "server = 'https://quay.io'\n";
    // That chart mounted both directories at these paths.
    machine.write("/etc/containerd/certs.d/quay.io/hosts.toml", own);
    machine.dockless("mirror setup --for containerd --yes --registry quay.io").ok();
    for (from, to) in [("/etc/containerd/certs.d", HOSTS), ("/etc/dockless", "/var/lib/one")] {
        fs::create_dir_all(machine.path(to).parent().unwrap()).unwrap();
        fs::rename(machine.path(from), machine.path(to)).unwrap();
    }
    drop(machine.start("first", "one", "--mirror quay.io"));
    machine.uninstall("first");
    assert!(machine.hosts("quay.io") == own && !machine.path("/var/lib/one").exists());
}
