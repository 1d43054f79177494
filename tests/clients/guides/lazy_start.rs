//! The guides on mounted images and on the snapshotter.

use std::fs;

use super::sample::push;
use super::{Machine, block, commands, fill};
use crate::inside::ctr;
use crate::inside::layout::GREETING;
use crate::inside::tool::contains_all;

#[test]
fn a_change_in_a_mounted_image_is_committed_and_read_without_a_pull() {
    let (page, machine) = ("docs/guides/lazy-start.md", Machine::new());
    machine.serve("dockless serve");
    push(&machine, "you/app:1", 0);
    // The machine has no bridge for podman.
    machine.run(
        "mount -t tmpfs tmpfs /mnt; mkdir rootfs; echo mine > rootfs/file
         sed -i '1a netns = \"none\"' containers.conf",
    );
    contains_all(&machine.run(&block(page, "Mount an image")), &["you/app", "unmounted /mnt/app"]);
    contains_all(&machine.run(&block(page, "Files without a pull")), &["greeting", "\nhello\n"]);
    assert_eq!(machine.shell("dockless cat you/new:1 /file").ok(), "mine\n");
}

#[test]
fn exclusive_ctr_runs_an_image_whose_layers_it_has_not_pulled() {
    let (page, machine) = ("docs/guides/snapshotter.md", Machine::new());
    machine.serve("dockless serve");
    let image = push(&machine, "you/app:1", 2);
    let original = "version = 2\ndisabled_plugins = ['io.containerd.grpc.v1.cri']\n";
    fs::create_dir_all(machine.sandbox.path("etc/containerd")).unwrap();
    let config = machine.sandbox.write("etc/containerd/config.toml", original);

    let setup = commands(page, "Set it up");
    machine.run(&format!("{} --yes", setup[0]));
    let _snapshotter =
        machine.start("snapshotter", &setup[1], "test -S /run/dockless-snapshotter/snapshotter.sock");
    let _containerd =
        machine.start("containerd", "SSL_CERT_FILE=node/keys/authority.pem containerd", "ctr version");
    let check = machine.shell(&block(page, "Check it")).ok();
    contains_all(&check, &["containerd pulls through the snapshotter"]);
    let platform = format!("linux/{}", dockless_oci::Platform::own_architecture());
    let run = ctr::run_words(&machine.sandbox);
    machine.run(&fill(&block(page, "Run a container"), &[("linux/amd64", &platform), ("run --rm", &run)]));
    contains_all(&ctr::take_output(&machine.sandbox), &[GREETING]);
    let content = machine.run("ctr content ls --quiet");
    let pulled = image.children.iter().filter(|blob| content.contains(blob.digest.as_str()));
    assert!(
        pulled.map(|blob| &blob.media_type).eq(["application/vnd.oci.image.config.v1+json"]),
        "{content}"
    );

    machine.run("ctr images rm --sync 127.0.0.1:5000/you/app:1");
    machine.run(&format!("{} --yes", commands(page, "Go back")[0]));
    assert_eq!(fs::read_to_string(config).unwrap(), original);
}
