//! containerd as an engine: images keep their exact bytes in both directions.

use std::process::Command;

use super::machine::{Machine, repositories, serve, tags, until};
use crate::inside::layout::GREETING;
use crate::inside::tool::{ToolOutput, contains_all};
use crate::inside::{Containerd, Flavour, Layout, Node, Sandbox, Stored};

/// Imports all images of a layout into a namespace, as tags of a repository.
fn import(engine: &Containerd, sandbox: &Sandbox, namespace: &str, layout: &Layout, repository: &str) {
    let archive = sandbox.path("layout.tar");
    let tar = Command::new("tar").arg("-C").arg(layout.folder()).arg("-cf").arg(&archive).arg(".").status();
    assert!(tar.unwrap().success());
    let import = engine.ctr(sandbox).arg("--namespace").arg(namespace).words("images import --all-platforms");
    import.arg("--base-name").arg(repository).arg(&archive).ok();
}

#[test]
fn images_and_indexes_of_containerd_are_served_unchanged() {
    let sandbox = Sandbox::new();
    let engine = Containerd::start(&sandbox);
    let node = serve(&[&format!("unix://{}", engine.address().display())], &[]);
    assert_eq!(repositories(&node), [""; 0]);
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("v1", Flavour::Oci, 3);
    let zstd = layout.runnable("zst", Flavour::Zstd, 2);
    let index = crate::multi_arch(&mut layout);
    import(&engine, &sandbox, "default", &layout, "docker.io/team/app");
    assert_eq!(repositories(&node), ["team/app"]);
    assert_eq!(tags(&node, "team/app"), ["multi", "v1", "zst"]);
    for (tag, stored) in [("v1", &stored), ("zst", &zstd), ("multi", &index)] {
        node.holds("team/app", tag, &layout, stored);
    }
    contains_all(&node.command("engines").ok(), &["containerd", "answers"]);

    let there = Sandbox::new();
    let other = Containerd::start(&there);
    let image = node.image("team/app:multi");
    let pull = other.ctr(&there).words("images pull --plain-http --all-platforms").arg(&image);
    node.sends(index.total(), || pull.ok());
    assert_eq!(other.run(&there, &image, "pulled").trim(), GREETING);
    let copied = Layout::new(there.path("copied"));
    let copy = there.tool("skopeo").words("copy --preserve-digests --src-tls-verify=false");
    let copy = copy.arg(format!("docker://{}", node.image("team/app:v1"))).arg(copied.name("v1"));
    node.sends(stored.total(), || copy.ok());
    for content in stored.children.iter().chain([&stored]) {
        assert!(layout.bytes(&content.digest) == copied.bytes(&content.digest), "{}", content.digest);
    }
    let docker = Machine::new();
    let image = node.image("team/app:v1");
    contains_all(&docker.docker("pull").arg(&image).ok(), &[&format!("Digest: {}", stored.digest)]);
    docker.runs(&image);

    engine.ctr(&sandbox).words("images rm --sync docker.io/team/app:v1").ok();
    node.get("/v2/team/app/manifests/v1").expect_error(404, "MANIFEST_UNKNOWN");
    assert_eq!(tags(&node, "team/app"), ["multi", "zst"]);
}

/// Pushes the image with the tag `from` in a layout as `to` (`repository:tag`).
fn push(node: &Node, layout: &Layout, from: &str, to: &str) {
    // Runs on this machine. The engine may have a sandbox with another root.
    let sandbox = Sandbox::new();
    let copy = sandbox.tool("skopeo").words("copy --all --preserve-digests --dest-tls-verify=false");
    copy.arg(layout.name(from)).arg(format!("docker://{}", node.image(to))).ok();
}

/// Waits until a namespace of containerd contains this image under this name, and checks that it is complete.
#[track_caller]
fn has(engine: &Containerd, sandbox: &Sandbox, namespace: &str, name: &str, stored: &Stored) {
    let ctr = || engine.ctr(sandbox).arg("--namespace").arg(namespace);
    let filter = format!("name=={name}");
    until(&format!("{name} is {}", stored.digest), || {
        let listed = ctr().words("images ls").arg(&filter).ok();
        listed.contains(stored.digest.as_str()).then_some(())
    });
    contains_all(&ctr().words("images check").arg(&filter).ok(), &[stored.digest.as_str(), "complete"]);
}

