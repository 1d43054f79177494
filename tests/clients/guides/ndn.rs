//! The guide on Named Data Networking.

use super::sample::push;
use super::{Machine, block, commands, fill};
use crate::inside::tool::contains_all;

const PAGE: &str = "docs/guides/ndn.md";

#[test]
fn docker_pulls_over_ndn_and_other_signers_are_refused() {
    let machine = Machine::new();
    machine.serve("dockless serve --listen 0.0.0.0:5000 --trusted-network");
    machine.run("dockless trust registry.lan:5000 --yes");
    let image = push(&machine, "you/app:1", 1);
    machine.run(&block(PAGE, "Sign the segments"));
    let [forward, serve, client, pull]: [String; 4] = commands(PAGE, "Serve and pull").try_into().unwrap();
    let _forwarder = machine.start("forwarder", &forward, ": > /dev/tcp/127.0.0.1/6363");
    let _server =
        machine.start("server", &format!("{serve} --key ndn.key"), "grep 'registered the prefix' server.log");
    let start_client = |line: &str| machine.start("client", line, "grep Listening client.log");

    let running = start_client(&client);
    machine.docker();
    contains_all(&machine.run(&pull), &[image.digest.as_str()]);
    drop(running);

    // Without the registry, a layer can only come over NDN.
    let alone = fill(&client, &[("registry.lan:5000", "registry.lan:5999")]);
    let layer = &image.children.last().unwrap().digest;
    let download = format!(
        "curl --fail http://127.0.0.1:5010/v2/you/app/blobs/{layer} | sha256sum | grep {}",
        layer.hex()
    );
    let running = start_client(&format!("{alone} --trust-anchor ndn.pub"));
    machine.until(&download);
    drop(running);
    machine.run("openssl genpkey -algorithm ed25519 | openssl pkey -pubout -out other.pub");
    let _running = start_client(&format!("{alone} --trust-anchor other.pub"));
    machine.shell(&download).fails();
}
