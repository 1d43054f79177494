//! `dockless send` with a real sshd, and docker with both stores, podman and containerd behind it.

use std::fs;
use std::os::unix::fs::symlink;

use dockless_testkit::process::binary;
use serde_json::Value;

use crate::guides::{Machine, block, fill};
use crate::inside::layout::GREETING;
use crate::inside::tool::{Tool, contains_all};
use crate::inside::{Containerd, Dockerd, Flavour, Layout, Node, Sandbox, ctr};

const GUIDE: &str = "docs/guides/send.md";

/// The size of the random file in the last layer.
const CODE_BYTES: usize = 2 << 20;

/// A machine with an engine. Its sshd is started for each connection, as by inetd.
struct Server {
    /// The value of `--into`.
    engine: &'static str,
    docker: Option<Dockerd>,
    _containerd: Option<Containerd>,
    environment: String,
    sandbox: Sandbox,
}

impl Server {
    fn docker() -> Self {
        let sandbox = Sandbox::new();
        Self::new("docker", Some(Dockerd::start(&sandbox, None)), None, sandbox)
    }

    fn classic_docker() -> Self {
        let sandbox = Sandbox::new();
        Self::new("docker", Some(Dockerd::classic(&sandbox)), None, sandbox)
    }

    fn podman() -> Self {
        let sandbox = Sandbox::new();
        let config = fs::read_to_string(sandbox.path("containers.conf")).unwrap();
        sandbox.write("containers.conf", &format!("{config}tmp_dir = {:?}\n", sandbox.path("run/libpod")));
        Self::new("podman", None, None, sandbox)
    }

    fn containerd() -> Self {
        let sandbox = Sandbox::new();
        Self::new("containerd", None, Some(Containerd::start(&sandbox)), sandbox)
    }

    fn new(
        engine: &'static str,
        docker: Option<Dockerd>,
        containerd: Option<Containerd>,
        sandbox: Sandbox,
    ) -> Self {
        let own = sandbox.environment().map(|(name, value)| format!("{name}={}", value.display())).join(" ");
        let environment = format!(
            "{} DOCKER_HOST={} CONTAINERD_ADDRESS={}",
            own.replace("PATH=", &format!("PATH={}:", sandbox.path("bin").display())),
            docker.as_ref().map_or("unix:///nowhere", Dockerd::host),
            sandbox.path("containerd/containerd.sock").display()
        );
        fs::create_dir(sandbox.path("bin")).unwrap();
        let (folder, keygen) = (sandbox.path(""), "ssh-keygen -q -t ed25519 -N '' -f");
        let server = Self { engine, docker, _containerd: containerd, environment, sandbox };
        server.shell(&format!("{keygen} host; {keygen} user")).ok();
        let (folder, environment) = (folder.display(), &server.environment);
        let config = format!(
            "HostKey {folder}host\nAuthorizedKeysFile {folder}user.pub\nStrictModes no\nMaxSessions 1\nDisableForwarding yes\nSetEnv {environment}\n"
        );
        server.sandbox.write("sshd_config", &config);
        server
    }

    fn with_dockless(self) -> Self {
        symlink(binary(), self.sandbox.path("bin/dockless")).unwrap();
        self
    }

    /// The options of ssh that lead here. `filter` is a command between ssh and sshd.
    fn ssh_options(&self, filter: &str) -> [String; 5] {
        let folder = self.sandbox.path("");
        let folder = folder.display();
        [
            format!(
                "ProxyCommand=sh -c 'mkdir -p /run/sshd; {filter} | /usr/sbin/sshd -i -f {folder}sshd_config'"
            ),
            format!("IdentityFile={folder}user"),
            "StrictHostKeyChecking=no".to_owned(),
            "UserKnownHostsFile=/dev/null".to_owned(),
            "LogLevel=error".to_owned(),
        ]
    }

    /// Commands with the environment that sshd gives them.
    fn shell(&self, commands: &str) -> Tool {
        Tool::new("env")
            .words(&self.environment)
            .args(["bash", "-eo", "pipefail", "-c", commands])
            .within(self.sandbox.path(""))
    }

