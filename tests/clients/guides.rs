//! Runs the command blocks of `docs/guides` as they are written. Each module below tests one topic.
//!
//! ```text
//! let machine = Machine::new();
//! machine.docker().build(&machine.sandbox, "you/app:1", 1);
//! machine.serve("dockless serve");
//! let printed = machine.run(&block("docs/guides/getting-started.md", "Push and pull"));
//! ```
//!
//! A [`Machine`] has its own network, `/etc`, `/run`, `/var/lib` and `/var/log`, so these tests can run side by side.
//! The name of a test that changes something global, such as containerd's tasks or the real `certs.d`, begins with
//! `exclusive_`. nextest runs those one at a time.

mod accounts;
mod check;
mod getting_started;
mod groups;
mod lazy_start;
mod ndn;
mod objects;
mod older_clients;
mod operation;
mod other_registries;
mod sample;
mod sites;
mod storage;
mod trust;
mod volumes;

use std::cell::{OnceCell, RefCell};
use std::fs;
use std::os::unix::fs::symlink;
use std::rc::Rc;

use dockless_testkit::process::binary;

use crate::image::wait;
use crate::inside::network::{Network, ip};
use crate::inside::sandbox::tools;
use crate::inside::tool::Tool;
use crate::inside::{Containerd, Daemon, Dockerd, DockerdOptions, Sandbox};

/// The directory of the test's own ACME server. Every node has it, so that none asks a public one.
pub(crate) const ACME_DIRECTORY: &str = "https://localhost:14000/dir";

