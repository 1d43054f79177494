//! The container image of the node: started by docker and podman with an engine's socket mounted, then used for pulls.

use std::path::PathBuf;

use dockless_testkit::wait::blocking::eventually;

use crate::inside::layout::GREETING;
use crate::inside::network::Network;
use crate::inside::tool::{Tool, contains_all};
use crate::inside::{Dockerd, DockerdOptions, PodmanService, Sandbox};

/// The address of an engine whose socket the node finds by itself.
const SHARING: &str = "--env DOCKLESS_ACCESS_TRUSTED_NETWORK=true --env DOCKLESS_ENGINE_SHARE=**";
const ENGINE: &str = "unix:///var/run/docker.sock";

/// The image written by `cargo xtask image`.
pub(crate) fn archive() -> PathBuf {
    let path = std::env::var_os("DOCKLESS_IMAGE").map_or_else(
        || PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../target/image/dockless-dev.tar")),
        PathBuf::from,
    );
    assert!(path.is_file(), "there is no {}: run `cargo xtask image --profile=dev`", path.display());
    path
}

/// A dockerd with its default bridge and packet filter, inside a network namespace.
#[track_caller]
pub(crate) fn routed(sandbox: &Sandbox, network: &Network) -> Dockerd {
    let arguments = &["--bridge=docker0", "--iptables=true"];
    Dockerd::with(sandbox, &DockerdOptions { network: Some(network.name()), arguments, ..Default::default() })
}

/// Runs a program of a sandbox in a network namespace.
fn there(sandbox: &Sandbox, network: &Network, program: &str) -> Tool {
    sandbox.tool("nsenter").arg(format!("--net=/run/netns/{}", network.name())).arg(program)
}

fn podman(sandbox: &Sandbox, network: &Network) -> Tool {
    there(sandbox, network, "podman").arg("--tmpdir").arg(sandbox.path("run/libpod"))
}

/// A container of podman named `node`. No daemon stops it at the end of the test.
struct Running<'a>(&'a Sandbox, &'a Network);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let _ = podman(self.0, self.1).words("rm --force --time 5 node").run();
    }
}

/// Repeats a command until it prints `answer`.
#[track_caller]
pub(crate) fn wait(answer: &str, ask: impl Fn() -> Tool) {
    eventually(|| {
        let output = ask().run();
        if !output.succeeded() {
            return Err(format!("not {answer}: {output}"));
        }
        let printed = output.ok();
        if printed.trim() == answer { Ok(()) } else { Err(format!("not {answer}: {printed}")) }
    });
}

#[test]
#[ignore = "long: needs a build as it ships"]
fn in_docker_the_container_serves_images_of_that_docker() {
    let (network, sandbox, other_room) = (Network::new(), Sandbox::new(), Sandbox::new());
    // Started first, because a dockerd without a bridge removes the existing one.
    let other = Dockerd::start(&other_room, Some(network.name()));
    let engine = routed(&sandbox, &network);
    let docker = |words: &str| engine.docker(&sandbox).words(words);
    let context = sandbox.context(5);
    let build = docker("build --quiet --tag you/app:1 --file");
    let id = build.arg(context.join("Containerfile")).arg(&context).ok();
    contains_all(&docker("load --input").arg(archive()).ok(), &["Loaded image: dockless:latest"]);

    let socket = format!("{}:/var/run/docker.sock", engine.host().trim_start_matches("unix://"));
    let run = |words: &str| {
        docker("run --detach --publish 5000:5000")
            .words(SHARING)
            .arg("--volume")
            .arg(&socket)
            .words(words)
            .ok()
    };
    run("--name node --read-only --health-interval 1s --volume dockless:/var/lib/dockless \
         --env DOCKLESS_TLS_NAMES=registry.lan dockless");
    wait("healthy", || docker("inspect --format {{.State.Health.Status}} node"));

    let image = "127.0.0.1:5000/you/app:1";
    other.docker(&other_room).words("pull").arg(image).ok();
    assert_eq!(other.docker(&other_room).words("images --quiet --no-trunc").ok(), id, "the images differ");
    let greeting = other.docker(&other_room).words("run --rm --network none").arg(image).ok();
    assert_eq!(greeting.trim(), GREETING);
    contains_all(
        &docker("exec node dockless engines").ok(),
        &[ENGINE, "answers", "docker 20.10", "overlay2", "exported"],
    );
    contains_all(&docker("exec node dockless pulls").ok(), &["you/app:1", &format!("engine {ENGINE}")]);

    // The node listens on all addresses, with TLS for the given names, and without while it has no logins.
    let curl =
        |words: &str| there(&sandbox, &network, "curl").words("--silent --show-error --fail").words(words);
    curl("--insecure https://127.0.0.1:5000/v2/").ok();
    curl("http://127.0.0.1:5000/v2/").ok();
    let show =
        "openssl s_client -connect 127.0.0.1:5000 </dev/null | openssl x509 -noout -ext subjectAltName";
    contains_all(&there(&sandbox, &network, "sh").arg("-c").arg(show).ok(), &["DNS:registry.lan"]);

    // A new container with the same volume keeps the certificate authority, so clients still trust it. If docker's
    // storage is mounted at its usual path, layers are read in place.
    let logs = || docker("logs node").run().everything();
    let before = logs();
    let fingerprint = before.split("fingerprint=").nth(1).and_then(|rest| rest.lines().next()).unwrap();
    docker("rm --force node").ok();
    let storage = sandbox.path("dockerd/root").display().to_string();
    run(&format!("--name node --volume dockless:/var/lib/dockless --volume {storage}:{storage}:ro dockless"));
    wait("healthy", || docker("exec node dockless healthcheck"));
    contains_all(&logs(), &[fingerprint]);
    let engines = docker("exec node dockless engines").ok();
    assert!(engines.contains("overlay2") && !engines.contains("exported"), "{engines}");
}

