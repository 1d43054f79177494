//! Two servers, of which one is off.

use dockless_testkit::process::{Options, free_port};
use dockless_testkit::wait::blocking::until;

use super::members::{connected, environment};
use crate::inside::tar::Entry;
use crate::inside::tool::contains_all;
use crate::inside::{Dockerd, Flavour, Layout, Node, Sandbox, Stored};

/// Two members with the default number of copies, which both have `team/app:1`.
struct Pair {
    first: Node,
    second: Node,
    options_of_first: Options,
    layout: Layout,
    image: Stored,
}

impl Pair {
    fn start(sandbox: &Sandbox) -> Self {
        let port = free_port();
        let options = |own: u16| {
            let mut environment = environment(own, port);
            environment.retain(|(name, _)| name != "DOCKLESS_SWARM_COPIES");
            Options { environment, ..Options::default() }
        };
        let (first, mut layout) = (Node::with(&options(port)), Layout::new(sandbox.path("layout")));
        let image = layout.runnable("1", Flavour::Oci, 1);
        first.push("team/app", "1", &layout, &image);
        let mut of_second = options(free_port());
        of_second
            .environment
            .push(("DOCKLESS_AUDIT_FILE".to_owned(), sandbox.path("audit").display().to_string()));
        let second = Node::with(&of_second);
        until("the second member has its share", || second.get("/readyz").status == 200);
        first.command("swarm safe --wait 1m").ok();
        Self { first, second, options_of_first: options(port), layout, image }
    }
}

fn switch_off(first: Node, second: &Node) {
    drop(first.kill());
    until("the first member is missed", || connected(second) == 0);
}

#[test]
fn the_other_one_exports_copies_and_signs() {
    let sandbox = Sandbox::new();
    let Pair { first, second, layout, image, .. } = Pair::start(&sandbox);
    switch_off(first, &second);
    let cosign = |words: &str| sandbox.tool("cosign").env("COSIGN_PASSWORD", "secret").words(words);
    cosign("generate-key-pair").ok();
    cosign("sign --yes --tlog-upload=false --key cosign.key").arg(second.image("team/app:1")).ok();

    let (copied, imported) = (Node::start(), Node::start());
    second.command("copy team/app:1").arg(format!("http://{}", copied.image("team/app:1"))).ok();
    let whole = Node::start();
    second.command("copy team/app").arg(format!("http://{}", whole.image("team/app"))).ok();
    second.command("export --all --to").arg(sandbox.path("images")).ok();
    imported.command("import").arg(sandbox.path("images")).ok();
    for node in [copied, whole, imported] {
        node.holds("team/app", "1", &layout, &image);
        cosign("verify --insecure-ignore-tlog --key cosign.pub").arg(node.image("team/app:1")).ok();
    }

    contains_all(&second.command("pulls").ok(), &["pulled while members were away", "pushed with one copy"]);
    assert!(second.counter("dockless_unconfirmed_answers_total{reason=\"members_away\"}") > 0);
    let audit = std::fs::read_to_string(sandbox.path("audit")).unwrap();
    contains_all(&audit, &["pulled team/app:1, which may be outdated", ", with one copy"]);
}

#[test]
fn docker_names_the_holder_of_a_newer_image_instead_of_running_the_old_one() {
    let sandbox = Sandbox::new();
    let Pair { first, second, mut options_of_first, mut layout, image } = Pair::start(&sandbox);
    let slow = [("DOCKLESS_SWARM_UPLOAD_LIMIT", "1MiB"), ("DOCKLESS_SWARM_ACKNOWLEDGE", "1")];
    options_of_first.environment.extend(slow.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let first = first.restarted(&options_of_first);
    until("the members are connected", || connected(&first) == 1 && connected(&second) == 1);
    let layer = Entry::Large { seed: 2, length: 30 << 20 };
    let newer = layout.image("2", Flavour::Oci, "amd64", &[vec![("large".to_owned(), layer)]]);
    first.push("team/app", "1", &layout, &newer);
    let _ = second.get("/v2/team/app/tags/list").expect(200);
    switch_off(first, &second);

    let engine = Dockerd::start(&sandbox, None);
    let refusal = engine.docker(&sandbox).words("pull").arg(second.image("team/app:1")).fails();
    contains_all(&refusal, &["the newest image of team/app:1 is only on", image.digest.as_str()]);
    engine.docker(&sandbox).words("pull").arg(second.image(&format!("team/app@{}", image.digest))).ok();
    for command in ["tag team/app:1 prod", "export team/app:1 --to images"] {
        contains_all(&second.command(command).within(sandbox.path("")).fails(), &["is only on"]);
    }
}