    /// The output of a command in a container of an image.
    #[track_caller]
    fn run(&self, image: &str, command: &str) -> String {
        let output = if self.engine == "containerd" {
            let run = ctr::run_words(&self.sandbox);
            self.shell(&format!("ctr {run} docker.io/library/{image} sent {command}")).ok();
            ctr::take_output(&self.sandbox)
        } else {
            self.shell(&format!("{} run --rm --pull never --network none {image} {command}", self.engine))
                .ok()
        };
        output.trim().to_owned()
    }

    /// Adds the arguments that send to this machine.
    fn reached_by(&self, send: Tool, filter: &str) -> Tool {
        self.with_options(send, filter).args(["root@server", "--json", "--into", self.engine])
    }

    fn with_options(&self, send: Tool, filter: &str) -> Tool {
        self.ssh_options(filter).iter().fold(send, |send, option| send.args(["-o", option]))
    }
}

/// A machine on which images are built.
struct Laptop {
    docker: Dockerd,
    sandbox: Sandbox,
}

impl Laptop {
    fn new() -> Self {
        let sandbox = Sandbox::new();
        let docker = Dockerd::start(&sandbox, None);
        docker.build(&sandbox, "base", 1);
        fs::create_dir(sandbox.path("app")).unwrap();
        sandbox.write("app/Dockerfile", "FROM base\nCOPY . /app/\n");
        sandbox.tool("sh").arg("-c").arg(format!("head -c {CODE_BYTES} /dev/urandom > app/code")).ok();
        Self { docker, sandbox }
    }

    /// Builds `app:1`, and removes the earlier build.
    fn build(&self, version: &str) {
        self.sandbox.write("app/version", version);
        self.docker.docker(&self.sandbox).words("build --quiet --tag app:1 app").ok();
        self.docker.docker(&self.sandbox).words("image prune --force").ok();
    }

    fn send(&self, image: &str) -> Tool {
        dockless(&self.sandbox).env("DOCKER_HOST", self.docker.host()).args(["send", image])
    }
}

fn dockless(sandbox: &Sandbox) -> Tool {
    sandbox.tool(&binary().display().to_string()).env("DOCKLESS_DATA", sandbox.path("no-node"))
}

/// The layers and bytes that a successful command has sent.
#[track_caller]
fn sent(send: Tool) -> (u64, usize) {
    let row = &serde_json::from_str::<Value>(&send.ok()).unwrap()["targets"][0];
    (row["layers_sent"].as_u64().unwrap(), row["bytes"].as_u64().unwrap() as usize)
}

/// Sends an image, a rebuild of its last layer, and another rebuild as a delta.
fn only_what_is_missing_travels(server: Server) {
    let laptop = Laptop::new();
    let deploy = |server: &Server, version: &str| {
        laptop.build(version);
        let sent = sent(server.reached_by(laptop.send("app:1"), "cat"));
        assert_eq!(
            server.run("app:1", "/bin/cat /app/version /app/greeting"),
            format!("{version}{GREETING}")
        );
        sent
    };
    assert_eq!(deploy(&server, "one").0, 2);
    let (layers, bytes) = deploy(&server, "two");
    assert!(
        layers == 1 && (CODE_BYTES..CODE_BYTES + 50_000).contains(&bytes),
        "{layers} layers, {bytes} bytes"
    );
    let server = server.with_dockless();
    let (layers, bytes) = deploy(&server, "three");
    assert!(layers == 1 && bytes < 20_000, "{layers} layers, {bytes} bytes");
    assert_eq!(sent(server.reached_by(laptop.send("app:1"), "cat")).0, 0);
    assert_eq!(
        server.run(
            if server.engine == "podman" { "docker.io/library/app:1" } else { "app:1" },
            "/bin/cat /app/version"
        ),
        "three"
    );
    // The image is whole, and has no other name.
    let (list, export) = match server.engine {
        "containerd" => {
            let local = "$(ctr images export --help | grep -ow -e --local)";
            ("ctr images ls".to_owned(), format!("ctr images export {local} - docker.io/library/app:1"))
        }
        engine => (format!("{engine} images"), format!("{engine} save app:1")),
    };
    assert!(!server.shell(&list).ok().contains("incoming"));
    let exported: usize = server.shell(&format!("{export} | wc -c")).ok().trim().parse().unwrap();
    assert!(exported > (3 << 20) + CODE_BYTES, "{exported}");
    let left = laptop.sandbox.tool("find").arg("home").arg(server.sandbox.path("home/.cache/dockless"));
    assert_eq!(left.words("-type f").ok(), "");
}

