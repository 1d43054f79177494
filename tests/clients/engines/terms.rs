//! Engines are only read by default, and only shared images are served.

use std::collections::BTreeSet;

use dockless_testkit::process::Options;

use super::machine::{Machine, ServedImage, options, repositories, serve, until};
use crate::inside::Node;
use crate::inside::tool::contains_all;

#[test]
fn a_push_does_not_change_docker_unless_loading_is_enabled() {
    let (one, other) = (Machine::new(), Machine::new());
    let engine = [one.engine.host()];
    one.build("held:1", 3);
    let images = || {
        let listed = one.docker("images --all --no-trunc --format {{.Repository}}:{{.Tag}}={{.ID}}").ok();
        listed.lines().map(str::to_owned).collect::<BTreeSet<_>>()
    };
    let before = images();
    let node = serve(&engine, &[]);
    let push = |node: &Node, seed: u64| {
        let image = node.image("team/pushed:1");
        other.build(&image, seed);
        other.docker("push").arg(&image).ok();
        other.id(&image)
    };
    push(&node, 4);
    node.holds_pushed("team/pushed", "1");
    assert_eq!(images(), before);

    let node = node.restarted(&options(&engine, &["--engine-load"]));
    let id = push(&node, 5);
    assert_eq!(one.docker("images --no-trunc --quiet team/pushed:1").ok().trim(), id);
    one.runs("team/pushed:1");
    assert_eq!(one.listed().len(), 2);
    assert_eq!(repositories(&node), ["held", "team/pushed"]);
}

#[test]
fn a_push_fails_while_the_engine_is_down_and_is_loaded_later() {
    let mut one = Machine::new();
    let node = Node::with(&options(&[one.engine.host()], &["--engine-load"]));
    let mut layout = crate::Layout::new(one.sandbox.path("layout"));
    layout.runnable("1", crate::Flavour::Oci, 1);
    one.engine.stop();
    let push = one.sandbox.tool("skopeo").words("copy --dest-tls-verify=false").arg(layout.name("1"));
    let failure = push.arg(format!("docker://{}", node.image("app:1"))).fails();
    assert!(failure.contains("503") || failure.contains("not loaded into the engine"), "{failure}");
    one.engine = crate::inside::Dockerd::start(&one.sandbox, None);
    until("the image is in docker", || (!one.docker("images --quiet app:1").ok().is_empty()).then_some(()));
    one.runs("app:1");
}

#[test]
fn images_that_are_not_shared_are_unknown() {
    let one = Machine::new();
    one.build("open/app:1", 3);
    for name in ["open/deep/app:1", "secret/app:1", "app:1", "ghcr.io/open/app:1"] {
        one.docker("tag open/app:1").arg(name).ok();
    }
    let Options { arguments, .. } = options(&[one.engine.host()], &[]);
    let shared = |patterns: &str| {
        let environment = vec![("DOCKLESS_ENGINE_SHARE".to_owned(), patterns.to_owned())];
        Node::with(&Options { arguments: arguments.clone(), environment, ..Options::default() })
    };
    let all = ["app", "ghcr.io/open/app", "open/app", "open/deep/app", "secret/app"];
    let everything = shared("**");
    let shown = ServedImage::of(&everything, "secret/app", "1");
    for (patterns, expected) in [
        ("**", &all[..]),
        ("open/*", &["open/app"]),
        ("open/**,app", &["app", "open/app", "open/deep/app"]),
        ("ghcr.io/**", &["ghcr.io/open/app"]),
        // An empty variable counts as unset, so an empty list is written as a comma.
        (",", &[]),
    ] {
        let node = shared(patterns);
        assert_eq!(repositories(&node), expected, "{patterns}");
        let expected: BTreeSet<&str> = expected.iter().copied().collect();
        for name in all {
            let status = if expected.contains(name) { 200 } else { 404 };
            let blob = &shown.layers[0].0;
            for target in [
                format!("/v2/{name}/manifests/1"),
                format!("/v2/{name}/manifests/{}", shown.digest),
                format!("/v2/{name}/blobs/{blob}"),
                format!("/v2/{name}/tags/list"),
            ] {
                assert_eq!(node.get(&target).status, status, "{patterns}: {target}");
            }
        }
    }
    let node = shared("open/*");
    let other = Machine::new();
    contains_all(&other.docker("pull").arg(node.image("secret/app:1")).fails(), &["not found"]);
    other.docker("pull").arg(node.image("open/app:1")).ok();
}
