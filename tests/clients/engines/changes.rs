//! Changes in docker are visible to the next request, because names are not cached.

use std::collections::BTreeSet;

use super::machine::{Machine, ServedImage, repositories, serve, tags, until};
use crate::inside::Node;
use crate::inside::tool::contains_all;

#[track_caller]
fn is_gone(node: &Node, repository: &str, reference: &str) {
    node.get(&format!("/v2/{repository}/manifests/{reference}")).expect_error(404, "MANIFEST_UNKNOWN");
}

#[test]
fn the_next_pull_sees_every_change_of_an_image() {
    let (one, other) = (Machine::new(), Machine::new());
    // containerd 2.1 makes its content directory with its first image. A node that misses it at its start exports images.
    one.build("earlier:1", 9);
    let node = serve(&[one.engine.host()], &[]);
    let image = node.image("app:1");
    is_gone(&node, "app", "1");
    contains_all(&other.docker("pull").arg(&image).fails(), &["not found"]);
    let pulled = || {
        other.docker("pull").arg(&image).ok();
        assert_eq!(other.id(&image), one.id("app:1"));
        ServedImage::of(&node, "app", "1")
    };
    one.build("app:1", 3);
    let first = pulled();
    one.build("app:1", 4);
    let rebuilt = pulled();
    assert_ne!(rebuilt.digest, first.digest);
    is_gone(&node, "app", first.digest.as_str());
    node.get(&format!("/v2/app/blobs/{}", first.config.0)).expect_error(404, "BLOB_UNKNOWN");

    one.build("else:1", 3);
    one.docker("tag else:1 app:1").ok();
    let retagged = pulled();
    assert_eq!(retagged.layers, first.layers, "the layers are the same");
    one.docker("tag app:1 app:two").ok();
    assert_eq!(tags(&node, "app"), ["1", "two"]);
    assert_eq!(ServedImage::of(&node, "app", "two"), retagged);

    let archive = one.sandbox.path("app.tar");
    one.docker("save app:1 --output").arg(&archive).ok();
    one.docker("rmi app:1").ok();
    is_gone(&node, "app", "1");
    contains_all(&other.docker("pull").arg(&image).fails(), &["not found"]);
    assert_eq!(tags(&node, "app"), ["two"]);
    // The image still has other names.
    let _ = node.get(&format!("/v2/app/manifests/{}", retagged.digest)).expect(200);
    one.docker("rmi app:two else:1").ok();
    is_gone(&node, "app", retagged.digest.as_str());
    node.get("/v2/app/tags/list").expect_error(404, "NAME_UNKNOWN");
    one.docker("load --input").arg(&archive).ok();
    assert_eq!(pulled(), retagged);
    let copied = one.sandbox.tool("find").arg(node.data()).words("-path */engines/* -type f").ok();
    assert_eq!(copied, "", "layers were copied");
}

#[test]
fn a_pushed_image_hides_a_newer_one_with_a_warning() {
    let (one, other) = (Machine::new(), Machine::new());
    let node = serve(&[one.engine.host()], &[]);
    let image = node.image("app:1");
    one.build("app:1", 3);
    one.docker("tag app:1").arg(&image).ok();
    one.docker("push").arg(&image).ok();
    let pushed = one.id("app:1");
    other.docker("pull").arg(&image).ok();
    contains_all(&node.command("tags app").ok(), &["sha256:", "in an engine too: the one above is served"]);
    one.build("app:1", 4);
    assert_ne!(one.id("app:1"), pushed);
    other.docker("rmi").arg(&image).ok();
    other.docker("pull").arg(&image).ok();
    assert_eq!(other.id(&image), pushed);
    let told = until("the difference is reported", || {
        let engines = node.command("engines").ok();
        engines.contains("differs from the image that was pushed").then_some(engines)
    });
    contains_all(&told.0, &["app:1", "the pushed one is served"]);
}

#[test]
fn lists_equal_those_of_docker() {
    let one = Machine::new();
    let node = serve(&[one.engine.host()], &[]);
    assert_eq!(repositories(&node), [""; 0]);
    one.build("app:1", 3);
    let names = ["app:2", "app", "team/web:v1", "team/web/deep:v1", "ghcr.io/x/y:1", "localhost:5000/own:1"];
    for name in names {
        one.docker("tag app:1").arg(name).ok();
    }
    one.build("app:2", 4);
    let nameless = one.build_in(&one.sandbox.context(5), "FROM scratch\nADD root.tar /\n", "");
    let check = |count: usize| {
        let expected = one.listed();
        let listed = repositories(&node);
        let pairs =
            listed.iter().flat_map(|name| tags(&node, name).into_iter().map(|tag| (name.clone(), tag)));
        assert_eq!(pairs.collect::<BTreeSet<_>>(), expected);
        assert_eq!(expected.len(), count);
        for (repository, tag) in &expected {
            let _ = ServedImage::of(&node, repository, tag);
        }
    };
    check(7);
    node.get(&format!("/v2/app/blobs/{nameless}")).expect_error(404, "BLOB_UNKNOWN");
    one.docker("rmi team/web:v1 app:2").ok();
    check(5);
}
