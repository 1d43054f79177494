//! Runs the walk-throughs of `docs/guides/certificates.md`. The ACME authority is pebble, on the same machine.

use std::fs;

use serde_json::{Value, json};

use crate::guides::{ACME_DIRECTORY, Machine, blocks, commands};
use crate::inside::tool::contains_all;
use crate::inside::{Daemon, Flavour, Layout};

const PAGE: &str = "docs/guides/certificates.md";

/// Starts pebble, and makes the machine trust the certificates that it issues.
fn start_pebble(machine: &Machine, lifetime_seconds: u64) -> Daemon {
    machine.make_certificate("localhost", "pebble");
    let settings = json!({ "pebble": {
        "listenAddress": "127.0.0.1:14000", "managementListenAddress": "127.0.0.1:15000", "httpPort": 80, "tlsPort": 443,
        "certificate": "pebble.crt", "privateKey": "pebble.key", "certificateValidityPeriod": lifetime_seconds,
    }});
    machine.sandbox.write("pebble.json", &settings.to_string());
    let curl = "curl --silent --fail --cacert pebble.crt";
    machine.start(
        "pebble",
        "PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0 pebble -config pebble.json",
        &format!("{curl} {ACME_DIRECTORY}; {curl} https://localhost:15000/roots/0 >>/etc/ssl/certs/ca-certificates.crt"),
    )
}

/// A command that prints the issuer and serial number of the certificate that a host serves for the public name.
fn served_by(host: &str) -> String {
    format!(
        "openssl s_client -connect {host}:443 -servername registry.example.org </dev/null 2>/dev/null \
         | openssl x509 -noout -issuer -serial"
    )
}

#[test]
fn section_a_public_name() {
    let machine = Machine::new();
    let pebble = start_pebble(&machine, 90 * 86_400);
    let lines = commands(PAGE, "A public name");
    let [serve, add_user, status, of_client @ ..] = &lines[..] else { panic!("{lines:?}") };
    let serve = format!("DOCKLESS_TLS_ACME_CA=pebble.crt DOCKLESS_TLS_ACME_CONTACT=ops@example.org {serve}");
    let node = machine.start("node", &serve, "dockless healthcheck");
    let password = machine.add_user(add_user);
    let engine = machine.docker();
    engine.build(&machine.sandbox, "you/app:1", 7);
    machine.until(&format!("{status} | grep 'certificate  registry.example.org: valid until'"));
    contains_all(
        &machine.as_user("alice", &password, of_client),
        &["Login Succeeded", "digest: sha256:", "alice/app "],
    );
    machine.shell("dockless inspect registry.example.org:443/alice/app:1").ok();
    contains_all(&machine.shell("curl --silent https://registry.example.org/v2/").ok(), &["UNAUTHORIZED"]);
    machine.shell("curl --silent --fail --cacert node/keys/authority.pem https://c.lan/healthz").ok();

    let log = fs::read_to_string(machine.sandbox.path("node.log")).unwrap();
    assert!(log.contains("ordering a certificate") && !log.contains("acme_contact"), "{log}");

    // A restart needs no authority.
    let before = machine.shell(&served_by("c.lan")).ok();
    drop((pebble, node));
    let _node = machine.start("node", &serve, "dockless healthcheck");
    assert_eq!(machine.shell(&served_by("c.lan")).ok(), before);
    assert!(!machine.shell(status).ok().contains("warning"));
}

#[test]
fn a_name_that_leads_elsewhere_is_reported_and_spares_the_others() {
    let machine = Machine::new();
    let _pebble = start_pebble(&machine, 90 * 86_400);
    let serve = "DOCKLESS_TLS_ACME_CA=pebble.crt dockless serve --accounts --listen 192.168.77.3:443 \
                 --domain a.lan --domain registry.example.org";
    let _node = machine.start("node", serve, "dockless healthcheck");
    machine
        .until("dockless status | grep 'a.lan has no certificate yet.*could not verify the name.*port 443'");
    machine
        .until("curl --silent --fail https://registry.example.org/metrics | grep 'certificate_problems 1'");
}

