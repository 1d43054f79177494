//! The guides on what one node stores: disk space, backups, exports, deltas and the history of a tag.

use super::{Machine, block, blocks, fill};
use crate::inside::layout::{Files, busybox};
use crate::inside::tar::Entry;
use crate::inside::tool::contains_all;
use crate::inside::{Flavour, Layout};

/// A machine with a node, and an empty `/media` and `/srv` of its own.
fn machine() -> Machine {
    let machine = Machine::new();
    machine.run("mount -t tmpfs tmpfs /media; mount -t tmpfs tmpfs /srv; mkdir /media/stick\ndockless serve");
    machine
}

/// Pushes a version of an image, whose only layer differs from the others in one small file. Returns its digest.
fn push(machine: &Machine, version: u64, image: &str) -> String {
    let mut files: Files = busybox();
    files.push(("version".to_owned(), Entry::Large { seed: version, length: 1000 }));
    let folder = format!("layout-{version}");
    let stored = Layout::new(machine.sandbox.path(&folder)).image("v", Flavour::Oci, "amd64", &[files]);
    let copy = "skopeo copy --preserve-digests --dest-tls-verify=false";
    machine.run(&format!("{copy} oci:{folder}:v docker://127.0.0.1:5000/{image}"));
    stored.digest.to_string()
}

/// Pulls all blobs of an image, and returns its digest.
#[track_caller]
fn pull(machine: &Machine, image: &str) -> String {
    let copy = "skopeo copy --quiet --preserve-digests --src-tls-verify=false --digestfile digest";
    machine.shell(&format!("{copy} docker://127.0.0.1:5000/{image} dir:pulled; cat digest")).ok()
}

fn replace_node(machine: &Machine) {
    machine.stop();
    machine.run("rm -r node\ndockless serve");
}

#[test]
fn free_and_limit_space() {
    const PAGE: &str = "docs/guides/storage.md";
    let machine = machine();
    for number in 1..=11 {
        push(&machine, 10 + number, &format!("you/app:{number}"));
    }
    machine.run("dockless tag you/app:11 latest");
    let (replaced, kept) = (push(&machine, 2, "you/cache:1"), push(&machine, 3, "you/cache:1"));
    push(&machine, 4, "you/old:1");
    contains_all(&machine.run(&block(PAGE, "Free space now")), &["you/app", "you/cache", "you/old"]);
    let tags = machine.shell("curl -fsS 127.0.0.1:5000/v2/you/app/tags/list").ok();
    assert_eq!(
        serde_json::from_str::<serde_json::Value>(&tags).unwrap()["tags"].as_array().unwrap().len(),
        11
    );
    let left = machine.run("dockless gc --dry-run --json");
    assert!(left.contains(&kept) && !left.contains(&replaced) && !left.contains("you/old"), "{left}");

    contains_all(&machine.run(&block(PAGE, "Images that run")), &["no such containers"]);

    let rules = ["Retention", "Limits"].map(|heading| blocks(PAGE, heading, "toml").concat()).concat();
    machine.sandbox.write("settings.toml", &rules);
    machine.run("dockless settings apply settings.toml; dockless tag you/cache:1 v1");
    contains_all(&machine.shell("dockless rm you/cache:v1").fails(), &["immutable"]);
}

#[test]
fn back_up_and_restore() {
    const PAGE: &str = "docs/guides/backup.md";
    let machine = machine();
    let digest = push(&machine, 1, "you/app:1");
    machine.run(&block(PAGE, "Back up"));
    machine.stop();
    machine.run("rm -r node");
    machine.run(&block(PAGE, "Restore"));
    assert_eq!(pull(&machine, "you/app:1"), digest);

    machine.run("install -d -o nobody /media/new; dockless restore /media/backup --data /media/new");
    assert_eq!(machine.run("find /media/new -printf '%u\\n' | sort -u").trim(), "nobody");
}

#[test]
fn export_and_import() {
    const PAGE: &str = "docs/guides/export.md";
    let machine = machine();
    let digest = push(&machine, 1, "you/app:1");
    let commands = block(PAGE, "Carry images");
    let (export, import) = commands.split_once('\n').unwrap();
    machine.run(export);
    replace_node(&machine);
    machine.run(import);
    assert_eq!(pull(&machine, "you/app:1"), digest);

    let storage = "storage: { filesystem: { rootdirectory: /var/lib/registry } }";
    machine
        .sandbox
        .write("old.yml", &format!("version: 0.1\n{storage}\nhttp: {{ addr: '127.0.0.1:6000' }}\n"));
    let old =
        machine.start("old", "-u REGISTRY_AUTH_FILE docker-registry serve old.yml", "curl 127.0.0.1:6000");
    machine.run("skopeo copy --dest-tls-verify=false oci:layout-1:v docker://127.0.0.1:6000/old/app:1");
    drop(old);
    replace_node(&machine);
    machine.run(&block(PAGE, "From another registry"));
    assert_eq!(pull(&machine, "old/app:1"), digest);
}

#[test]
fn a_delta_crosses_an_air_gap() {
    let machine = machine();
    push(&machine, 1, "you/app:1");
    let digest = push(&machine, 2, "you/app:2");
    let commands = block("docs/guides/deltas.md", "Air gaps");
    let (export, import) = commands.split_once('\n').unwrap();
    machine.run(&format!("dockless export you/app:1 --to whole.tar\n{export}"));
    let size = |name: &str| machine.sandbox.path(name).metadata().unwrap().len();
    assert!(size("update.tar") < size("whole.tar") / 4, "{} bytes", size("update.tar"));
    replace_node(&machine);
    machine.run(&format!("dockless import whole.tar\n{import}"));
    assert_eq!(pull(&machine, "you/app:2"), digest);
}

#[test]
fn undo_a_push() {
    let machine = machine();
    let first = push(&machine, 1, "you/app:1");
    push(&machine, 2, "you/app:1");
    let commands = fill(&block("docs/guides/undo.md", "Go back"), &[("sha256:...", &first)]);
    let (history, tag) = commands.split_once('\n').unwrap();
    contains_all(&machine.run(history), &[&first]);
    machine.run(tag);
    assert_eq!(pull(&machine, "you/app:1"), first);
}

#[test]
fn undo_a_deletion_and_a_rename_and_purge_a_secret() {
    const PAGE: &str = "docs/guides/undo.md";
    let machine = machine();
    let digest = push(&machine, 1, "you/app:1");
    contains_all(&machine.run(&block(PAGE, "Undo a deletion")), &["KEPT FOR", "restored you/app:1"]);
    assert_eq!(pull(&machine, "you/app:1"), digest);

    let leaked = push(&machine, 2, "you/app:leaked");
    contains_all(&machine.run(&block(PAGE, "Remove a leaked secret")), &["purged you/app:leaked"]);
    machine.shell(&format!("curl -fsS 127.0.0.1:5000/v2/you/app/manifests/{leaked}")).fails();

    contains_all(&machine.run(&block(PAGE, "Rename a repository")), &["to team/app, with 1 tag"]);
    assert_eq!(pull(&machine, "you/app:1"), digest);
}
