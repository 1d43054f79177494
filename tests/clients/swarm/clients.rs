//! Every client pushes to the first of eight nodes and pulls from the last one.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use dockless_oci::Digest;

use super::members::{Swarm, received};
use crate::inside::layout::{Files, busybox, folder};
use crate::inside::tar::Entry;
use crate::inside::{Containerd, Dockerd, Flavour, Layout, Sandbox, Stored};

/// The size of the manifest and the config, which do not count as received.
const CONFIG_MAX: u64 = 64 << 10;

/// Pushes image 1 to one node and pulls it from another, by tag and by digest. Then the same with image 2, which has
/// one more layer. `push` returns the id of the pushed image, `pull` that of the image that it pulled into an empty
/// store.
fn push_here_pull_there(push: impl Fn(&str, u64) -> String, pull: impl Fn(&str) -> String) {
    let swarm = Swarm::of(8);
    let (here, there) = (&swarm[0], &swarm[7]);
    let mut known = 0;
    for number in [1, 2] {
        let id = push(&here.image(&format!("you/app:{number}")), number);
        let (digest, total) = here.holds_pushed("you/app", &number.to_string());
        let by_tag = there.image(&format!("you/app:{number}"));
        let came = received(there, || assert_eq!(pull(&by_tag), id, "the images differ"));
        let missing = total - known;
        // A busy machine may get a piece twice. Each layer of image 1 is larger than the one that image 2 adds.
        let expected = missing - CONFIG_MAX..2 * missing;
        assert!(expected.contains(&came), "{came} bytes came, and {missing} were missing");
        let by_digest = there.image(&format!("you/app@{digest}"));
        assert_eq!(received(there, || assert_eq!(pull(&by_digest), id, "the images differ")), 0);
        known = total;
    }
}

/// Creates a build context for an image with one more layer than `base`.
fn one_layer_more(sandbox: &Sandbox, base: &str) -> PathBuf {
    let context = sandbox.path("context-more");
    fs::create_dir_all(&context).unwrap();
    fs::write(context.join("more"), dockless_testkit::image::random_bytes(5, 1 << 20)).unwrap();
    fs::write(context.join("Containerfile"), format!("FROM {base}\nCOPY more /more\n")).unwrap();
    context
}

#[test]
fn docker() {
    let (sandbox, other_room) = (Sandbox::new(), Sandbox::new());
    let (engine, other) = (Dockerd::start(&sandbox, None), Dockerd::start(&other_room, None));
    let id = |engine: &Dockerd, sandbox: &Sandbox, image: &str| {
        engine.docker(sandbox).words("image inspect --format {{.Id}}").arg(image).ok()
    };
    let push = |image: &str, number: u64| {
        if number == 1 {
            engine.build(&sandbox, image, 3);
            engine.docker(&sandbox).words("tag").arg(image).words("base").ok();
        } else {
            let context = one_layer_more(&sandbox, "base");
            let build = engine.docker(&sandbox).words("build --quiet --file");
            build.arg(context.join("Containerfile")).arg("--tag").arg(image).arg(&context).ok();
        }
        engine.docker(&sandbox).words("push").arg(image).ok();
        id(&engine, &sandbox, image)
    };
    push_here_pull_there(push, |image| {
        other.empty(&other_room);
        other.docker(&other_room).words("pull").arg(image).ok();
        id(&other, &other_room, image)
    });
}

#[test]
fn podman() {
    let (sandbox, other) = (Sandbox::new(), Sandbox::new());
    let id = |sandbox: &Sandbox, image: &str| {
        sandbox.podman().words("image inspect --format {{.Id}}").arg(image).ok()
    };
    let push = |image: &str, number: u64| {
        let context =
            if number == 1 { sandbox.context(3) } else { one_layer_more(&sandbox, "localhost/base") };
        let build = sandbox.podman().words("build --quiet --tag localhost/base --tag").arg(image);
        build.arg(context).ok();
        sandbox.podman().words("push --quiet --tls-verify=false").arg(image).ok();
        id(&sandbox, image)
    };
    push_here_pull_there(push, |image| {
        other.empty_storage();
        other.podman().words("pull --quiet --tls-verify=false").arg(image).ok();
        id(&other, image)
    });
}

