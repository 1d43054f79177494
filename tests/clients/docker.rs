//! docker with its own dockerd: pulls, runs, builds and pushes.

use crate::inside::layout::GREETING;
use crate::inside::tool::contains_all;
use crate::inside::{Dockerd, Flavour, Layout, Node, Sandbox};

fn run(engine: &Dockerd, sandbox: &Sandbox, image: &str) -> String {
    engine.docker(sandbox).words("run --rm --network none").arg(image).ok()
}

/// Pulls an image by tag and by digest, each into an emptied store, and runs it.
fn pull_and_run(flavour: Flavour) {
    let (node, sandbox) = (Node::start(), Sandbox::new());
    let engine = Dockerd::start(&sandbox, None);
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("v1", flavour, 3);
    node.push("run/app", "v1", &layout, &stored);
    for image in [node.image("run/app:v1"), node.image(&format!("run/app@{}", stored.digest))] {
        engine.empty(&sandbox);
        let output = node.sends(stored.total(), || engine.docker(&sandbox).words("pull").arg(&image).ok());
        contains_all(&output, &[&format!("Digest: {}", stored.digest)]);
        assert_eq!(run(&engine, &sandbox, &image).trim(), GREETING, "{image}");
    }
}

#[test]
fn an_image_is_pulled_and_run() {
    pull_and_run(Flavour::Oci);
}

#[test]
fn an_image_with_docker_media_types_is_pulled_and_run() {
    pull_and_run(Flavour::Docker);
}

#[test]
fn the_image_for_this_platform_is_pulled_from_an_index() {
    let (node, sandbox) = (Node::start(), Sandbox::new());
    let engine = Dockerd::start(&sandbox, None);
    let mut layout = Layout::new(sandbox.path("layout"));
    let index = crate::multi_arch(&mut layout);
    node.push("multi/app", "v1", &layout, &index);
    let image = node.image("multi/app:v1");
    let content = index.size + index.children[0].total();
    let output = node.sends(content, || engine.docker(&sandbox).words("pull").arg(&image).ok());
    contains_all(&output, &[&format!("Digest: {}", index.digest)]);
    assert_eq!(run(&engine, &sandbox, &image).trim(), GREETING);
}

#[test]
fn a_built_image_is_pushed_and_pulled_unchanged() {
    let (node, sandbox) = (Node::start(), Sandbox::new());
    let engine = Dockerd::start(&sandbox, None);
    let name = "built/app";
    let image = node.image(&format!("{name}:v1"));
    engine.build(&sandbox, &image, 30);
    let mut output = String::new();
    let received = node.received_by(|| output = engine.docker(&sandbox).words("push").arg(&image).ok());
    let (digest, total) = node.holds_pushed(name, "v1");
    assert!(received >= total, "{received} of {total} bytes were received");
    contains_all(&output, &[&format!("v1: digest: {digest} size: ")]);
    for image in [image, node.image(&format!("{name}@{digest}"))] {
        engine.empty(&sandbox);
        let output = node.sends(total, || engine.docker(&sandbox).words("pull").arg(&image).ok());
        contains_all(&output, &[&format!("Digest: {digest}")]);
        assert_eq!(run(&engine, &sandbox, &image).trim(), GREETING, "{image}");
    }
}

#[test]
fn a_pulled_image_is_mounted_into_another_repository() {
    let (node, sandbox) = (Node::start(), Sandbox::new());
    let engine = Dockerd::start(&sandbox, None);
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("v1", Flavour::Docker, 3);
    node.push("from/app", "v1", &layout, &stored);
    let (from, to) = (node.image("from/app:v1"), node.image("to/app:v1"));
    engine.docker(&sandbox).words("pull").arg(&from).ok();
    engine.docker(&sandbox).words("tag").arg(&from).arg(&to).ok();
    let mut output = String::new();
    let received = node.received_by(|| output = engine.docker(&sandbox).words("push").arg(&to).ok());
    contains_all(&output, &["Mounted from from/app"]);
    assert!(received < 64 << 10, "{received} bytes were received for existing blobs");
    node.holds_pushed("to/app", "v1");
}

#[test]
fn an_unknown_image_is_reported() {
    let (node, sandbox) = (Node::start(), Sandbox::new());
    let engine = Dockerd::start(&sandbox, None);
    let output = engine.docker(&sandbox).words("pull").arg(node.image("no/such:v1")).fails();
    contains_all(&output, &["no/such:v1", "not found"]);
}

#[test]
fn docker_and_the_node_read_archives_of_each_other() {
    let (node, sandbox) = (Node::start(), Sandbox::new());
    let engine = Dockerd::start(&sandbox, None);
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("v1", Flavour::Oci, 3);
    node.push("run/app", "v1", &layout, &stored);
    let archive = sandbox.path("images.tar").display().to_string();
    node.command("export run/app:v1 --to").arg(&archive).ok();
    contains_all(&engine.docker(&sandbox).words("load -i").arg(&archive).ok(), &["Loaded image: run/app:v1"]);
    assert_eq!(run(&engine, &sandbox, "run/app:v1").trim(), GREETING);
    let id = engine.docker(&sandbox).words("image inspect --format {{.Id}} run/app:v1").ok();

    engine.docker(&sandbox).words("tag run/app:v1 saved/app:2").ok();
    let saved = sandbox.path("saved.tar").display().to_string();
    engine.docker(&sandbox).words("save saved/app:2 -o").arg(&saved).ok();
    node.command("import").arg(&saved).ok();
    engine.empty(&sandbox);
    let image = node.image("saved/app:2");
    engine.docker(&sandbox).words("pull").arg(&image).ok();
    assert_eq!(run(&engine, &sandbox, &image).trim(), GREETING);
    assert_eq!(engine.docker(&sandbox).words("image inspect --format {{.Id}}").arg(&image).ok(), id);
}
