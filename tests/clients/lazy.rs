//! Lazy start with the kernel: mounted images, compared with umoci, and used while nodes fail.

mod promise;
mod snapshotter;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dockless_testkit::image::random_bytes;
use dockless_testkit::layer::{Entry, File, Kind, Packing, file, image_of, special};
use dockless_testkit::process::{Options, binary};
use dockless_testkit::wait::blocking::{let_pass, until};
use dockless_testkit::{Image, Process};
use rustix::process::Signal;
use serde_json::Value;

use crate::inside::tool::{Tool, contains_all};
use crate::inside::{Daemon, Node, Sandbox};

const GREETING: &str = "hello from a lazy image\n";
const LARGE_BYTES: usize = 12 << 20;

fn busybox() -> Vec<File> {
    let mut files =
        vec![special("bin", Kind::Directory, ""), file("bin/busybox", fs::read("/usr/bin/busybox").unwrap())];
    files.extend(
        ["sh", "cat", "sha256sum"].map(|name| special(&format!("bin/{name}"), Kind::Symlink, "busybox")),
    );
    files
}

/// busybox, and in a second layer a greeting between two large files.
fn runnable() -> Image {
    let data = [
        file("a", random_bytes(1, LARGE_BYTES)),
        file("greeting", GREETING),
        file("b", random_bytes(2, LARGE_BYTES)),
    ];
    image_of(&[(Packing::Gzip, &busybox()), (Packing::Gzip, &data)])
}

fn push(node: &Node, repository: &str, image: &Image) {
    node.block_on(node.client().push_image(repository, Some("1"), image));
}

fn mount(node: &Node, sandbox: &Sandbox, words: &str) -> PathBuf {
    let directory =
        (0..).map(|number| sandbox.path(&format!("mount {number}"))).find(|path| !path.exists()).unwrap();
    node.command(&format!("mount {words}")).arg(&directory).ok();
    directory
}

fn mounts(node: &Node) -> Vec<Value> {
    let list: Value = serde_json::from_str(&node.command("mount --json").ok()).unwrap();
    list["mounts"].as_array().unwrap().clone()
}

fn is_complete(node: &Node) -> bool {
    mounts(node).iter().all(|mount| mount["present_bytes"] == mount["bytes"])
}

/// Options for a node that mirrors `origin` as `lan.test`.
fn mirror_of(origin: &Node, read_timeout: &str) -> Options {
    let arguments = vec!["--upstream".to_owned(), format!("lan.test=http://{}", origin.host())];
    Options {
        arguments,
        environment: vec![("DOCKLESS_INDEX_READ_TIMEOUT".to_owned(), read_timeout.to_owned())],
        port: None,
    }
}

/// Everything about a tree that a container can see.
fn describe(sandbox: &Sandbox, root: &Path) -> String {
    let script = "find . -printf '%p %y %m %U %G %T@ %l\\n' | sort
        find . -type f -print0 | sort -z | xargs -0 sha256sum
        find . -type f -links +1 -printf '%i %p %n\\n' | sort -k2 | awk '{ print first[$1] ? first[$1] : first[$1] = $2, $2, $3 }'
        find . \\( -type b -o -type c \\) -print0 | sort -z | xargs -0 stat -c '%n %t:%T'
        find . -print0 | sort -z | xargs -0 getfattr --no-dereference --dump --match=- --encoding=hex";
    sandbox.tool("sh").args(["-ec", script]).within(root).ok()
}

