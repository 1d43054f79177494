//! `dockless check`, and the setups that end with its trials.

use super::{Machine, block, commands};
use crate::inside::tool::contains_all;

const PAGE: &str = "docs/guides/check.md";

/// Runs a setup that must succeed, and says whether it was confirmed.
#[track_caller]
fn is_done(machine: &Machine, setup: &str) -> bool {
    machine.shell(&format!("dockless {setup} --yes")).ok().ends_with("Done.\n")
}

/// The output of a command that must fail.
#[track_caller]
fn failure(machine: &Machine, command: &str) -> String {
    machine.shell(&format!("! {command} 2>&1")).ok()
}

#[test]
fn setups_write_nothing_without_a_node() {
    let machine = Machine::new();
    for setup in ["mirror setup --for docker", "snapshotter setup"] {
        contains_all(&failure(&machine, &format!("dockless {setup} --yes")), &["no node answers", "--node"]);
    }
    machine.serve("dockless serve --accounts --listen 0.0.0.0:5000");
    let plain = failure(&machine, "dockless mirror setup --for docker --yes");
    contains_all(&plain, &["--node https://127.0.0.1:5000"]);
    machine.shell("test ! -e /etc/dockless -a ! -e /etc/docker -a ! -e /etc/containerd").ok();
}

#[test]
fn docker_passes_once_it_has_read_its_mirror() {
    let machine = Machine::new();
    machine.serve("dockless serve");
    machine.docker();
    assert!(!is_done(&machine, "mirror setup --for docker"));
    contains_all(&failure(&machine, "dockless check --for docker"), &["systemctl reload docker"]);
    machine.run("kill -HUP $(cat dockerd/pid)");
    machine.until("dockless check --for docker");
    let printed = machine.shell(&block(PAGE, "Try the engines")).ok();
    contains_all(&printed, &["docker pulls docker.io through http://127.0.0.1:5000", "podman reaches"]);
    assert_eq!(machine.shell("docker images --all --quiet; podman images --all --quiet").ok(), "");
}

#[test]
fn docker_uses_a_mirror_with_the_nodes_own_ca() {
    let machine = Machine::new();
    machine.serve("dockless serve --listen 0.0.0.0:5000 --trusted-network");
    machine.docker();
    let node = "--for docker --node https://registry.lan:5000";
    assert!(!is_done(&machine, &format!("mirror setup {node}")));
    machine.run("kill -HUP $(cat dockerd/pid)");
    contains_all(&failure(&machine, &format!("dockless check {node}")), &["dockless trust"]);
    assert!(is_done(&machine, "trust registry.lan:5000 --only docker"));
    machine.until(&format!("dockless check {node} | grep 'pulls docker.io through'"));
}

#[test]
fn a_mirror_that_the_engine_skips_fails_the_setup() {
    let machine = Machine::new();
    machine.serve("dockless serve");
    assert!(is_done(&machine, "mirror setup --for podman"));
    machine
        .run("printf '[[registry]]\\nlocation = \"docker.io/library\"\\n' >/etc/containers/registries.conf");
    let printed = failure(&machine, "dockless mirror setup --for podman --yes");
    contains_all(&printed, &["podman does not pull docker.io through"]);
}

#[test]
fn containerd_gets_a_config_path_that_works_for_pods() {
    let machine = Machine::new();
    machine.serve("dockless serve");
    let start = || machine.start("containerd", "containerd", "ctr version");
    let running = start();
    assert!(!is_done(&machine, "mirror setup --for containerd"));
    contains_all(&failure(&machine, "dockless check --for containerd"), &["systemctl restart containerd"]);
    drop(running);
    let _running = start();
    machine.until("dockless check --for containerd | grep 'pulls docker.io through'");
    assert!(is_done(&machine, "mirror setup --for containerd --registry quay.io"));
    assert_eq!(machine.shell("ctr --namespace k8s.io images ls --quiet").ok(), "");
}

#[test]
fn certificate_and_login_are_named_until_they_are_fixed() {
    let machine = Machine::new();
    machine.serve("dockless serve --accounts --listen 0.0.0.0:5000");
    machine.run("echo the-password-of-you | dockless user add you --password-stdin");
    let check = format!("{} --for podman", commands(PAGE, "With a node on another machine")[0]);
    contains_all(&failure(&machine, &check), &["FAILED", "dockless trust https://registry.lan:5000"]);
    assert!(is_done(&machine, "trust registry.lan:5000"));
    contains_all(&failure(&machine, &check), &["FAILED", "podman login registry.lan:5000"]);
    machine.run("echo the-password-of-you | podman login --username you --password-stdin registry.lan:5000");
    contains_all(&machine.shell(&check).ok(), &["podman is logged in"]);
}

#[test]
fn docker_builds_with_a_login_at_an_address() {
    let machine = Machine::new();
    machine.serve("dockless serve --accounts --listen 0.0.0.0:5000");
    machine.run("echo the-password-of-you | dockless user add you --password-stdin");
    machine.run("dockless trust 192.168.77.3:5000 --yes");
    machine.docker();
    machine.run("mkdir app; printf 'FROM scratch\\nCOPY Dockerfile /\\n' >app/Dockerfile");
    for host in ["127.0.0.1:5000", "192.168.77.3:5000"] {
        machine
            .shell(&format!(
                "echo the-password-of-you | docker login --username you --password-stdin {host}
             docker build --push --tag {host}/you/app:1 app
             docker rmi {host}/you/app:1
             echo FROM {host}/you/app:1 | docker build -"
            ))
            .ok();
    }
    let printed = machine.shell("dockless check --for docker").ok();
    contains_all(&printed, &["docker is logged in", "docker builds from private images"]);
}
