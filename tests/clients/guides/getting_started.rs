//! The guides to a first node: getting started, the images of an engine, and the container.

use super::{Lan, Machine, block, blocks, fill};
use crate::image;
use crate::inside::tool::contains_all;
use crate::inside::{Dockerd, Sandbox};

const PAGE: &str = "docs/guides/getting-started.md";
const PULLED: &str = "Downloaded newer image for 127.0.0.1:5000/you/app:1";

#[test]
fn four_clients_use_a_new_node() {
    let machine = Machine::new();
    machine.docker().build(&machine.sandbox, "you/app:1", 7);
    machine.containerd();
    machine.run(&block(PAGE, "Start a node"));
    contains_all(
        &machine.run(&block(PAGE, "Push and pull")),
        &["Pushed", "Image is up to date", "\"Layers\""],
    );
    contains_all(&machine.run(&block(PAGE, "Look around")), &["you/app", "dockless help all"]);
    let tags = machine.run("curl --silent 127.0.0.1:5000/v2/you/app/tags/list");
    contains_all(&tags, &["[\"stable\"]"]);
}

#[test]
fn another_machine_trusts_the_node_and_logs_in() {
    let lan = Lan::new(&["registry", "client"]);
    let (registry, client) = (lan.machine("registry"), lan.machine("client"));
    client.docker().build(&client.sandbox, "you/app:1", 7);
    let answers = [
        ("dockless user add", "echo the-password-of-you | dockless user add --password-stdin"),
        ("dockless trust", "dockless trust --yes"),
        ("docker login", "echo the-password-of-you | docker login --username you --password-stdin"),
    ];
    let printed = lan.run(&fill(&blocks(PAGE, "From other machines", "console")[0], &answers));
    contains_all(&printed, &["Login Succeeded", "Pushed", "\nyou/app "]);
    contains_all(&registry.run("dockless tags you/app"), &["sha256:"]);
    client.shell("docker logout registry.lan:5000; docker pull registry.lan:5000/you/app:1").fails();
}

#[test]
fn another_docker_pulls_what_was_never_pushed() {
    let (machine, sandbox) = (Machine::new(), Sandbox::new());
    machine.docker().build(&machine.sandbox, "you/app:1", 7);
    let other = Dockerd::start(&sandbox, Some(machine.network.name()));
    let commands = block("docs/guides/engines.md", "Serve what docker has");
    let printed =
        machine.run(&fill(&commands, &[("docker pull", &format!("docker -H {} pull", other.host()))]));
    contains_all(&printed, &[PULLED, "answers", "over containerd", "engine unix:///var/run/docker.sock"]);
    let images = other.docker(&sandbox).words("images --quiet --no-trunc").ok();
    assert_eq!(images, machine.image_id("you/app:1"), "the images differ");
}

#[test]
#[ignore = "long: needs a build as it ships"]
fn the_container_serves_the_images_of_its_docker() {
    let machine = Machine::new();
    machine.docker_with(&["--bridge=docker0", "--iptables=true"]).build(&machine.sandbox, "you/app:1", 7);
    let commands = block("docs/guides/install.md", "In a container");
    machine.run(&format!("cp {} dockless-image.tar", image::archive().display()));
    let (start, check) = commands.split_at(commands.find("docker pull").unwrap());
    contains_all(&machine.run(start), &["Loaded image: dockless:latest"]);
    machine.until("docker exec dockless dockless healthcheck");
    contains_all(&machine.run(check), &[PULLED, "answers", "over containerd"]);
}

#[test]
fn a_node_in_the_data_directory_of_the_package_reads_its_configuration() {
    let machine = Machine::new();
    machine.run("mkdir -p /etc/dockless; printf 'data = \"%s/data\"\\naccess.accounts = true' \"$PWD\" >/etc/dockless/dockless.toml");
    let status = || machine.shell("curl -s -o /dev/null -w '%{http_code}' http://127.0.0.1:5000/v2/").ok();
    machine.serve("dockless serve --data data");
    assert_eq!(status(), "401");
    contains_all(&machine.shell("dockless config --data data").ok(), &["accounts = true # file"]);
    machine.serve("dockless serve --data other");
    assert_eq!(status(), "200");
    let shown = machine.shell("dockless config --data other 2>&1").ok();
    contains_all(&shown, &["`/etc/dockless/dockless.toml` is not read"]);
}