/// Three layers with every kind of entry.
fn zoo() -> [Vec<File>; 3] {
    let with = |(entry, content): File, change: &dyn Fn(&mut Entry)| {
        let mut entry = entry;
        change(&mut entry);
        (entry, content)
    };
    let attribute = |name: &str, value: &[u8]| (format!("SCHILY.xattr.{name}"), value.to_vec());
    let capability = [&[1, 0, 0, 2, 0, 0x20][..], &[0; 14]].concat();
    let directories =
        ["./", "./dev", "usr", "usr/lib", "opaque", "opaque/sub", "gone", "many", "becomes-file", "ä ö"];
    let mut lower = Vec::from(directories.map(|path| special(path, Kind::Directory, "")));
    lower.extend([
        with(special("tmp", Kind::Directory, ""), &|entry| {
            (entry.mode, entry.attributes) = (0o1777, vec![attribute("user.dir", b"d")])
        }),
        with(file("./usr/suid", "suid"), &|entry| {
            (entry.mode, entry.uid, entry.gid, entry.mtime_nanos) = (0o6750, 70_000, 3, 123_456_789)
        }),
        with(file("usr/ping", "ping"), &|entry| {
            entry.attributes =
                vec![attribute("security.capability", &capability), attribute("user.big", &[7; 2000])]
        }),
        with(special("dev/char", Kind::Character, ""), &|entry| entry.device = (1, 3)),
        with(special("dev/block", Kind::Block, ""), &|entry| entry.device = (259, 70_000)),
        special("dev/fifo", Kind::Fifo, ""),
        file("usr/empty", ""),
        file("usr/large", random_bytes(3, (3 << 20) + 77)),
        special("usr/hard", Kind::HardLink, "usr/large"),
        special("lib", Kind::Symlink, "usr/lib"),
        special("long-link", Kind::Symlink, &"t/".repeat(1500)),
        file(&format!("ä ö/{}", "n".repeat(255)), "long name"),
        file("opaque/old", "old"),
        file("opaque/sub/old", "old"),
        file("gone/file", "gone"),
        file("becomes-file/child", "child"),
        file("becomes-directory", "file"),
        file("!before-the-dots", "first"),
    ]);
    lower.extend((0..600).map(|number| file(&format!("many/{number}"), format!("{number}").repeat(number))));
    let middle = vec![
        special("opaque", Kind::Directory, ""),
        file("opaque/new", "new"),
        file("opaque/.wh..wh..opq", ""),
        file(".wh.gone", ""),
        file("many/.wh.7", ""),
        file("becomes-file", "now a file"),
        special("becomes-directory", Kind::Directory, ""),
        file("lib/through-a-link", "library"),
        special("usr/harder", Kind::HardLink, "usr/large"),
    ];
    [lower, middle, vec![file("usr/large", "replaced"), special("gone", Kind::Directory, "")]]
}