/// The text of a page, by its path in the repository.
#[track_caller]
pub(crate) fn read_page(path: &str) -> String {
    fs::read_to_string(format!("{}/../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

/// The blocks of a language below a `## ` heading.
#[track_caller]
pub(crate) fn blocks(path: &str, heading: &str, language: &str) -> Vec<String> {
    let page = read_page(path);
    let section = page.split("\n## ").find(|section| section.lines().next() == Some(heading));
    let section = section.unwrap_or_else(|| panic!("{path} has no section {heading:?}"));
    let start = format!("```{language}\n");
    let blocks = section.split(&start).skip(1).map(|rest| rest.split("```").next().unwrap().to_owned());
    let blocks: Vec<String> = blocks.collect();
    assert!(!blocks.is_empty(), "{heading:?} has no block of {language}");
    blocks
}

/// All `sh` blocks below a heading, joined.
#[track_caller]
pub(crate) fn block(path: &str, heading: &str) -> String {
    blocks(path, heading, "sh").concat()
}

/// The lines of [`block`], without comments.
#[track_caller]
pub(crate) fn commands(path: &str, heading: &str) -> Vec<String> {
    block(path, heading).lines().map(|line| without_comment(line).to_owned()).collect()
}

fn without_comment(line: &str) -> &str {
    line.split(" #").next().unwrap().trim()
}

/// Replaces placeholders by values. Fails if the text lacks one of them.
#[track_caller]
pub(crate) fn fill(text: &str, values: &[(&str, &str)]) -> String {
    let mut text = text.to_owned();
    for (placeholder, value) in values {
        assert!(text.contains(placeholder), "there is no `{placeholder}` in:\n{text}");
        text = text.replace(placeholder, value);
    }
    text
}

/// A machine without a route to any other. Its commands run as root in the directory of `sandbox`, with `dockless` and
/// the clients in `PATH`. The data directory of its node is `node`, and its `/etc` is `etc`.
///
/// The fields are dropped in this order.
pub(crate) struct Machine {
    node: RefCell<Option<Daemon>>,
    docker: OnceCell<Dockerd>,
    containerd: OnceCell<Containerd>,
    pub(crate) sandbox: Sandbox,
    pub(crate) network: Network,
    /// What [`Self::run`] printed on all machines of the LAN.
    printed: Rc<RefCell<String>>,
}

impl Machine {
    /// A single machine. `a.lan`, `b.lan`, `c.lan`, `registry.lan` and `registry.example.org` all lead to it.
    pub(crate) fn new() -> Self {
        let hosts = "192.168.77.1 a a.lan\n192.168.77.2 b.lan\n\
                     192.168.77.3 c.lan registry.lan sub.registry.lan registry.example.org\n";
        let machine = Self::named("a", hosts, Rc::default());
        for number in 1..=3 {
            ip(&format!("-n {} addr add 192.168.77.{number}/32 dev lo", machine.network.name()));
        }
        machine
    }

    fn named(name: &str, hosts: &str, printed: Rc<RefCell<String>>) -> Self {
        let network = Network::new();
        ip(&format!("-n {} link del eth0", network.name()));
        let sandbox = Sandbox::as_machine(&network, name);
        sandbox.write("etc/hosts", &format!("127.0.0.1 localhost\n{hosts}"));
        sandbox.write("etc/resolv.conf", "");
        fs::create_dir(sandbox.path("bin")).unwrap();
        symlink(binary(), sandbox.path("bin/dockless")).unwrap();
        // The commands run as root already.
        symlink("/usr/bin/env", sandbox.path("bin/sudo")).unwrap();
        Self {
            node: RefCell::default(),
            docker: OnceCell::new(),
            containerd: OnceCell::new(),
            sandbox,
            network,
            printed,
        }
    }

    /// The machine's dockerd, at `/var/run/docker.sock` and without a bridge. The first call starts it.
    #[track_caller]
    pub(crate) fn docker(&self) -> &Dockerd {
        self.docker_with(&[])
    }

    /// [`Self::docker`] with more arguments for its start. Published ports need `--bridge=docker0 --iptables=true`.
    #[track_caller]
    pub(crate) fn docker_with(&self, arguments: &[&str]) -> &Dockerd {
        self.docker.get_or_init(|| {
            let docker = Dockerd::with(&self.sandbox, &DockerdOptions { arguments, ..Default::default() });
            self.shell("ln -s \"$PWD/dockerd/docker.sock\" /run/").ok();
            docker
        })
    }

    /// The machine's containerd, at `/run/containerd/containerd.sock`. The first call starts it.
    #[track_caller]
    pub(crate) fn containerd(&self) -> &Containerd {
        self.containerd.get_or_init(|| {
            let containerd = Containerd::start(&self.sandbox);
            self.shell(
                "mkdir -p /run/containerd; ln -s \"$PWD/containerd/containerd.sock\" /run/containerd/",
            )
            .ok();
            containerd
        })
    }

    /// The id of an image in the machine's docker.
    #[track_caller]
    pub(crate) fn image_id(&self, image: &str) -> String {
        self.shell(&format!("docker image inspect --format '{{{{.Id}}}}' {image}")).ok()
    }

    fn script(&self, commands: &str) -> String {
        let (own, conda) = (self.sandbox.path(""), tools().join("conda-clients/bin"));
        let (own, conda) = (own.display(), conda.display());
        format!(
            "export PATH=\"{own}bin:$PATH:{conda}\" DOCKLESS_DATA=\"{own}node\" \
             DOCKLESS_TLS_ACME_DIRECTORY={ACME_DIRECTORY}\n{commands}"
        )
    }

    /// A shell that exits at the first failing command.
    pub(crate) fn shell(&self, commands: &str) -> Tool {
        self.sandbox.tool("bash").arg("-ec").arg(self.script(commands))
    }

    /// Starts a command, which may begin with variables, and waits until the commands `ready` succeed. Its output is in
    /// `NAME.log`.
    #[track_caller]
    pub(crate) fn start(&self, name: &str, command: &str, ready: &str) -> Daemon {
        let mut shell = self.sandbox.command("bash");
        shell.arg("-ec").arg(self.script(&format!("exec env {command}")));
        shell.env_clear().envs(self.sandbox.environment()).current_dir(self.sandbox.path(""));
        Daemon::start(shell, self.sandbox.path(&format!("{name}.log")), || {
            self.shell(ready).run().succeeded()
        })
    }

    /// Starts the machine's node by a line with `dockless serve`, in place of the one that runs. Its log is `node.log`.
    #[track_caller]
    pub(crate) fn serve(&self, line: &str) {
        self.stop();
        let line = without_comment(line).trim_end_matches('&');
        let data = line.split_whitespace().skip_while(|word| *word != "--data").take(2);
        let ready = format!("dockless healthcheck {}", Vec::from_iter(data).join(" "));
        self.node.replace(Some(self.start("node", line, &ready)));
    }

    /// [`Self::serve`] with these settings in `dockless.toml`.
    #[track_caller]
    pub(crate) fn serve_with(&self, settings: &str) {
        self.sandbox.write("dockless.toml", settings);
        self.serve("dockless serve --config dockless.toml");
    }

    /// Starts the node with these settings and does not wait for it, because a founder waits for the others.
    pub(crate) fn begin_with(&self, settings: &str) {
        self.sandbox.write("dockless.toml", settings);
        self.node.replace(Some(self.start("node", "dockless serve --config dockless.toml", "true")));
    }

    /// Stops the node gracefully.
    pub(crate) fn stop(&self) {
        drop(self.node.take());
    }

    /// Runs a block, which must succeed, and returns its messages and output.
    ///
    /// A line with `dockless serve` goes to [`Self::serve`]; the lines between two such lines share a shell. A shortened
    /// token, such as `dls1-…` or `dlc1-...@a`, stands for the last one of its kind that an earlier shell printed.
    #[track_caller]
    pub(crate) fn run(&self, block: &str) -> String {
        let is_node = |line: &str| {
            let words = line.split_whitespace().skip_while(|word| word.contains('=') || *word == "sudo");
            words.take(2).eq(["dockless", "serve"])
        };
        let block = block.replace("\\\n", "");
        let lines: Vec<&str> = block.lines().collect();
        let mut printed = String::new();
        for part in lines.chunk_by(|one, next| !is_node(one) && !is_node(next)) {
            let commands = with_tokens(&part.join("\n"), &self.printed.borrow());
            if is_node(&commands) {
                self.serve(&commands);
            } else {
                let output = self.shell(&commands).run().everything();
                self.printed.borrow_mut().extend([output.as_str(), "\n"]);
                printed.push_str(&output);
            }
        }
        printed
    }

    /// Waits until the commands succeed.
    #[track_caller]
    pub(crate) fn until(&self, commands: &str) {
        wait("yes", || {
            self.shell(&format!("({commands}) >&2 || {{ tail -n 30 *.log >&2; exit 1; }}; echo yes"))
        });
    }

    /// Writes a self-signed certificate for a name to `PATH.crt`, and its key to `PATH.key`.
    pub(crate) fn make_certificate(&self, name: &str, path: &str) {
        let request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2";
        let names = format!("-subj /CN={name} -addext subjectAltName=DNS:{name}");
        self.shell(&format!("{request} {names} -keyout {path}.key -out {path}.crt")).ok();
    }

    /// Runs a line with `dockless user add`, and returns the password.
    #[track_caller]
    pub(crate) fn add_user(&self, line: &str) -> String {
        let output = self.shell(&format!("{line} --json")).ok();
        serde_json::from_str::<serde_json::Value>(&output).unwrap()["password"].as_str().unwrap().to_owned()
    }

    /// Runs commands of which the first is `docker login`, and answers its questions.
    #[track_caller]
    pub(crate) fn as_user(&self, user: &str, password: &str, commands: &[String]) -> String {
        let (login, rest) = (&commands[0], commands[1..].join("\n"));
        self.shell(&format!("{login} --username {user} --password-stdin\n{rest}")).input(password).ok()
    }
}

#[track_caller]
fn with_tokens(commands: &str, printed: &str) -> String {
    let is_separator = |c: char| c.is_whitespace() || "=\"'`".contains(c);
    let mut filled = String::new();
    for line in commands.lines() {
        let words = without_comment(line).split(is_separator);
        let mut line = line.to_owned();
        for word in words.filter(|word| word.starts_with("dl")) {
            if let Some((kind, _)) = word.split_once('…').or_else(|| word.split_once("...")) {
                let token = printed
                    .rsplit(is_separator)
                    .find(|token| token.starts_with(kind) && !token.contains('…'));
                line =
                    line.replace(word, token.unwrap_or_else(|| panic!("no {word} was printed:\n{printed}")));
            }
        }
        filled.extend([line.as_str(), "\n"]);
    }
    filled
}

/// Machines on one switch. The n-th has the address 192.168.77.n on its interface `lan`, and the host names `NAME` and
/// `NAME.lan`.
pub(crate) struct Lan {
    machines: Vec<(String, Machine)>,
    _switch: Network,
}

impl Lan {
    pub(crate) fn new(names: &[&str]) -> Self {
        let network = Network::new();
        let switch = network.name();
        ip(&format!("-n {switch} link add lan up type bridge"));
        let hosts =
            names.iter().zip(1..).map(|(name, number)| format!("192.168.77.{number} {name} {name}.lan\n"));
        let (hosts, printed) = (Vec::from_iter(hosts).concat(), Rc::default());
        let machines = names.iter().zip(1..).map(|(name, number)| {
            let machine = Machine::named(name, &hosts, Rc::clone(&printed));
            let own = machine.network.name();
            ip(&format!("-n {own} link add lan type veth peer name port{number} netns {switch}"));
            ip(&format!("-n {switch} link set port{number} master lan up"));
            ip(&format!("-n {own} addr add 192.168.77.{number}/24 dev lan"));
            ip(&format!("-n {own} link set lan up"));
            ((*name).to_owned(), machine)
        });
        Self { machines: machines.collect(), _switch: network }
    }

    #[track_caller]
    pub(crate) fn machine(&self, name: &str) -> &Machine {
        let found = self.machines.iter().find(|(own, _)| own == name);
        &found.unwrap_or_else(|| panic!("the LAN has no machine {name:?}")).1
    }

    /// Gives each line `NAME$ COMMAND` to [`Machine::run`], and returns all that was printed.
    #[track_caller]
    pub(crate) fn run(&self, lines: &str) -> String {
        let mut printed = String::new();
        for line in lines.replace("\\\n", "").lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (name, command) =
                line.split_once("$ ").unwrap_or_else(|| panic!("`{line}` names no machine"));
            printed.push_str(&self.machine(name).run(command));
        }
        printed
    }
}