#[test]
fn docker_with_the_classic_store_gets_only_what_it_lacks() {
    only_what_is_missing_travels(Server::classic_docker());
}

#[test]
fn docker_with_the_containerd_store_gets_only_what_it_lacks() {
    only_what_is_missing_travels(Server::docker());
}

#[test]
fn podman_gets_only_what_it_lacks() {
    only_what_is_missing_travels(Server::podman());
}

#[test]
fn exclusive_containerd_gets_only_what_it_lacks() {
    only_what_is_missing_travels(Server::containerd());
}

#[test]
fn an_interrupted_transfer_keeps_the_tag_and_resumes() {
    let (laptop, server) = (Laptop::new(), Server::docker().with_dockless());
    server.docker.as_ref().unwrap().build(&server.sandbox, "app:1", 9);
    let id = || server.shell("docker images --all --quiet app:1").ok();
    let before = id();
    laptop.build("new");
    // sshd passes on what it has before the connection ends.
    let cut = "{ stdbuf -o0 head -c 3000000; sleep 5; }";
    let failure = server.reached_by(laptop.send("app:1"), cut).fails();
    contains_all(&failure, &["root@server: the connection was lost", "did not reach 1 of 1"]);
    assert_eq!(id(), before);
    let (_, bytes) = sent(server.reached_by(laptop.send("app:1"), "cat"));
    assert!(bytes < CODE_BYTES, "{bytes}");
    assert_eq!(server.run("app:1", "/bin/cat /app/version"), "new");
}

#[test]
fn a_name_with_a_port_arrives_by_two_transfers_at_once() {
    let (laptop, server, name) = (Laptop::new(), Server::docker(), "registry.lan:5000/team/app:V1");
    laptop.docker.docker(&laptop.sandbox).words("tag base").arg(name).ok();
    for _ in 0..3 {
        let output = server.reached_by(laptop.send(name).arg("root@alias"), "cat").run().everything();
        assert!(output.starts_with('{'), "{output}");
        assert_eq!(server.run(name, ""), GREETING);
        server.shell(&format!("docker rmi {name}")).ok();
    }
}

#[test]
fn an_image_of_the_node_arrives_for_the_platform_of_the_target() {
    let (node, sandbox) = (Node::start(), Sandbox::new());
    let mut layout = Layout::new(sandbox.path("layout"));
    let (index, zstd) = (crate::multi_arch(&mut layout), layout.runnable("zstd", Flavour::Zstd, 1));
    for (tag, stored) in [("multi", &index), ("zstd", &zstd), ("arm", &index.children[1])] {
        node.push("app", tag, &layout, stored);
    }
    let send = |server: &Server, image: &str| {
        server.reached_by(node.command("send").env("PATH", "/usr/bin").arg(image), "cat")
    };
    let (older, newer) = (Server::classic_docker(), Server::docker());
    for server in [&older, &newer] {
        // The lower layers of the second image differ only in their compression.
        for (image, layers) in [("app:multi", 3), ("app:zstd", 1)] {
            assert_eq!(sent(send(server, &format!("/{image}"))).0, layers, "{image}");
            assert_eq!(server.run(image, ""), GREETING);
        }
    }
    let kept = newer.shell("docker images --quiet --no-trunc app:multi").ok();
    assert_eq!(kept.trim(), index.children[0].digest.as_str());
    contains_all(
        &send(&older, "/app:arm").fails(),
        &["is for linux/arm64, not for linux/amd64", "--platform"],
    );
    assert_eq!(send(&older, "/app:none").run().code(), Some(3));
    assert_eq!(older.shell("docker images --quiet app:arm").ok(), "");
}