#[test]
fn the_mounted_tree_equals_that_of_umoci_for_every_kind_of_layer() {
    let (node, sandbox, zoo) = (Node::start(), Sandbox::new(), zoo());
    let image = |packing| image_of(&[(packing, &zoo[0]), (packing, &zoo[1]), (packing, &zoo[2])]);
    let unpacked = |name: &str| {
        sandbox
            .tool("skopeo")
            .words("copy --src-tls-verify=false")
            .arg(format!("docker://{}", node.image(&format!("{name}:1"))))
            .arg(format!("oci:layout:{name}"))
            .ok();
        sandbox.tool("umoci").words(&format!("raw unpack --image layout:{name} {name}")).ok();
        describe(&sandbox, &sandbox.path(name))
    };
    push(&node, "zoo", &image(Packing::Gzip));
    let expected = unpacked("zoo");
    contains_all(
        &expected,
        &[
            "./usr/lib/through-a-link",
            "security.capability",
            "./dev/block 103:11170",
            "./usr/hard ./usr/harder",
        ],
    );
    for packing in [Packing::Tar, Packing::Gzip, Packing::GzipMembers, Packing::Zstd, Packing::ZstdFrames] {
        push(&node, "zoo", &image(packing));
        for form in ["", "--fuse"] {
            let root = mount(&node, &sandbox, &format!("zoo:1 {form}"));
            assert_eq!(mounts(&node).last().unwrap()["form"], if form.is_empty() { "erofs" } else { "fuse" });
            assert_same(&describe(&sandbox, &root), &expected, &format!("{packing:?} {form}"));
            node.command("unmount").arg(&root).ok();
            until("the node has let go", || mounts(&node).is_empty());
        }
    }

    let root = mount(&node, &sandbox, "zoo:1");
    let change = "rm -r many/1 usr/lib; mkdir usr/lib; echo new >usr/lib/new; chmod 700 tmp; cp -p usr/suid old; echo diff >usr/suid; touch -r old usr/suid";
    sandbox.tool("sh").args(["-ec", change]).within(&root).ok();
    push(&node, "zoo", &image(Packing::Gzip));
    node.command("commit").arg(&root).arg("changed:1").ok();
    let again = mount(&node, &sandbox, "changed:1 --read-only");
    assert_same(&describe(&sandbox, &again), &describe(&sandbox, &root), "the committed changes");
    let manifest: Value = serde_json::from_slice(&node.manifest("changed", "1").1).unwrap();
    assert!(manifest["layers"][3]["size"].as_u64().unwrap() < 1000, "{manifest}");
    // A directory and a file are mounted over the image, after a change below the mount point.
    sandbox.tool("sh").args(["-ec", "echo hidden >usr/lib/hidden"]).within(&root).ok();
    let uncovered = describe(&sandbox, &root);
    let cover = "mount -t tmpfs tmpfs usr/lib; echo other >usr/lib/other; mount --bind usr/lib/other old";
    sandbox.tool("sh").args(["-ec", cover]).within(&root).ok();
    node.command("commit").arg(&root).arg("changed:3").ok();
    sandbox.tool("umount").words("old usr/lib").within(&root).ok();
    assert_same(&describe(&sandbox, &mount(&node, &sandbox, "changed:3")), &uncovered, "files below mounts");
    sandbox.tool("sh").args(["-ec", "ln usr/ping usr/pong; ln usr/ping usr/pung"]).within(&root).ok();
    node.command("commit").arg(&root).arg("changed:2").ok();
    let linked = mount(&node, &sandbox, "changed:2");
    assert_eq!(sandbox.tool("stat").words("-c %h usr/ping usr/pong").within(linked).ok(), "3\n3\n");
    contains_all(&sandbox.tool("touch").arg(again.join("new")).fails(), &["Read-only"]);
    node.command("commit").arg(sandbox.path("zoo")).arg("whole:1").ok();
    assert_same(&unpacked("whole"), &expected, "a committed directory");
}

#[track_caller]
fn assert_same(found: &str, expected: &str, what: &str) {
    let first = found.lines().zip(expected.lines()).find(|(found, expected)| found != expected);
    assert!(found == expected, "{what}: {first:?}");
}

#[test]
fn runc_and_podman_start_from_a_mount_of_a_remote_image() {
    let (origin, sandbox) = (Node::start(), Sandbox::new());
    push(&origin, "app", &runnable());
    let node = Node::with(&mirror_of(&origin, "30s"));
    let root = sandbox.path("rootfs");
    node.command("mount lan.test/app:1").arg(&root).ok();
    for suffix in ["", ":O"] {
        let run = sandbox
            .podman()
            .words("run --rm --network none --rootfs")
            .arg(format!("{}{suffix}", root.display()));
        assert_eq!(run.words("/bin/cat /greeting").ok(), GREETING);
    }
    sandbox.tool("runc").arg("spec").ok();
    let mut spec: Value = serde_json::from_slice(&fs::read(sandbox.path("config.json")).unwrap()).unwrap();
    (spec["process"]["args"], spec["process"]["terminal"]) =
        (serde_json::json!(["/bin/cat", "/greeting"]), false.into());
    sandbox.write("config.json", &spec.to_string());
    let name = format!("lazy-{}", node.address().port());
    assert_eq!(sandbox.tool("runc").words(&format!("--root runc run {name}")).ok(), GREETING);

    until("the rest has arrived", || is_complete(&node));
    drop(origin);
    assert!(fs::read(root.join("b")).unwrap() == random_bytes(2, LARGE_BYTES));
    contains_all(&node.command("mount lan.test/app:1").arg(&root).fails(), &["not empty"]);
    contains_all(&node.command("unmount").arg(sandbox.path("tmp")).fails(), &["no image is mounted"]);
    let open = fs::File::open(root.join("a")).unwrap();
    contains_all(&node.command("unmount").arg(&root).fails(), &["in use"]);
    drop(open);
}

