//! containerd with `ctr`: imports, pushes, pulls into an emptied store, and runs images.

use std::process::Command;

use crate::inside::layout::GREETING;
use crate::inside::tool::{Tool, contains_all};
use crate::inside::{Containerd, Flavour, Layout, Node, Sandbox};

fn pull(engine: &Containerd, sandbox: &Sandbox, image: &str) -> Tool {
    engine.ctr(sandbox).words("images pull --plain-http").arg(image)
}

/// Imports a layout, pushes it, pulls it by tag and by digest into an emptied store, and runs it.
fn round_trip(flavour: Flavour) {
    let (node, sandbox) = (Node::start(), Sandbox::new());
    let engine = Containerd::start(&sandbox);
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("v1", flavour, 3);
    let archive = sandbox.path("layout.tar");
    let tar = Command::new("tar")
        .arg("-C")
        .arg(layout.folder())
        .arg("-cf")
        .arg(&archive)
        .arg(".")
        .status()
        .unwrap();
    assert!(tar.success());
    let image = node.image("ctr/app:v1");
    engine.ctr(&sandbox).words("images import --base-name").arg(node.image("ctr/app")).arg(&archive).ok();
    node.receives(stored.total(), || engine.ctr(&sandbox).words("images push --plain-http").arg(&image).ok());
    node.holds("ctr/app", "v1", &layout, &stored);
    for (name, image) in [("tag", image), ("digest", node.image(&format!("ctr/app@{}", stored.digest)))] {
        engine.empty(&sandbox);
        node.sends(stored.total(), || pull(&engine, &sandbox, &image).ok());
        assert_eq!(engine.run(&sandbox, &image, name).trim(), GREETING, "{image}");
    }
}

#[test]
fn an_image_is_pushed_pulled_and_run() {
    round_trip(Flavour::Oci);
}

#[test]
fn an_image_with_zstd_layers_is_pushed_pulled_and_run() {
    round_trip(Flavour::Zstd);
}

#[test]
fn an_image_with_docker_media_types_is_pulled_and_run() {
    let (node, sandbox) = (Node::start(), Sandbox::new());
    let engine = Containerd::start(&sandbox);
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("v1", Flavour::Docker, 3);
    node.push("ctr/docker", "v1", &layout, &stored);
    let image = node.image("ctr/docker:v1");
    node.sends(stored.total(), || pull(&engine, &sandbox, &image).ok());
    assert_eq!(engine.run(&sandbox, &image, "docker").trim(), GREETING);
}

#[test]
fn an_index_is_pulled_for_all_platforms_and_pushed_again() {
    let (node, sandbox) = (Node::start(), Sandbox::new());
    let engine = Containerd::start(&sandbox);
    let mut layout = Layout::new(sandbox.path("layout"));
    let index = crate::multi_arch(&mut layout);
    node.push("ctr/multi", "v1", &layout, &index);
    let (from, to) = (node.image("ctr/multi:v1"), node.image("ctr/again:v1"));
    node.sends(index.total(), || {
        engine.ctr(&sandbox).words("images pull --plain-http --all-platforms").arg(&from).ok()
    });
    engine.ctr(&sandbox).words("images tag").arg(&from).arg(&to).ok();
    engine.ctr(&sandbox).words("images push --plain-http").arg(&to).ok();
    node.holds("ctr/again", "v1", &layout, &index);
}

#[test]
fn an_unknown_image_is_reported() {
    let (node, sandbox) = (Node::start(), Sandbox::new());
    let engine = Containerd::start(&sandbox);
    contains_all(&pull(&engine, &sandbox, &node.image("no/such:v1")).fails(), &["not found"]);
}