#[test]
#[ignore = "long: needs a build as it ships"]
fn a_socket_that_was_never_mounted_is_no_failing_source() {
    let (network, sandbox) = (Network::new(), Sandbox::new());
    let engine = routed(&sandbox, &network);
    let docker = |words: &str| engine.docker(&sandbox).words(words);
    docker("load --quiet --input").arg(archive()).ok();
    docker("run --detach --name node --publish 5000:5000 dockless").ok();
    wait("ready", || docker("exec node dockless healthcheck --ready"));
    assert!(!docker("exec node dockless engines").ok().contains(ENGINE));
    let unknown =
        there(&sandbox, &network, "curl").words("--silent --head http://127.0.0.1:5000/v2/app/manifests/1");
    contains_all(&unknown.ok(), &["404 Not Found"]);
    let image = "127.0.0.1:5000/copy/dockless:1";
    docker("tag dockless").arg(image).ok();
    docker("push").arg(image).ok();
    contains_all(&docker("exec node dockless ls").ok(), &["copy/dockless"]);
}

#[test]
#[ignore = "long: needs a build as it ships"]
fn in_podman_the_container_serves_images_of_that_podman() {
    let (network, sandbox, other) = (Network::new(), Sandbox::new(), Sandbox::new());
    let service = PodmanService::start(&sandbox);
    let podman_there = |words: &str| podman(&sandbox, &network).words(words);
    podman_there("build --quiet --tag app:1").arg(sandbox.context(5)).ok();
    podman_there("load --quiet --input").arg(archive()).ok();
    let socket = format!("{}:/var/run/docker.sock", service.address().trim_start_matches("unix://"));
    let _running = Running(&sandbox, &network);
    let run = podman_there("run --detach --name node --network host --volume").arg(socket);
    run.words(SHARING).words("--volume dockless:/var/lib/dockless dockless").ok();
    wait("healthy", || podman_there("exec node dockless healthcheck"));

    let image = "127.0.0.1:5000/app:1";
    podman(&other, &network).words("pull --quiet --tls-verify=false").arg(image).ok();
    let greeting = podman(&other, &network).words("run --rm --network none --pull never").arg(image).ok();
    assert_eq!(greeting.trim(), GREETING);
    let id = |sandbox: &Sandbox, image: &str| {
        podman(sandbox, &network).words("image inspect --format {{.Id}}").arg(image).ok()
    };
    assert_eq!(id(&other, image), id(&sandbox, "localhost/app:1"), "the images differ");
    contains_all(&podman_there("exec node dockless engines").ok(), &[ENGINE, "answers", "podman"]);
}