#[test]
fn a_reader_survives_kills_of_the_node_and_the_deletion_of_its_image() {
    let (origin, sandbox) = (Node::start(), Sandbox::new());
    push(&origin, "app", &runnable());
    let options = mirror_of(&origin, "60s");
    let mut node = Node::with(&options);
    let root = mount(&node, &sandbox, "lan.test/app:1");
    let path = root.join("a");
    let reader = std::thread::spawn(move || fs::read(path));
    for pause in [0, 30, 100, 200] {
        let_pass(Duration::from_millis(pause));
        node = Node::within(node.kill(), &options);
    }
    assert!(reader.join().unwrap().unwrap() == random_bytes(1, LARGE_BYTES));

    until("the rest has arrived", || mounts(&node).len() == 1 && is_complete(&node));
    drop(origin);
    node.command("rm lan.test/app").ok();
    node.command("gc --now").ok();
    node = node.restarted(&options);
    node.command("gc --now").ok();
    // Without any node, the holder reads the span cache.
    let directory = node.kill();
    assert!(fs::read(root.join("b")).unwrap() == random_bytes(2, LARGE_BYTES));

    let node = Node::within(directory, &options);
    node.command("unmount").arg(&root).ok();
    until("the spans are removed", || {
        node.command("gc --now").ok();
        fs::read_dir(node.data().join("spans")).unwrap().count() == 0
    });
}

#[test]
fn a_node_and_its_permanent_holder_stop_one_after_the_other() {
    let (node, sandbox) = (Node::start(), Sandbox::new());
    let data = node.data();
    let start_holder = || {
        let mut command = std::process::Command::new(binary());
        command.args(["hold-mounts", "--stay"]).arg(&data);
        Daemon::start(command, sandbox.path("holder.log"), || true)
    };
    // In a container, it would end with the node.
    let has_substitute =
        || sandbox.tool("pgrep").arg("-f").arg(format!("hold-mounts {}$", data.display())).run().succeeded();
    let runs = |node: &Node| node.command("healthcheck").run().succeeded();
    push(&node, "app", &runnable());
    let root = mount(&node, &sandbox, "app:1");
    let holder = start_holder();
    until("the permanent holder takes over", || !has_substitute());

    drop(holder);
    node.signal(Signal::TERM);
    let_pass(Duration::from_secs(2));
    assert!(runs(&node) && has_substitute());
    let holder = start_holder();
    until("the node stops", || !runs(&node) && !has_substitute());
    let directory = node.kill();

    holder.signal(Signal::TERM);
    let_pass(Duration::from_secs(1));
    let node = Node::within(directory, &Options::default());
    until("the holder stops", has_substitute);
    assert!(fs::read(root.join("b")).unwrap() == random_bytes(2, LARGE_BYTES));
    node.command("unmount").arg(&root).ok();
    until("the last holder ends", || !has_substitute());
    node.kill();
}

