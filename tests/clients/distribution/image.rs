//! The container image in the place of `registry:3`: its volumes, its commands, and the compose files of the guide.

use std::process::Command;

use dockless_testkit::wait::blocking::until;

use crate::guides::{block, blocks, fill};
use crate::image::{archive, wait};
use crate::inside::ethernet::{self, Ethernet};
use crate::inside::layout::GREETING;
use crate::inside::network::Network;
use crate::inside::sandbox::tools;
use crate::inside::tool::{Tool, contains_all};
use crate::inside::{Daemon, Dockerd, DockerdOptions, Sandbox};

const PAGE: &str = "docs/guides/replace-distribution.md";

/// What the image of distribution 3 configures, as far as clients notice it.
const DEFAULTS: &str = "version: 0.1\nstorage: {filesystem: {rootdirectory: /var/lib/registry}, delete: {enabled: true}}\nhttp: {addr: ':5000'}\n";

/// A network namespace with a docker that has the image.
pub(super) struct Machine {
    pub(super) engine: Dockerd,
    pub(super) sandbox: Sandbox,
    namespace: String,
    _network: Option<Network>,
}

impl Machine {
    pub(super) fn with(arguments: &[&str]) -> Self {
        let network = Network::new();
        let mut machine =
            Self::within(network.name(), &[&["--bridge=docker0", "--iptables=true"], arguments].concat());
        machine._network = Some(network);
        machine
    }

    fn within(namespace: &str, arguments: &[&str]) -> Self {
        let sandbox = Sandbox::new();
        let engine = Dockerd::with(
            &sandbox,
            &DockerdOptions { network: Some(namespace), arguments, ..Default::default() },
        );
        let machine = Self { engine, sandbox, namespace: namespace.to_owned(), _network: None };
        machine.docker("load --quiet --input").arg(archive()).ok();
        machine
    }

    /// Makes the image `registry:3` from the program of distribution 3.
    pub(super) fn add_distribution(&self) {
        self.sandbox.write("defaults.yml", DEFAULTS);
        self.shell(&format!(
            r#"mkdir -p image/bin image/etc/distribution; cp {} image/bin/; cp defaults.yml image/etc/distribution/config.yml
            for library in $(ldd image/bin/registry | grep -o '/[^ ]*'); do cp --dereference --parents $library image; done
            tar -C image -c . | docker import -c 'ENTRYPOINT ["/bin/registry"]' -c 'CMD ["serve", "/etc/distribution/config.yml"]' \
                -c 'ENV OTEL_TRACES_EXPORTER=none' -c 'VOLUME /var/lib/registry' - registry
            docker tag registry registry:3"#,
            tools().join("registry").display()
        ))
        .ok();
    }

    pub(super) fn tool(&self, program: &str) -> Tool {
        let nsenter = ethernet::inside(&self.namespace, self.sandbox.tool("nsenter"));
        nsenter.env("DOCKER_HOST", self.engine.host()).arg(program)
    }

    pub(super) fn shell(&self, commands: &str) -> Tool {
        self.tool("sh").args(["-ec", &commands.replace("docker compose exec", "docker compose exec -T")])
    }

    pub(super) fn docker(&self, words: &str) -> Tool {
        self.engine.docker(&self.sandbox).words(words)
    }

    pub(super) fn podman(&self, words: &str) -> Tool {
        self.tool("podman").arg("--tmpdir").arg(self.sandbox.path("run/libpod")).words(words)
    }

    /// Starts a server in the namespace.
    pub(super) fn serve(&self, port: u16, line: &str) -> Daemon {
        let mut command = Command::new("nsenter");
        command.env_clear().envs(self.sandbox.environment()).env_remove("REGISTRY_AUTH_FILE");
        command
            .arg(format!("--net=/run/netns/{}", self.namespace))
            .args(line.split(' '))
            .current_dir(self.sandbox.path(""));
        let ready = || self.tool("curl").arg(format!("http://127.0.0.1:{port}/")).run().succeeded();
        Daemon::start(command, self.sandbox.path(&format!("{port}.log")), ready)
    }

    #[track_caller]
    fn await_registry(&self) {
        until("the registry answers", || {
            self.tool("curl").words("--fail http://127.0.0.1:5000/").run().succeeded()
        });
    }

    #[track_caller]
    fn push(&self, name: &str, seed: u64) {
        self.engine.build(&self.sandbox, name, seed);
        self.docker("push").arg(name).ok();
        self.docker("rmi").arg(name).ok();
    }

