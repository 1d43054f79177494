//! Real engines report their containers, and retention keeps the images of these.

use dockless_testkit::machine::free_address;
use dockless_testkit::process::Options;
use serde_json::Value;

use super::machine::{Machine, options, until};
use crate::inside::tool::contains_all;
use crate::inside::{Containerd, Flavour, Layout, Node, PodmanService, Sandbox};

/// A node with an engine, which keeps only its newest image.
fn strict(engine: &str) -> Options {
    let mut options = options(&[engine], &[]);
    let rule = "[{ repositories = '**', keep_newest = 1, untagged_after = '1s' }]";
    options.environment.push(("DOCKLESS_GC_RETENTION".to_owned(), rule.to_owned()));
    options
}

/// Gives the tag `app:1` an image of its own, and returns its digest.
fn push(node: &Node, sandbox: &Sandbox, seed: u64) -> String {
    let mut layout = Layout::new(sandbox.path(&format!("layout-{seed}")));
    let stored = layout.runnable("1", Flavour::Oci, seed);
    node.push("app", "1", &layout, &stored);
    stored.digest.to_string()
}

fn running(node: &Node) -> Vec<Value> {
    let mut listed: Value = serde_json::from_str(&node.command("running --json").ok()).unwrap();
    serde_json::from_value(listed["images"].take()).unwrap()
}

fn is_kept(node: &Node, digest: &str) -> bool {
    node.command("prune app --untagged").ok();
    node.command("gc --now").ok();
    node.get(&format!("/v2/app/manifests/{digest}")).status == 200
}

/// `pull` gets the tag again, `create` makes a container called `web` of it, and `remove` removes that.
fn keeps_the_image_of_a_container(
    sandbox: &Sandbox,
    engine: &str,
    [pull, create, remove]: [&dyn Fn(&str); 3],
) {
    let node = Node::with(&strict(engine));
    let name = node.image("app:1");
    let first = push(&node, sandbox, 1);
    pull(&name);
    create(&name);
    let (listed, _) = until("the container is reported", || running(&node).pop());
    assert_eq!((&listed["name"], &listed["digest"]), (&"app:1".into(), &first.as_str().into()), "{listed}");
    assert_eq!(
        (&listed["stopped"], &listed["places"][0]["workload"]),
        (&1.into(), &"web".into()),
        "{listed}"
    );

    // The engine too gives the name to another image, while the node forgets what it has not stored.
    push(&node, sandbox, 2);
    pull(&name);
    let node = node.restarted(&strict(engine));
    assert!(is_kept(&node, &first));
    let listed = running(&node).remove(0);
    assert_eq!(
        (&listed["digest"], &listed["tag_has_moved"]),
        (&first.as_str().into(), &true.into()),
        "{listed}"
    );
    remove(&name);
    until("the image is deleted", || (!is_kept(&node, &first)).then_some(()));
}

fn with_docker(machine: &Machine) {
    let pull = |name: &str| drop(machine.docker("pull").arg(name).ok());
    let create = |name: &str| drop(machine.docker("run --network none --name web").arg(name).ok());
    let remove = |_: &str| drop(machine.docker("rm web").ok());
    keeps_the_image_of_a_container(&machine.sandbox, machine.engine.host(), [&pull, &create, &remove]);
}

#[test]
fn a_container_of_docker_keeps_its_image() {
    with_docker(&Machine::new());
}

#[test]
fn a_container_of_dockers_classic_store_keeps_its_image() {
    with_docker(&Machine::classic());
}

#[test]
fn a_container_of_podman_keeps_its_image() {
    let sandbox = Sandbox::new();
    let service = PodmanService::start(&sandbox);
    let pull = |name: &str| drop(sandbox.podman().words("pull --tls-verify=false").arg(name).ok());
    let create = |name: &str| drop(sandbox.podman().words("create --network none --name web").arg(name).ok());
    let remove = |_: &str| drop(sandbox.podman().words("rm web").ok());
    keeps_the_image_of_a_container(&sandbox, &service.address(), [&pull, &create, &remove]);
}

#[test]
fn a_container_of_containerd_keeps_its_image() {
    let sandbox = Sandbox::new();
    let engine = Containerd::start(&sandbox);
    let pull = |name: &str| drop(engine.ctr(&sandbox).words("images pull --plain-http").arg(name).ok());
    let create = |name: &str| drop(engine.ctr(&sandbox).words("containers create").arg(name).arg("web").ok());
    let remove = |_: &str| drop(engine.ctr(&sandbox).words("containers rm web").ok());
    let address = format!("unix://{}", engine.address().display());
    keeps_the_image_of_a_container(&sandbox, &address, [&pull, &create, &remove]);
}

#[test]
fn a_guest_keeps_only_the_images_that_it_was_allowed_to_pull() {
    let sandbox = Sandbox::new();
    let engine = Containerd::start(&sandbox);
    let address = format!("unix://{}", engine.address().display());
    let mut settings = strict(&address);
    settings.arguments.clear();
    settings.environment.push(("DOCKLESS_CLUSTER_LISTEN".to_owned(), free_address()));
    let server = Node::with(&settings);
    let digest = push(&server, &sandbox, 1);
    server.command("tag app:1 secret:1").ok();
    settings.environment.push(("DOCKLESS_ACCESS_ACCOUNTS".to_owned(), "true".to_owned()));
    let server = server.restarted(&settings);
    let json = |words: &str| serde_json::from_str::<Value>(&server.command(words).ok()).unwrap();
    let password = json("user add root --administrator --json")["password"].take();
    server.command("cluster create").ok();
    let token = json("cluster token --guest --json")["token"].take();

    let mut settings = options(&[&address], &["--join", token.as_str().unwrap()]);
    for (name, value) in [("LISTEN", &*free_address()), ("MDNS", "false")] {
        settings.environment.push((format!("DOCKLESS_SWARM_{name}"), value.to_owned()));
    }
    let guest = Node::with(&settings);
    let ctr = |words: &str| engine.ctr(&sandbox).words(words);
    let login = format!("root:{}", password.as_str().unwrap());
    ctr("images pull --plain-http --user").arg(login).arg(guest.image("app:1")).ok();
    ctr("containers create").arg(guest.image("app:1")).arg("web").ok();
    // A node lists its containers at its start.
    let _guest = guest.restarted(&settings);
    until("the guest has reported", || running(&server).pop());
    server.command(&format!("rm secret@{digest}")).ok();
    contains_all(&server.command("rm app:1").fails(), &["runs on 1 machine"]);
}