#[test]
fn unreachable_data_is_an_error_until_it_is_back() {
    let (origin, sandbox) = (Node::start(), Sandbox::new());
    push(&origin, "app", &runnable());
    let options = mirror_of(&origin, "1s");
    let node = Node::with(&options);
    // The indexes and the manifest are here afterwards, and no span.
    node.command("files lan.test/app:1").ok();
    let port = Some(origin.address().port());
    let stopped = origin.kill();
    let root = mount(&node, &sandbox, "lan.test/app:1");
    let error = |name: &str| fs::read(root.join(name)).unwrap_err().raw_os_error();
    assert_eq!(error("greeting"), Some(rustix::io::Errno::IO.raw_os_error()));
    let directory = node.kill();
    assert_eq!(error("a"), Some(rustix::io::Errno::IO.raw_os_error()));

    let (_origin, _node) =
        (Node::within(stopped, &Options { port, ..Options::default() }), Node::within(directory, &options));
    until("the file is back", || {
        fs::read(root.join("greeting")).is_ok_and(|bytes| bytes == GREETING.as_bytes())
    });
}

#[test]
fn a_user_without_root_gets_a_plain_fuse_mount() {
    let (sandbox, directory) = (Sandbox::new(), Arc::new(tempfile::tempdir().unwrap()));
    // The user needs a binary that it can reach, and the /dev/fuse that udev would give it.
    let (program, wrapper) = (sandbox.path("dockless"), sandbox.path("as-nobody"));
    fs::hard_link(binary(), &program).or_else(|_| fs::copy(binary(), &program).map(drop)).unwrap();
    let become_nobody = "setpriv --reuid=65534 --regid=65534 --clear-groups";
    fs::write(&wrapper, format!("#!/bin/sh\nexec {become_nobody} {} \"$@\"\n", program.display())).unwrap();
    for path in [&wrapper, &sandbox.path(""), directory.path()] {
        fs::set_permissions(path, fs::Permissions::from_mode(0o777)).unwrap();
    }
    let node = Process::start_binary(&wrapper, directory, &Options::default());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(node.client().push_image("app", Some("1"), &runnable()));
    let script = format!(
        "mount -t tmpfs tmpfs tmp; mknod -m 666 tmp/fuse c 10 229; mount --bind tmp/fuse /dev/fuse
        ./as-nobody mount app:1 root; {become_nobody} cat root/greeting; ./as-nobody unmount root; ls root"
    );
    let output = sandbox
        .tool("unshare")
        .args(["--mount", "sh", "-ec", &script])
        .env("DOCKLESS_DATA", node.data())
        .ok();
    assert!(output.ends_with(&format!("{GREETING}unmounted root\n")), "{output}");
}

#[test]
fn a_forged_index_is_found_out_when_the_layer_is_complete() {
    let (origin, sandbox) = (Node::start(), Sandbox::new());
    let [honest, forged] = [0o755, 0o4755].map(|mode| {
        let (entry, content) = file("program", GREETING);
        let image = image_of(&[(Packing::Tar, &[(Entry { mode, ..entry }, content)])]);
        push(&origin, &format!("app-{mode:o}"), &image);
        let layer = &image.layers[0].digest;
        (
            origin.get(&format!("/v2/app-{mode:o}/blobs/{layer}.index")).expect(200).body,
            layer.hex().to_owned(),
        )
    });
    // The head of the honest index with the entries of the other one. See `format.rs` of core/index.
    let (entries, end) = (169..177, 227);
    let head =
        [&honest.0[12..entries.start], &forged.0[entries.clone()], &honest.0[entries.end..end]].concat();
    let index = [&honest.0[..8], &crc32fast::hash(&head).to_le_bytes(), &head, &forged.0[end..]].concat();
    fs::write(origin.data().join(format!("index/{}/sha256-{}/index", &honest.1[..2], honest.1)), index)
        .unwrap();

    let node = Node::with(&mirror_of(&origin, "1s"));
    let is_honest = || node.command("files lan.test/app-755:1").ok().contains("-rwxr-xr-x");
    assert!(!is_honest(), "the forgery is too clumsy");
    let root = mount(&node, &sandbox, "lan.test/app-755:1 --fuse");
    until("the index is replaced", is_honest);
    assert_eq!(
        fs::read(root.join("program")).unwrap_err().raw_os_error(),
        Some(rustix::io::Errno::IO.raw_os_error())
    );
}