    #[track_caller]
    fn runs(&self, name: &str) {
        assert_eq!(self.docker("run --rm --network none --pull always").arg(name).ok().trim(), GREETING);
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.shell("docker ps -aq | xargs -n 1 docker logs --tail 30").run());
        }
        // No daemon stops the containers of podman.
        let _ = self.podman("rm --all --force --time 0").run();
    }
}

#[test]
#[ignore = "long: needs a build as it ships, and distribution"]
fn the_compose_file_of_the_guide_changes_one_line_and_back() {
    let (machine, section) = (Machine::with(&[]), "Change the image");
    machine.add_distribution();
    let ours = blocks(PAGE, section, "yaml").remove(0);
    let theirs = fill(&ours, &[("image: dockless", "image: registry:3")]);
    let up = |file: &str| {
        machine.sandbox.write("compose.yaml", file);
        machine.shell("docker compose up --detach").ok();
        machine.await_registry();
    };
    machine.shell("mkdir auth; htpasswd -Bbn alice secret > auth/htpasswd").ok();
    up(&theirs);
    machine.docker("login -u alice --password-stdin 127.0.0.1:5000").input("secret").ok();
    machine.push("127.0.0.1:5000/old:1", 1);

    up(&ours);
    contains_all(
        &machine.shell(&block(PAGE, section)).ok(),
        &["htpasswd = \"/auth/htpasswd\" # distribution", "old"],
    );
    machine.runs("127.0.0.1:5000/old:1");
    machine.push("127.0.0.1:5000/new:1", 2);
    wait("", || machine.shell("docker compose logs | grep -q 'are taken over'"));
    assert_ne!(machine.shell("find data/docker -name data -size +100k -links 2").ok(), "");
    assert_eq!(
        machine.shell("find data/docker -name data -size +100k -links 1").ok(),
        "",
        "a layer was copied"
    );
    machine
        .shell("docker compose exec registry bin/registry garbage-collect -m /etc/docker/registry/config.yml")
        .ok();

    machine.shell("docker compose down").ok();
    let job =
        "docker compose run --rm -T registry bin/registry garbage-collect /etc/docker/registry/config.yml";
    assert!(machine.shell(job).ok().contains("freed"));
    up(&theirs);
    machine.runs("127.0.0.1:5000/old:1");
    up(&ours);
    machine.shell(&block(PAGE, "Free space")).ok();
    machine.runs("127.0.0.1:5000/old:1");
    machine.runs("127.0.0.1:5000/new:1");
    machine.shell(&block(PAGE, "Go back")).ok();
    up(&theirs);
    machine.runs("127.0.0.1:5000/new:1");
}

#[test]
#[ignore = "long: needs a build as it ships"]
fn the_data_is_in_the_volume_that_was_mounted() {
    let machine = Machine::with(&[]);
    machine.sandbox.write(
        "config.yml",
        "version: 0.1\nstorage: {filesystem: {rootdirectory: /srv}}\nhttp: {addr: ':5000'}\n",
    );
    let file = format!(
        "-v {}:/config.yml -v srv:/srv dockless /config.yml",
        machine.sandbox.path("config.yml").display()
    );
    for (options, data) in [
        ("-e DOCKLESS_ACCESS_TRUSTED_NETWORK=true -v own:/var/lib/dockless dockless", "/var/lib/dockless"),
        ("-v own:/var/lib/dockless -v empty:/var/lib/registry dockless", "/var/lib/dockless"),
        ("--user 1000 --read-only -v images:/var/lib/registry dockless", "/var/lib/registry/dockless"),
        (
            "-v below:/var/lib/registry/docker/registry/v2 dockless",
            "/var/lib/registry/docker/registry/v2/dockless",
        ),
        (&file, "/srv/dockless"),
    ] {
        let start = || {
            machine.docker("run -d --name registry -p 5000:5000").words(options).ok();
            machine.await_registry();
        };
        start();
        contains_all(
            &machine.docker("logs registry").run().everything(),
            &[&format!("its data is in {data}\n"), "listening on [::]:5000"],
        );
        machine.push("127.0.0.1:5000/app:1", 1);
        machine.docker("rm --force --volumes registry").ok();
        start();
        machine.runs("127.0.0.1:5000/app:1");
        contains_all(&machine.docker("exec registry dockless ls").ok(), &["app"]);
        machine.docker("rm --force --volumes registry").ok();
    }

    machine.docker("run -d --name registry -p 5000:5000 -v images:/var/lib/registry:ro dockless").ok();
    machine.await_registry();
    machine.runs("127.0.0.1:5000/app:1");
    machine.docker("push 127.0.0.1:5000/app:1").fails();
}