#[test]
fn section_in_a_cluster() {
    let machine = Machine::new();
    let pebble = start_pebble(&machine, 6);
    machine.sandbox.write("node.toml", &blocks(PAGE, "In a cluster", "toml")[0]);
    machine.shell("mkdir -p /etc/dockless; openssl rand -hex 32 >/etc/dockless/cluster-token").ok();
    // The name leads to c alone, which cannot order because it does not trust the authority's URL.
    let _members = [("a", 1, "pebble.crt"), ("b", 2, "pebble.crt"), ("c", 3, "")].map(|(name, number, ca)| {
        let address = format!("192.168.77.{number}");
        let command = format!(
            "DOCKLESS_TLS_ACME_CA={ca} DOCKLESS_CLUSTER_LISTEN={address}:5001 DOCKLESS_CLUSTER_ADVERTISE={name}.lan \
             dockless serve --config node.toml --data {name} --listen {address}:443"
        );
        machine.start(name, &command, "true")
    });
    let [a, b, c] = ["a.lan", "b.lan", "c.lan"].map(served_by);
    machine.until(&format!("{c} >first; grep Pebble first"));
    machine.until(&format!("{c} >renewed && ! cmp first renewed && grep Pebble renewed"));

    drop(pebble);
    for name in ["a", "b", "c"] {
        machine.until(&format!(
            "dockless status --data {name} | grep 'warning.*registry.example.org.*request to'"
        ));
    }
    machine.until(&format!("{a} >of-a && {b} | cmp of-a && {c} | cmp of-a && grep Pebble of-a"));
}

#[test]
fn section_the_nodes_own_ca() {
    let machine = Machine::new();
    let lines = commands(PAGE, "The node's own CA");
    let [serve, trust, of_clients @ ..] = &lines[..] else { panic!("{lines:?}") };
    let _node = machine.start("node", serve, "dockless healthcheck");
    let mut layout = Layout::new(machine.sandbox.path("layout"));
    layout.runnable("v1", Flavour::Oci, 0);
    let push = format!(
        "skopeo copy --dest-tls-verify=false {} docker://127.0.0.1:5000/you/app:1",
        layout.name("v1")
    );
    machine
        .shell(&format!("{push}; helm create app; helm package app --version 1.0.0; echo hello >notes.txt"))
        .ok();
    let of_go = &of_clients[..4];
    let refused = |line: &str| contains_all(&machine.shell(line).fails(), &["x509: "]);
    of_go.iter().for_each(|line| refused(line));

    let said = machine.shell(&format!("{trust} --yes")).ok();
    contains_all(&said, &["need no flag", "curl --cacert /etc/containers/certs.d/registry.lan:5000/ca.crt"]);
    machine.shell(&of_clients.join("\n")).ok();
    assert!(fs::read(machine.sandbox.path("app.sif")).unwrap().len() > 100_000);
    assert!(machine.shell(&format!("{trust} --yes")).ok().ends_with("Nothing to do.\n"));
    // The node has certificates for these too.
    for other in ["sub.registry.lan", "registry.example.org", "192.168.77.3"] {
        refused(&format!("oras repo ls {other}:5000"));
    }
    machine.shell(&format!("{trust} --undo --yes")).ok();
    refused(&of_go[1]);

    machine.shell("dockless trust 192.168.77.3 --yes").ok();
    machine.shell(&of_go.join("\n").replace("registry.lan", "192.168.77.3")).ok();
    for other in ["registry.lan", "192.168.77.2"] {
        refused(&format!("oras repo ls {other}:5000"));
    }
    machine.shell("dockless trust 192.168.77.3 --undo --yes").ok();

    // Without the copy, each program gets the flag that is printed.
    let said: Value =
        serde_json::from_str(&machine.shell("dockless trust 192.168.77.3 --only podman --yes --json").ok())
            .unwrap();
    let flags = said["flags"].as_array().unwrap();
    assert_eq!(flags[of_clients.len()]["program"], "docker build");
    for (flag, line) in flags.iter().zip(of_clients) {
        let line = line.replace("registry.lan", "192.168.77.3");
        let (arguments, usage) = (line.split_once(' ').unwrap().1, flag["command"].as_str().unwrap());
        let command = match usage.contains("COMMAND") {
            true => usage.replace("COMMAND", arguments),
            false => format!("{usage} --fail https://192.168.77.3:5000/v2/"),
        };
        machine.shell(&command).ok();
    }
}