/// Pushes to a node that loads images into containerd, and checks their bytes there.
fn keeps_what_it_was_given(sandbox: &Sandbox) {
    let engine = Containerd::start(sandbox);
    let address = format!("unix://{}", engine.address().display());
    let node = serve(&[&address], &["--engine-load"]);
    let mut layout = Layout::new(sandbox.path("layout"));
    let index = crate::multi_arch(&mut layout);
    let first = layout.runnable("first", Flavour::Oci, 4);
    let second = layout.runnable("second", Flavour::Zstd, 2);
    let here = |name: &str, stored: &Stored| has(&engine, sandbox, "default", name, stored);
    push(&node, &layout, "multi", "team/app:multi");
    here("docker.io/team/app:multi", &index);
    push(&node, &layout, "first", "team/app:1");
    here("docker.io/team/app:1", &first);
    push(&node, &layout, "second", "team/app:1");
    here("docker.io/team/app:1", &second);
    node.command("tag team/app:multi again").ok();
    here("docker.io/team/app:again", &index);
    push(&node, &layout, "first", "ghcr.io/x/y:1");
    here("ghcr.io/x/y:1", &first);
    // Also removes content to which no image refers.
    engine.ctr(sandbox).words("images rm --sync ghcr.io/x/y:1").ok();
    let content = engine.ctr(sandbox).words("content ls --quiet").ok();
    assert!(!content.contains(first.digest.as_str()), "{content}");
    for (list, header) in [("content active", "REF"), ("leases ls", "ID")] {
        let left = engine.ctr(sandbox).words(list).ok();
        assert!(left.starts_with(header) && left.lines().count() == 1, "{list}: {left}");
    }
    // Another node serves all platforms from containerd alone.
    let other = serve(&[&address], &[]);
    assert_eq!(tags(&other, "team/app"), ["1", "again", "multi"]);
    for (tag, stored) in [("1", &second), ("multi", &index), ("again", &index)] {
        other.holds("team/app", tag, &layout, stored);
    }
    let output = engine.run(sandbox, "docker.io/team/app:multi", "loaded");
    assert_eq!(output.trim(), GREETING, "the image is unpacked on its first use");

    // If the namespace of Kubernetes has images, new repositories are loaded into it.
    import(&engine, sandbox, "k8s.io", &layout, "registry.k8s.io/pause");
    push(&node, &layout, "first", "team/new:1");
    has(&engine, sandbox, "k8s.io", "docker.io/team/new:1", &first);
    push(&node, &layout, "first", "team/app:2");
    here("docker.io/team/app:2", &first);
}

#[test]
fn pushed_images_are_loaded_into_containerd_unchanged() {
    keeps_what_it_was_given(&Sandbox::new());
}

#[test]
fn pushed_images_are_loaded_into_containerd_1_7_unchanged() {
    keeps_what_it_was_given(&Sandbox::trixie());
}

#[test]
fn pushed_images_keep_their_digest_in_dockers_containerd_store() {
    let one = Machine::new();
    let node = serve(&[one.engine.host()], &["--engine-load"]);
    let mut layout = Layout::new(one.sandbox.path("layout"));
    let index = crate::multi_arch(&mut layout);
    let single = layout.runnable("single", Flavour::Oci, 4);
    for (tag, stored) in [("multi", &index), ("single", &single)] {
        push(&node, &layout, tag, "team/app:1");
        // docker cannot list an image while its tag is being replaced.
        let listed =
            || Some(one.docker("images --quiet --no-trunc team/app:1").run()).filter(ToolOutput::succeeded);
        let is_loaded = |output: ToolOutput| (output.ok().trim() == stored.digest.as_str()).then_some(());
        until(&format!("{tag} is loaded"), || listed().and_then(is_loaded));
        one.runs("team/app:1");
        // Another node serves the image from docker alone.
        serve(&[one.engine.host()], &[]).holds("team/app", "1", &layout, stored);
    }
}