#[test]
fn an_image_of_podman_is_sent_without_its_service() {
    let (laptop, mut server) = (Server::podman(), Server::docker());
    let context = laptop.sandbox.context(4);
    laptop.shell(&format!("podman build --quiet --tag app:1 {}", context.display())).ok();
    // podman itself prefers the build to this.
    laptop.shell("tar --create sshd_config | podman import --quiet - docker.io/library/app:1").ok();
    let send = || dockless(&laptop.sandbox).env("DOCKER_HOST", "unix:///nowhere").words("send app:1");
    assert_eq!(sent(server.reached_by(send(), "cat")).0, 1);
    assert_eq!(server.run("app:1", ""), GREETING);
    server.docker.as_mut().unwrap().stop();
    contains_all(&server.reached_by(send(), "cat").fails(), &["docker does not answer"]);
}

#[test]
fn an_engine_that_answers_with_an_error_is_not_passed_over() {
    let (node, server) = (Node::start(), Server::podman());
    let mut layout = Layout::new(server.sandbox.path("layout"));
    let image = layout.runnable("app", Flavour::Zstd, 1);
    node.push("app", "1", &layout, &image);
    let failing = |path: &str, version: &str| {
        let script = format!(
            "#!/bin/sh\n[ $1 = --version ] && echo {version} && exit\necho database is locked >&2; exit 1"
        );
        server.sandbox.write(path, &script);
        server.shell(&format!("chmod +x {path}")).ok();
    };
    let send = |image: &str| {
        let path = format!("{}:/usr/bin", server.sandbox.path("").display());
        let send = node.command("send").env("PATH", path).env("DOCKER_HOST", "unix:///nowhere");
        server.with_options(send, "cat").args([image, "root@server"])
    };
    failing("podman", "podman");
    contains_all(&send("app:1").words("--into podman").fails(), &["from podman", "database is locked"]);
    failing("bin/docker", "Docker");
    contains_all(&send("/app:1").fails(), &["database is locked", "`--into docker` or `--into podman"]);
    assert_eq!(server.shell("podman images --quiet").ok(), "");
    send("/app:1").words("--into podman").ok();
    assert_eq!(server.run("app:1", ""), GREETING);
}

#[test]
fn the_guide_reaches_two_servers_and_a_room() {
    let (machine, servers) = (Machine::new(), [Server::docker(), Server::docker()]);
    machine.docker().build(&machine.sandbox, "app:1", 7);
    let entry =
        |(name, server): (&str, &Server)| format!("Host {name}\n{}\n", server.ssh_options("cat").join("\n"));
    fs::create_dir(machine.sandbox.path("etc/ssh")).unwrap();
    // Without an entry, sshd takes the account for locked.
    machine.sandbox.write("etc/shadow", "root:*:20000:0:99999:7:::\n");
    machine.sandbox.write(
        "etc/ssh/ssh_config",
        &String::from_iter(["web1", "web2"].into_iter().zip(&servers).map(entry)),
    );
    let printed = machine.run(&fill(&block(GUIDE, "To servers"), &[("you@", "root@")]));
    contains_all(&printed, &["docker on root@web1", "docker on root@web2", "1 of 1 layers"]);
    servers.iter().for_each(|server| assert_eq!(server.run("app:1", ""), GREETING));
    servers[0].shell("docker rmi app:1").ok();
    machine.run(&fill(&block("README.md", "Send an image to a server"), &[("you@", "root@")]));
    assert_eq!(servers[0].run("app:1", ""), GREETING);

    machine.sandbox.write("compose.yaml", "name: shop\nservices: {app: {image: 'app:1'}, web: {build: .}}");
    machine.run("printf 'FROM app:1\\nCOPY compose.yaml /\\n' > web; tar -c web compose.yaml | docker build -q -f web -t shop-web -");
    let printed = machine.run(&fill(&block(GUIDE, "A whole project"), &[("you@", "root@")]));
    assert_eq!(
        [" 0 of 1 layers", " 1 of 2 layers"].map(|sent| printed.matches(sent).count()),
        [2, 2],
        "{printed}"
    );
    assert_eq!(servers[1].run("shop-web", ""), GREETING);
    contains_all(
        &machine.run(&fill(&block(GUIDE, "From a server"), &[("you@", "root@")])),
        &["0 of 1 layers"],
    );
    contains_all(
        &machine.run(&fill(
            &block(GUIDE, "As `docker send`"),
            &[("you@", "root@"), ("~/.docker", "$DOCKER_CONFIG")],
        )),
        &["docker on root@web1"],
    );

    let _offer = machine.start("offer", block(GUIDE, "To a room").trim(), "grep -q 'shows the id' offer.log");
    let log = fs::read_to_string(machine.sandbox.path("offer.log")).unwrap();
    let line = log.lines().find(|line| line.starts_with("curl ")).unwrap();
    let (url, podman) = (line.split(' ').nth(2).unwrap(), Server::podman());
    assert!(url.starts_with("http://192.168.77.1:"), "{log}");
    servers[0].shell("docker rmi app:1").ok();
    for visitor in [&servers[0], &Server::classic_docker(), &podman] {
        let line = line.replace("docker", &format!("env {} {}", visitor.environment, visitor.engine));
        machine.run(&line);
        assert_eq!(visitor.run("app:1", ""), GREETING);
        contains_all(&log, &[visitor.shell(&format!("{} images --quiet app:1", visitor.engine)).ok().trim()]);
    }
    let (origin, _) = url.rsplit_once('/').unwrap();
    for request in [format!("{origin}/"), format!("{origin}/v2/"), format!("{url}0"), format!("-X PUT {url}")]
    {
        assert_eq!(
            machine.shell(&format!("curl -s -o /dev/null -w '%{{http_code}}' {request}")).ok(),
            "404",
            "{request}"
        );
    }
}