/// Image 1, and image 2 with one more layer.
fn images(layout: &mut Layout) -> [Stored; 2] {
    let data = |seed: u64, length: u64| -> Files {
        vec![folder("data"), (format!("data/{seed}"), Entry::Large { seed, length })]
    };
    let layers = [busybox(), data(1, 3 << 20), data(2, 1 << 20)];
    [("1", 2), ("2", 3)].map(|(tag, count)| layout.image(tag, Flavour::Oci, "amd64", &layers[..count]))
}

#[test]
fn skopeo() {
    let sandbox = Sandbox::new();
    let mut layout = Layout::new(sandbox.path("layout"));
    let images = images(&mut layout);
    let copy = |from: &str, to: &str| {
        let plain = "copy --preserve-digests --src-tls-verify=false --dest-tls-verify=false";
        sandbox.tool("skopeo").words(plain).arg(from).arg(to).ok();
    };
    let push = |image: &str, number: u64| {
        copy(&layout.name(&number.to_string()), &format!("docker://{image}"));
        images[usize::try_from(number).unwrap() - 1].digest.to_string()
    };
    push_here_pull_there(push, |image| {
        let folder = sandbox.path("pulled");
        let _ = fs::remove_dir_all(&folder);
        copy(&format!("docker://{image}"), &format!("dir:{}", folder.display()));
        Digest::sha256(&fs::read(folder.join("manifest.json")).unwrap()).to_string()
    });
}

#[test]
fn containerd() {
    let (sandbox, other_room) = (Sandbox::new(), Sandbox::new());
    let (engine, other) = (Containerd::start(&sandbox), Containerd::start(&other_room));
    let mut layout = Layout::new(sandbox.path("layout"));
    let images = images(&mut layout);
    let archive = sandbox.path("layout.tar");
    let tar = Command::new("tar").arg("-C").arg(layout.folder()).arg("-cf").arg(&archive).arg(".").status();
    assert!(tar.unwrap().success());
    let push = |image: &str, number: u64| {
        let (name, _) = image.rsplit_once(':').unwrap();
        engine.ctr(&sandbox).words("images import --base-name").arg(name).arg(&archive).ok();
        engine.ctr(&sandbox).words("images push --plain-http").arg(image).ok();
        images[usize::try_from(number).unwrap() - 1].digest.to_string()
    };
    push_here_pull_there(push, |image| {
        other.empty(&other_room);
        other.ctr(&other_room).words("images pull --plain-http").arg(image).ok();
        let listed = other.ctr(&other_room).words("images ls").ok();
        let row = listed.lines().find(|line| line.starts_with(image)).unwrap_or_else(|| panic!("{listed}"));
        row.split_whitespace().nth(2).unwrap().to_owned()
    });
}

#[test]
fn clients_push_to_a_node_that_reaches_no_member() {
    let (mut swarm, sandbox) = (Swarm::of(2), Sandbox::new());
    swarm.keep_first(1);
    let (node, engine) = (&swarm[0], Containerd::start(&sandbox));
    let ctr = |words: &str| engine.ctr(&sandbox).words(words);
    let refusal = ctr("images pull --plain-http").arg(node.image("ctr:1")).fails();
    assert!(refusal.contains("503 Service Unavailable"), "{refusal}");
    let mut layout = Layout::new(sandbox.path("layout"));
    layout.runnable("1", Flavour::Oci, 0);
    sandbox.tool("tar").words("-C layout -cf layout.tar .").ok();
    ctr("images import --base-name").arg(node.image("ctr")).arg("layout.tar").ok();
    ctr("images push --plain-http").arg(node.image("ctr:1")).ok();
    sandbox.tool("crane").words("push --insecure layout").arg(node.image("crane:1")).ok();
    sandbox.tool("oras").words("push --plain-http").arg(node.image("oras:1")).arg("auth.json").ok();
    let skopeo = sandbox.tool("skopeo").words("copy --dest-tls-verify=false").arg(layout.name("1"));
    skopeo.arg(format!("docker://{}", node.image("skopeo:1"))).ok();
    let helm = |words: &str| sandbox.tool("helm").words(words);
    helm("create chart").ok();
    helm("package chart --version 1.0.0").ok();
    helm("push --plain-http chart-1.0.0.tgz").arg(format!("oci://{}", node.host())).ok();
    for (name, tag) in [("ctr", "1"), ("crane", "1"), ("oras", "1"), ("skopeo", "1"), ("chart", "1.0.0")] {
        node.get(&format!("/v2/{name}/manifests/{tag}")).expect(200);
    }
}