#[test]
#[ignore = "long: needs a build as it ships"]
fn start_scripts_and_health_checks_have_a_shell_and_wget() {
    let machine = Machine::with(&[]);
    machine
        .docker("run -d --name registry -p 5000:5000 dockless /bin/sh -c")
        .arg("mkdir /auth && exec registry serve /etc/docker/registry/config.yml")
        .ok();
    machine.await_registry();
    machine.docker("exec registry wget -q --spider http://localhost:5000/v2/").ok();
    machine.docker("exec registry wget -q --spider http://localhost:5000/v2/none/tags/list").fails();
    contains_all(&machine.docker("exec registry cat /licenses/NOTICES").ok(), &["BusyBox", "busybox (= "]);
    machine.docker("exec registry dockless sync").fails();
}

#[test]
#[ignore = "long: needs a build as it ships"]
fn commands_say_what_would_stay_inside_the_container() {
    let machine = Machine::with(&[]);
    let etc = machine.sandbox.path("etc");
    machine
        .docker("run -d --name registry -p 5000:5000 -v")
        .arg(format!("{}:/etc/containers", etc.display()))
        .arg("dockless")
        .ok();
    machine.await_registry();
    let node = |words: &str| machine.docker("exec registry dockless").words(words);
    for words in ["mirror setup --for docker --yes", "trust 127.0.0.1 --yes"] {
        contains_all(&node(words).fails(), &["inside this container", "docker cp"]);
    }
    assert!(!machine.docker("diff registry").ok().contains("/etc/dock"));
    node("mirror setup --for podman --yes").ok();
    assert!(etc.join("registries.conf.d/dockless-mirror.conf").exists());
    contains_all(&node("backup /tmp/backup").run().everything(), &["is lost with it"]);
    contains_all(&node("swarm create").run().everything(), &["172.17.", "DOCKLESS_SWARM_ADVERTISE"]);

    machine.docker("run -d --name other -e DOCKLESS_SWARM_ADVERTISE=192.0.2.7:5001 dockless").ok();
    wait("ready", || machine.docker("exec other dockless healthcheck --ready"));
    let printed = machine.docker("exec other dockless swarm create").run().everything();
    assert!(printed.contains("@192.0.2.7") && !printed.contains("note:"), "{printed}");
}

#[test]
#[ignore = "long: needs a build as it ships, and distribution"]
fn the_compose_file_of_the_guide_makes_a_swarm_of_three() {
    let (mut ethernet, section) = (Ethernet::new(), "A swarm of three");
    let addresses = ["10.9.0.1", "10.9.0.2", "10.9.0.3"];
    let hosts = ["a", "b", "c"].iter().zip(addresses).map(|(name, address)| ethernet.host(name, address));
    let mut machines: Vec<_> = hosts.map(|host| Machine::within(&host, &[])).collect();
    let file = fill(&blocks(PAGE, section, "yaml")[0], &[("a.lan,b.lan,c.lan", &addresses.join(","))]);
    let commands = block(PAGE, section);
    let (token, rest) = commands.split_once('\n').unwrap();
    let (up, status) = rest.split_once('\n').unwrap();
    let first = &machines[0];
    first.shell(&format!("mkdir auth data; htpasswd -Bbn alice secret > auth/htpasswd; {token}")).ok();
    first.add_distribution();
    let data = first.sandbox.path("data");
    first
        .docker("run -d --name old --network host -v")
        .arg(format!("{}:/var/lib/registry", data.display()))
        .arg("registry")
        .ok();
    first.await_registry();
    first.push("127.0.0.1:5000/old:1", 1);
    first.docker("rm --force old").ok();

    for machine in &machines {
        machine
            .shell(&format!("test -e .env || cp -r {0}auth {0}.env .", first.sandbox.path("").display()))
            .ok();
        machine.sandbox.write("compose.yaml", &file);
        machine.shell(up).ok();
    }
    for machine in &machines {
        machine.await_registry();
        machine.docker("login -u alice --password-stdin 127.0.0.1:5000").input("secret").ok();
    }
    until("all are connected", || {
        machines[1].shell(&format!("{} --json", status.trim())).ok().matches("\"connected\": true").count()
            >= 2
    });
    machines[1].push("127.0.0.1:5000/new:1", 2);
    first.shell("docker compose exec registry dockless swarm safe --wait 50s; docker compose kill").ok();
    machines.remove(0);
    for name in ["old:1", "new:1"] {
        machines[1].runs(&format!("127.0.0.1:5000/{name}"));
    }
    machines.iter().for_each(|machine| drop(machine.shell("docker compose kill").ok()));
}
