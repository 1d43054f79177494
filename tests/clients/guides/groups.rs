//! The guides on several nodes: a swarm, a cluster with its recovery and its bucket, and agents.

use super::{Lan, Machine, block, blocks, fill};
use crate::inside::tool::contains_all;
use crate::inside::{Flavour, Layout};

const IMAGE: &str = "127.0.0.1:5000/you/app:1";
const SERVERS: [&str; 3] = ["a", "b", "c"];
const PULL: &str = "skopeo copy --src-tls-verify=false docker://127.0.0.1:5000/you/app:1 dir:pulled";

fn console(page: &str, heading: &str) -> String {
    blocks(page, heading, "console").concat()
}

/// Three machines with a node each. The docker of `a` has the image.
fn servers() -> Lan {
    let lan = Lan::new(&SERVERS);
    for name in SERVERS {
        lan.machine(name).serve("dockless serve");
    }
    let a = lan.machine("a");
    a.docker().build(&a.sandbox, IMAGE, 1);
    a.run(&format!("docker tag {IMAGE} you/app:1"));
    lan
}

fn push(machine: &Machine) {
    Layout::new(machine.sandbox.path("layout")).runnable("v1", Flavour::Oci, 1);
    machine.run(&format!("skopeo copy --dest-tls-verify=false oci:layout:v1 docker://{IMAGE}"));
}

/// Waits until the three servers vote and have all blobs.
fn settle(lan: &Lan) {
    let complete = "dockless cluster status | grep -cE '(leader|follower)(, this node)? +[0-9]+ +0 '";
    lan.machine("a").until(&format!("test $({complete}) = 3"));
}

#[test]
fn swarm() {
    const PAGE: &str = "docs/guides/swarm.md";
    let lan = servers();
    let [a, b, c] = SERVERS.map(|name| lan.machine(name));
    b.docker();
    lan.run(&console(PAGE, "Start and join"));
    assert_eq!(b.image_id(IMAGE), a.image_id(IMAGE));
    contains_all(&lan.run(&console(PAGE, "Look around")), &["192.168.77.1", "192.168.77.2", "you/app"]);
    contains_all(&lan.run(&console(PAGE, "Switch a machine off")), &["may be switched off"]);
    lan.run(&console(PAGE, "Remove a member"));
    contains_all(&a.run("dockless swarm status"), &["no swarm"]);
    a.stop();
    c.run(PULL);
}

#[test]
fn backups_of_a_swarm() {
    const PAGE: &str = "docs/guides/backup.md";
    let lan = Lan::new(&["a", "b"]);
    let [a, b] = ["a", "b"].map(|name| lan.machine(name));
    for machine in [a, b] {
        machine.serve_with("swarm.copies = 1");
    }
    lan.run("a$ dockless swarm create\nb$ dockless join dls1-…");
    a.run("mount -t tmpfs tmpfs /media; mount -t tmpfs tmpfs /srv");
    push(a);
    Layout::new(b.sandbox.path("other")).runnable("v1", Flavour::Oci, 2);
    b.run("skopeo copy --dest-tls-verify=false oci:other:v1 docker://127.0.0.1:5000/you/other:1");
    a.run(&block(PAGE, "Back up"));

    b.run("dockless rm --yes you/app");
    a.shell(PULL).fails();
    let date = a.run("dockless restore /media/backup --list | tail -n 1 | cut -c 1-10");
    a.run(&fill(&block(PAGE, "Bring a repository back"), &[("2026-03-01", date.trim())]));
    b.run(PULL);

    for machine in [a, b] {
        machine.stop();
        machine.run("rm -r node");
    }
    a.run(&block(PAGE, "Rebuild a swarm"));
    b.run("dockless serve\ndockless join dls1-…");
    b.run(PULL);
    b.run(&PULL.replace("you/app", "you/other"));
}

#[test]
fn cluster() {
    const PAGE: &str = "docs/guides/cluster.md";
    let lan = servers();
    let [a, b, c] = SERVERS.map(|name| lan.machine(name));
    c.docker();
    contains_all(&lan.run(&console(PAGE, "Start")), &["leader", "follower"]);
    assert_eq!(c.image_id(IMAGE), a.image_id(IMAGE));
    let token = a.run("dockless cluster token");
    lan.run(&console(PAGE, "Remove a node"));
    assert!(!a.run("dockless cluster status").contains("192.168.77.3"));
    let secret = |command: &str| command.split('@').next().unwrap().to_owned();
    assert_ne!(secret(&a.run("dockless cluster token")), secret(&token));
    b.run(PULL);
}