#[test]
fn an_image_is_fetched_from_a_server_as_a_delta() {
    let (laptop, server, home) = (Laptop::new(), Server::docker().with_dockless(), Server::classic_docker());
    let fetch = |version: &str| {
        laptop.build(version);
        server.reached_by(laptop.send("app:1"), "cat").ok();
        let fetch =
            dockless(&home.sandbox).arg("send").env("DOCKER_HOST", home.docker.as_ref().unwrap().host());
        let sent = sent(server.with_options(fetch, "cat").words("--from root@server app:1 --json"));
        assert_eq!(home.run("app:1", "/bin/cat /app/version"), version);
        sent
    };
    assert_eq!(fetch("one").0, 2);
    let (layers, bytes) = fetch("two");
    assert!(layers == 1 && bytes < 20_000, "{layers} layers, {bytes} bytes");
    assert_eq!(server.shell("ls home/.cache/dockless/from").ok(), "");

    let id = laptop.docker.docker(&laptop.sandbox).words("images --quiet app:1").ok();
    server.reached_by(laptop.send(id.trim()), "cat").ok();
    assert_eq!(server.run(&format!("sent:{}", id.trim()), "/bin/cat /app/version"), "two");
}

#[test]
fn an_image_with_several_platforms_is_fetched_for_the_wanted_one() {
    let (server, home) = (Server::docker(), Server::classic_docker());
    let mut layout = Layout::new(server.sandbox.path("layout"));
    let index = crate::multi_arch(&mut layout);
    let node = Node::start();
    node.push("app", "multi", &layout, &index);
    let archive = server.sandbox.path("app.tar");
    node.command("export").arg("app:multi").arg("--to").arg(&archive).ok();
    let loaded = server.shell("docker load --quiet --input app.tar").ok();
    let name = loaded.split_whitespace().last().unwrap();
    let fetch = |options: &str| {
        let send =
            dockless(&home.sandbox).arg("send").env("DOCKER_HOST", home.docker.as_ref().unwrap().host());
        server.with_options(send, "cat").words(&format!("--from root@server {name} {options}"))
    };
    let architecture = || home.shell(&format!("docker inspect -f '{{{{.Architecture}}}}' {name}")).ok();
    fetch("--platform linux/arm64").ok();
    assert_eq!(architecture().trim(), "arm64");
    contains_all(&fetch("--platform linux/s390x").fails(), &["linux/riscv64", "not for linux/s390x"]);
    fetch("--json").ok();
    assert_eq!(home.run(name, ""), GREETING);
}

#[test]
fn an_archive_is_offered_but_not_by_a_job_without_servers() {
    let sandbox = Sandbox::new();
    contains_all(&dockless(&sandbox).env("CI", "true").words("send app:1").fails(), &["--listen"]);
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/send-without-engine.sh");
    sandbox.tool(script).arg(binary()).env("CI", "true").env("DOCKLESS_DATA", sandbox.path("no-node")).ok();
}
