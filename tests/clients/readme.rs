//! Runs the commands of the README and of `dockless swarm --help`.

use dockless_testkit::process::binary;

use crate::guides::{Lan, Machine, block, fill, read_page};
use crate::inside::tool::{Tool, contains_all};

const README: &str = "README.md";
const IMAGE: &str = "127.0.0.1:5000/you/app:1";

#[test]
fn section_run_it() {
    let machine = Machine::new();
    machine.docker().build(&machine.sandbox, IMAGE, 7);
    machine.run(&fill(&block(README, "Run it"), &[("cargo run --", "dockless")]));
    contains_all(&machine.run(&format!("docker push {IMAGE}; dockless ls")), &["Pushed", "you/app  "]);
}

#[test]
#[ignore = "long: needs a build as it ships"]
fn section_replace_registry_3() {
    let machine = Machine::new();
    machine.docker_with(&["--bridge=docker0", "--iptables=true"]).build(&machine.sandbox, "app:1", 7);
    machine.run(&format!("cp {} dockless-image.tar", crate::image::archive().display()));
    machine.run("docker create --name registry -v registry:/var/lib/registry app:1 true");
    machine.run(&block(README, "Replace `registry:3`"));
    machine.run("docker rm --force registry; docker rmi 127.0.0.1:5000/app:1");
    machine.run("docker run -d --name registry -p 5000:5000 -v registry:/var/lib/registry dockless");
    machine.until("docker pull 127.0.0.1:5000/app:1");
}

/// Runs lines of the form `a$ COMMAND` and `b$ COMMAND` on two machines with a node each. They must bring the image
/// from the docker of one to that of the other. Two spaces end a command.
#[track_caller]
fn on_two_machines(lines: &str) {
    let lan = Lan::new(&["a", "b"]);
    let (a, b) = (lan.machine("a"), lan.machine("b"));
    a.docker().build(&a.sandbox, IMAGE, 7);
    a.run(&format!("docker tag {IMAGE} app:1"));
    b.docker();
    lan.run("a$ dockless serve\nb$ dockless serve");
    for line in lines.lines() {
        lan.run(line.trim().split("  ").next().unwrap());
    }
    assert_eq!(b.image_id(IMAGE), a.image_id(IMAGE), "the images differ");
}

/// The commands are in the help text and in each `console` block of the README.
#[test]
fn two_machines_form_a_swarm() {
    let help = Tool::new(binary()).words("swarm --help").ok();
    let lines = help.lines().filter(|line| line.starts_with("  a$ ") || line.starts_with("  b$ "));
    on_two_machines(&lines.collect::<Vec<_>>().join("\n"));
    let page = read_page(README);
    for block in page.split("```console\n").skip(1) {
        on_two_machines(block.split("```").next().unwrap());
    }
}

#[test]
fn a_swarm_forms_without_ipv6() {
    let lan = Lan::new(&["a", "b"]);
    for name in ["a", "b"] {
        lan.machine(name).shell("echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6").ok();
    }
    lan.run("a$ dockless serve\nb$ dockless serve\na$ dockless swarm create\nb$ dockless join dls1-...@a");
    lan.machine("a").until("dockless swarm status --json | grep '\"connected\": true'");
}

#[test]
fn a_swarm_is_created_while_its_node_starts() {
    let lan = Lan::new(&["a"]);
    let script = "(sleep 0.5; exec dockless serve) >node.log 2>&1 & trap \"kill $!; wait\" EXIT; dockless swarm create";
    contains_all(&lan.machine("a").shell(script).ok(), &["dockless join dls1-"]);
}

#[test]
fn the_errors_for_busy_ports_lead_to_a_swarm() {
    let lan = Lan::new(&["a"]);
    let machine = lan.machine("a");
    machine.serve("dockless serve");
    let hint = machine.shell("! dockless serve --data second 2>&1").ok();
    let listen = hint.split('`').find(|part| part.starts_with("--listen")).unwrap();
    machine.serve("dockless serve --listen 127.0.0.1:5001");
    contains_all(&machine.shell("! dockless swarm create 2>&1").ok(), &["`swarm.listen`"]);
    machine.serve(&format!("dockless serve {listen}"));
    machine.run("dockless swarm create");
}