#[test]
fn founders_and_recovery() {
    const PAGE: &str = "docs/guides/recovery.md";
    let lan = Lan::new(&SERVERS);
    let [a, b, c] = SERVERS.map(|name| lan.machine(name));
    let settings = &blocks("docs/guides/cluster.md", "Start without commands", "toml")[0];
    for machine in [a, b, c] {
        machine.run(&format!("mkdir /run/secrets; echo {} >/run/secrets/cluster", "5a".repeat(32)));
        machine.begin_with(settings);
    }
    settle(&lan);
    push(a);
    settle(&lan);

    c.stop();
    c.run("echo damage >>$(find node/store -type f -size +900k | head -1)");
    c.shell("dockless fsck").fails();
    contains_all(&c.shell(&block(PAGE, "Damaged blobs")).fails(), &["1 blob damaged or missing"]);
    c.run("test -n \"$(ls node/store/quarantine)\"");
    c.serve_with(settings);
    c.run(PULL);

    b.stop();
    c.stop();
    a.until("dockless cluster status | grep 'cannot reach a quorum'");
    contains_all(&a.run(&block(PAGE, "A cluster that has lost its quorum")), &["leader, this node"]);
    a.run(&format!("{PULL}; dockless tag you/app:1 2"));
}

#[test]
fn agents() {
    let lan = Lan::new(&["a", "worker"]);
    let (a, worker) = (lan.machine("a"), lan.machine("worker"));
    a.run("dockless serve --listen 0.0.0.0:5000 --trusted-network\ndockless cluster create");
    push(a);
    a.serve("dockless serve --listen 0.0.0.0:5000 --accounts");
    a.until("echo the-password-of-you | dockless user add you --take-over --password-stdin");
    worker.docker();
    let on_terminal = [
        ("dockless cluster token --agent", "script -qec 'dockless cluster token --agent' /dev/null"),
        ("docker login", "echo the-password-of-you | docker login --password-stdin"),
    ];
    let printed = lan.run(&fill(&console("docs/guides/agents.md", "Start"), &on_terminal));
    contains_all(&printed, &["Login Succeeded", "Downloaded newer image", "cluster/you/app"]);
    worker.shell(&format!("docker logout 127.0.0.1:5000; docker pull {IMAGE}")).fails();
}

/// The bucket is on a node without users, which takes any key whose secret is the same text.
#[test]
fn shared_bucket_and_restore() {
    const PAGE: &str = "docs/guides/shared-bucket.md";
    const ENDPOINT: &str = "http://192.168.77.4:5003";
    let lan = Lan::new(&["a", "b", "c", "s3"]);
    let (servers, s3) = (SERVERS.map(|name| lan.machine(name)), lan.machine("s3"));
    s3.serve("DOCKLESS_S3_LISTEN=0.0.0.0:5003 dockless serve --plain-http --trusted-network");
    s3.run(&format!("curl -fsS -X PUT {ENDPOINT}/images"));
    lan.run("a$ dockless serve\nb$ dockless serve\nc$ dockless serve\na$ dockless cluster create");
    lan.run("b$ dockless cluster join dlc1-…\nc$ dockless cluster join dlc1-…");
    push(servers[0]);
    let values = [
        ("https://s3.eu-central-1.amazonaws.com", ENDPOINT),
        ("\"...\"", "'key'"),
        ("[storage]\n", "[storage]\nsave_metadata_every = '1s'\n"),
    ];
    let settings = fill(&blocks(PAGE, "Set it up", "toml")[0], &values);
    for server in servers {
        server.run("mkdir /run/secrets; echo key >/run/secrets/s3; seq -s '' 40 >/run/secrets/metadata");
        server.serve_with(&settings);
        settle(&lan);
    }
    for server in servers {
        server.run(&block(PAGE, "Move the present blobs"));
        server.run("test -z \"$(find node/store -type f -size +900k)\"");
    }
    let list = format!("curl -fsS {ENDPOINT}/images");
    assert_eq!(s3.run(&list).matches("/blobs/").count(), 4, "three layers and a configuration");

    s3.until(&format!("{list} | grep cluster/metadata/"));
    for server in servers {
        server.stop();
        server.run("rm -r node");
    }
    servers[1].run(&block("docs/guides/restore-from-bucket.md", "Restore"));
    servers[1].run(PULL);
}
