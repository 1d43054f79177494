//! Runs the walk-throughs of `docs/guides/certificates.md`. The ACME authority is pebble, on the same machine.

use std::fs;

use serde_json::{Value, json};

use crate::guides::{ACME_DIRECTORY, Machine, block, blocks, commands};
use crate::inside::sandbox::tools;
use crate::inside::tool::contains_all;
use crate::inside::{Daemon, Flavour, Layout};

const PAGE: &str = "docs/guides/certificates.md";

/// Starts pebble, and makes the machine trust the certificates that it issues.
fn start_pebble(machine: &Machine, lifetime_seconds: u64) -> Daemon {
    start_pebble_with(machine, json!({ "certificateValidityPeriod": lifetime_seconds }), "")
}

fn start_pebble_with(machine: &Machine, mut settings: Value, arguments: &str) -> Daemon {
    machine.make_certificate("localhost", "pebble");
    let fixed = json!({
        "listenAddress": "127.0.0.1:14000", "managementListenAddress": "127.0.0.1:15000", "httpPort": 80, "tlsPort": 443,
        "certificate": "pebble.crt", "privateKey": "pebble.key",
    });
    settings.as_object_mut().unwrap().extend(fixed.as_object().unwrap().clone());
    machine.sandbox.write("pebble.json", &json!({ "pebble": settings }).to_string());
    let curl = "curl --silent --fail --cacert pebble.crt";
    machine.start(
        "pebble",
        &format!("PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0 pebble -config pebble.json {arguments}"),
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

/// Sets the record in pebble's name server.
const DNS_PROGRAM: &str = r#"#!/bin/sh
echo "$1" >>/etc/dockless/calls
if [ "$1" = present ]; then action=set-txt; else action=clear-txt; fi
exec curl --silent --fail --data "{\"host\": \"$2\", \"value\": \"$3\"}" http://127.0.0.1:8055/$action
"#;

/// The node does not listen on port 443, and the authority demands an external account.
#[test]
fn section_a_name_that_the_internet_cannot_reach() {
    const KEY: &str = "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W";
    let machine = Machine::new();
    let dns =
        "pebble-challtestsrv -dns01 127.0.0.1:8053 -management 127.0.0.1:8055 -http01= -https01= -tlsalpn01=";
    let _dns = machine.start("dns", dns, "curl --silent http://127.0.0.1:8055/");
    let binding =
        json!({ "externalAccountBindingRequired": true, "externalAccountMACKeys": { "team": KEY } });
    let _pebble = start_pebble_with(&machine, binding, "-dnsserver 127.0.0.1:8053");
    machine.sandbox.write("node.toml", &blocks(PAGE, "A name that the internet cannot reach", "toml")[0]);
    machine.sandbox.write("dns-record", DNS_PROGRAM);
    let serve = |variables: &str| {
        let command = "dockless serve --config node.toml --listen 192.168.77.3:5000 --trusted-network";
        machine.serve(&format!("DOCKLESS_TLS_ACME_CA=pebble.crt {variables} {command}"));
    };
    serve("");
    machine.until("dockless status | grep tls.acme_eab_id");
    serve(&format!("DOCKLESS_TLS_ACME_EAB_ID=team DOCKLESS_TLS_ACME_EAB_KEY={KEY}"));
    machine.until("dockless status | grep 'tls.acme_dns_program.*cannot be run'");
    machine.shell("install -D dns-record /etc/dockless/dns-record").ok();
    machine.sandbox.write("key", &format!("{KEY}\r\n"));
    serve("DOCKLESS_TLS_ACME_EAB_ID=team DOCKLESS_TLS_ACME_EAB_KEY_FILE=key");
    machine.until("curl --silent --fail https://registry.example.org:5000/healthz");
    machine.until("grep cleanup /etc/dockless/calls");
    assert_eq!(machine.shell("cat /etc/dockless/calls").ok(), "present\ncleanup\n");
}

#[test]
fn a_browser_trusts_the_constrained_copy_for_its_host_alone() {
    let machine = Machine::new();
    machine.serve("dockless serve --listen 0.0.0.0:5000 --trusted-network");
    // Debian's script for Chromium fails without a file there.
    machine.run("mkdir /etc/chromium.d; touch /etc/chromium.d/none");
    let script = tools().join("console/browser.mjs");
    let trusted = |hosts: &str| machine.shell(&format!("node {} trusted - - {hosts}", script.display())).ok();
    let download = block("docs/guides/console.md", "From another machine");
    let import = |file: &str| {
        let store = "-d sql:$HOME/.pki/nssdb";
        format!(
            "rm -rf ~/.pki; mkdir -p ~/.pki/nssdb; certutil {store} -N --empty-password; certutil {store} -A -t C,, -n registry -i {file}"
        )
    };
    let hosts = "registry.lan:5000 sub.registry.lan:5000 registry.example.org:5000 192.168.77.3:5000 192.168.77.2:5000";
    assert_eq!(trusted("registry.lan:5000").trim(), "");
    machine.shell(&format!("{download}\n{}", import("registry.lan.crt"))).ok();
    assert_eq!(trusted(hosts).trim(), "registry.lan:5000");
    let download = download.replace("registry.lan", "192.168.77.3");
    machine.shell(&format!("{download}\n{}", import("192.168.77.3.crt"))).ok();
    // The copy for an address covers those that the machine had then, and no later one.
    machine.run("ip addr add 192.168.77.9/32 dev lo");
    assert_eq!(trusted(&format!("{hosts} 192.168.77.9:5000")).trim(), "192.168.77.3:5000\n192.168.77.2:5000");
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

    machine.shell("dockless trust 192.168.77.3:5000 --yes").ok();
    machine.shell(&of_go.join("\n").replace("registry.lan", "192.168.77.3")).ok();
    for other in ["registry.lan", "192.168.77.2"] {
        refused(&format!("oras repo ls {other}:5000"));
    }
    machine.shell("dockless trust 192.168.77.3:5000 --undo --yes").ok();

    // Without the copy, each program gets the flag that is printed.
    let said: Value = serde_json::from_str(
        &machine.shell("dockless trust 192.168.77.3:5000 --only podman --yes --json").ok(),
    )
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
