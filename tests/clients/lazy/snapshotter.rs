//! containerd and docker with `dockless snapshotter`, and the soci-snapshotter of Debian 13 with the SOCI view. They run
//! in this machine's mount namespace, where the snapshotters mount.

use std::process::Command;

use rustix::process::Signal;

use super::*;
use crate::inside::engines::{programs, search_path};
use crate::inside::sandbox::tools;
use crate::inside::{Daemon, ctr};

fn trixie(program: &str) -> PathBuf {
    tools().join("trixie/usr").join(program)
}

/// A containerd whose configuration `dockless snapshotter setup` has extended.
struct Engine<'a> {
    sandbox: &'a Sandbox,
    _containerd: Daemon,
}

impl<'a> Engine<'a> {
    fn start(sandbox: &'a Sandbox, node: &Node, client: &str) -> Self {
        let folder = sandbox.path("").display().to_string();
        let config = format!(
            "version = 2\nroot = '{folder}/containerd'\nstate = '{folder}/state'\ndisabled_plugins = ['io.containerd.grpc.v1.cri']\n\
             [grpc]\naddress = '{folder}/containerd.sock'\n\
             [proxy_plugins.soci]\ntype = 'snapshot'\naddress = '{folder}/soci.sock'\n"
        );
        fs::create_dir_all(sandbox.path("etc/containerd")).unwrap();
        let path = sandbox.write("etc/containerd/config.toml", &config);
        let setup = |words: &str| {
            let setup =
                Tool::new(binary()).words("snapshotter setup --yes").words(words).arg("--root").arg(&folder);
            setup.arg("--socket").arg(sandbox.path("snapshotter.sock")).ok();
        };
        setup("--for docker");
        setup("--undo");
        assert_eq!(
            (fs::read_to_string(&path).unwrap(), sandbox.path("etc/docker/daemon.json").exists()),
            (config, false)
        );
        setup(&format!("--for {client}"));
        let mut command = Command::new(programs().join("containerd"));
        command.arg("--config").arg(path).env("PATH", search_path());
        // containerd's transfer service prefers HTTPS.
        command.env("SSL_CERT_FILE", node.data().join("keys/authority.pem"));
        let containerd = Daemon::start(command, sandbox.path("containerd.log"), || {
            sandbox.path("containerd.sock").exists()
        });
        Self { sandbox, _containerd: containerd }
    }

    /// In a namespace of this test's own, because the names of containers are global.
    fn client(&self, program: &str) -> Tool {
        let namespace = self.sandbox.path("").file_name().unwrap().to_owned();
        let client = self.sandbox.tool(program).arg("--address").arg(self.sandbox.path("containerd.sock"));
        client.arg("--namespace").arg(namespace)
    }

    fn ctr(&self, words: &str) -> Tool {
        self.client("ctr").words(words)
    }

    fn pull(&self, snapshotter: &str, image: &str) {
        let platform = format!("--platform linux/{}", dockless_oci::Platform::own_architecture());
        self.ctr(&format!("images pull --local=false {platform} --snapshotter {snapshotter} {image}")).ok();
    }

    /// What a shell command prints in a container of the image.
    #[track_caller]
    fn run(&self, snapshotter: &str, image: &str, command: &str) -> String {
        let arguments = ["--snapshotter", snapshotter, image, "test", "/bin/sh", "-c", command];
        ctr::run(self.client("ctr"), self.sandbox, &arguments)
    }

    /// Mounts the files that a new container of the image gets.
    fn root(&self, snapshotter: &str, image: &str) -> PathBuf {
        let mut paths = (0..).map(|number| self.sandbox.path(&format!("root{number}")));
        let root = paths.find(|path| !path.exists()).unwrap();
        fs::create_dir(&root).unwrap();
        self.ctr(&format!("images mount --rw --snapshotter {snapshotter} {image}")).arg(&root).ok();
        root
    }
}

fn snapshotter(node: &Node, sandbox: &Sandbox) -> Daemon {
    let (mut command, socket) = (Command::new(binary()), sandbox.path("snapshotter.sock"));
    command
        .env_clear()
        .arg("snapshotter")
        .arg("--data")
        .arg(node.data())
        .arg("--socket")
        .arg(&socket)
        .arg("--root")
        .arg(sandbox.path("snapshots"));
    Daemon::start(command, sandbox.path("snapshotter.log"), || {
        std::os::unix::net::UnixStream::connect(&socket).is_ok()
    })
}

/// Whether a client has pulled one of the image's layers from the node.
fn has_sent_a_layer(node: &Node, image: &Image) -> bool {
    let pulls = node.command("pulls --json").ok();
    image.layers.iter().any(|layer| pulls.contains(layer.digest.as_str()))
}

#[test]
fn ctr_starts_an_image_without_pulling_its_layers() {
    let (origin, sandbox, image) = (Node::start(), Sandbox::new(), runnable());
    push(&origin, "app", &image);
    let node = Node::with(&mirror_of(&origin, "30s"));
    let (mut running, engine) = (snapshotter(&node, &sandbox), Engine::start(&sandbox, &node, "containerd"));
    let pull = |name: &str| engine.pull("dockless", &node.image(name));
    let run = |name: &str, command: &str| engine.run("dockless", &node.image(name), command);
    pull("lan.test/app:1");
    assert_eq!(
        run("lan.test/app:1", "echo written >/new; cat /greeting /new"),
        format!("{GREETING}written\n")
    );
    assert!(!has_sent_a_layer(&node, &image));

    // A layer that cannot be read lazily is unpacked on top of the lazy ones.
    let refused = image_of(&[(Packing::Gzip, &busybox()), (Packing::Gzip, &[file("a/../odd", "odd\n")])]);
    push(&node, "odd", &refused);
    pull("odd:1");
    assert_eq!(run("odd:1", "cat /odd"), "odd\n");
    assert!(has_sent_a_layer(&node, &refused));

    until("the rest has arrived", || is_complete(&node));
    drop((origin, running));
    running = snapshotter(&node, &sandbox);
    // After a refused connection, containerd fails its calls until it has dialled again.
    until("containerd has reconnected", || {
        engine.ctr("snapshots --snapshotter dockless ls").run().succeeded()
    });
    let expected = dockless_oci::Digest::sha256(&random_bytes(2, LARGE_BYTES));
    contains_all(&run("lan.test/app:1", "sha256sum /b"), &[expected.hex()]);

    for name in ["lan.test/app:1", "odd:1"] {
        engine.ctr("images rm --sync").arg(node.image(name)).ok();
    }
    until("all is released", || {
        mounts(&node).is_empty() && fs::read_dir(node.data().join("mounts/pins")).unwrap().count() == 0
    });
    drop(running);
}

/// Ends the node and its holder, as the end of their container does.
fn kill_with_holder(node: Node, sandbox: &Sandbox) -> Arc<tempfile::TempDir> {
    let holder =
        sandbox.tool("pgrep").arg("-f").arg(format!("^dockless hold-mounts {}", node.data().display())).ok();
    node.signal(Signal::STOP);
    sandbox.tool("kill").words(&format!("-KILL {holder}")).ok();
    node.kill()
}

#[test]
fn an_image_has_the_files_of_an_ordinary_pull_with_a_new_node_and_without_one() {
    let (node, sandbox, [lower, mut middle, mut upper]) = (Node::start(), Sandbox::new(), zoo());
    // containerd refuses a hard link to a lower layer.
    middle.retain(|(entry, _)| entry.kind != Kind::HardLink);
    let private = |path: &str| (Entry { uid: 7, ..Entry::new(path, Kind::Directory, 0o2700, 0) }, Vec::new());
    middle.extend([private("./"), private("home"), file("home/implied/file", "")]);
    let trusted = vec![("SCHILY.xattr.trusted.a".to_owned(), b"b".to_vec())];
    upper.extend([
        file("home/later", ""),
        file("tmp/later", ""),
        (Entry { attributes: trusted, ..Entry::new("trusted", Kind::File, 0o644, 0) }, Vec::new()),
        (
            Entry { link: b"trusted".to_vec(), ..Entry::new("other-mode", Kind::HardLink, 0o600, 0) },
            Vec::new(),
        ),
    ]);
    let image = image_of(&[(Packing::Gzip, &lower), (Packing::Zstd, &middle), (Packing::Tar, &upper)]);
    push(&node, "zoo", &image);
    let (_running, engine) = (snapshotter(&node, &sandbox), Engine::start(&sandbox, &node, "containerd"));
    let name = node.image("zoo:1");
    engine.pull("dockless", &name);
    assert!(!has_sent_a_layer(&node, &image));
    engine.ctr("images pull --plain-http --snapshotter overlayfs").arg(&name).ok();
    // A directory without an entry has the time at which containerd unpacked it.
    let files = |snapshotter: &str| {
        let root = engine.root(snapshotter, &name);
        sandbox.tool("touch").words("-d @1 . lib many usr tmp home home/implied").within(&root).ok();
        let devices =
            sandbox.tool("sh").args(["-c", "find . -printf '%D\\n' | sort -u | wc -l"]).within(&root).ok();
        describe(&sandbox, &root) + &devices
    };
    let expected = files("overlayfs");
    contains_all(&expected, &["./home d 2700 7", "./lib/through-a-link", "./trusted f 600"]);
    assert_same(&files("dockless"), &expected, "lazily");
    assert_eq!(mounts(&node).len(), 3);

    let node = Node::within(kill_with_holder(node, &sandbox), &Options::default());
    assert_same(&files("dockless"), &expected, "with a new node");
    let layers = || fs::read_dir(node.data().join("spans")).unwrap().map(|layer| layer.unwrap().path());
    until("the layers are checked", || layers().all(|layer| layer.join("checked").exists()));
    let _data = kill_with_holder(node, &sandbox);
    assert_same(&files("dockless"), &expected, "without a node");
}

#[test]
fn images_share_the_mount_of_a_layer_and_a_stopped_node_holds_up_no_other_image() {
    let (node, sandbox) = (Node::start(), Sandbox::new());
    let (_running, engine) = (snapshotter(&node, &sandbox), Engine::start(&sandbox, &node, "containerd"));
    for name in ["one", "two"] {
        push(&node, name, &image_of(&[(Packing::Gzip, &busybox()), (Packing::Gzip, &[file("name", name)])]));
        engine.pull("dockless", &node.image(&format!("{name}:1")));
        let root = engine.root("dockless", &node.image(&format!("{name}:1")));
        assert_eq!(fs::read_to_string(root.join("name")).unwrap(), name);
    }
    assert_eq!(mounts(&node).len(), 3);

    // The same authority, because containerd trusts only that.
    let directory = Arc::new(tempfile::tempdir().unwrap());
    let data = Node::within(directory.clone(), &Options::default()).data();
    fs::remove_dir_all(data.join("keys")).unwrap();
    sandbox.tool("cp").arg("-a").arg(node.data().join("keys")).arg(data).ok();
    let other = Node::within(directory, &Options::default());
    push(&other, "other", &image_of(&[(Packing::Gzip, &[file("name", "other")])]));
    node.signal(Signal::STOP);
    engine.ctr("images rm --sync").arg(node.image("two:1")).ok();
    engine.pull("dockless", &other.image("other:1"));
    let root = engine.root("dockless", &other.image("other:1"));
    node.signal(Signal::CONT);
    assert_eq!(fs::read_to_string(root.join("name")).unwrap(), "other");
}

#[test]
fn setup_refuses_a_file_whose_changes_containerd_would_ignore() {
    let sandbox = Sandbox::new();
    fs::create_dir_all(sandbox.path("etc/containerd")).unwrap();
    let text = "version = 2\nimports = ['config.toml', 'more.toml']\n";
    let path = sandbox.write("etc/containerd/config.toml", text);
    let setup = |imported: &str| {
        sandbox.write("etc/containerd/more.toml", &format!("version = 2\n{imported}"));
        let setup = Tool::new(binary()).words("snapshotter setup --for kubernetes --yes --root");
        setup.arg(sandbox.path("")).env("PATH", "/usr/sbin:/usr/bin")
    };
    let replaces = "[plugins.'io.containerd.grpc.v1.cri']\nsandbox_image = 'pause:1'\n";
    contains_all(&setup(replaces).fails(), &["would still use overlayfs", "imports"]);
    assert_eq!(fs::read_to_string(&path).unwrap(), text);
    setup("").ok();
    contains_all(&fs::read_to_string(&path).unwrap(), &["snapshotter = \"dockless\"", "runtimes.runc]"]);

    fs::write(&path, fs::read_to_string(&path).unwrap() + "# edited\n").unwrap();
    let undo = Tool::new(binary()).words("snapshotter setup --undo --yes --root").arg(sandbox.path(""));
    contains_all(&undo.fails(), &["pods would keep the snapshotter"]);
    assert!(sandbox.path("etc/dockless/snapshotter/containerd.json").exists());
}

#[test]
fn docker_with_the_containerd_store_lists_and_saves_its_images() {
    let (node, sandbox, image) = (Node::start(), Sandbox::new(), runnable());
    push(&node, "app", &image);
    let (_running, _engine) = (snapshotter(&node, &sandbox), Engine::start(&sandbox, &node, "docker"));
    let host = format!("unix://{}", sandbox.path("docker.sock").display());
    let mut command = Command::new(programs().join("dockerd"));
    command.args(["--bridge=none", "--iptables=false", "-H", &host]).env("PATH", search_path());
    for (flag, name) in [
        ("--config-file", "etc/docker/daemon.json"),
        ("--containerd", "containerd.sock"),
        ("--data-root", "docker-root"),
        ("--exec-root", "docker-exec"),
        ("--pidfile", "docker.pid"),
    ] {
        command.arg(flag).arg(sandbox.path(name));
    }
    let docker = |words: &str| sandbox.tool("docker").args(["-H", &host]).words(words);
    let _dockerd =
        Daemon::start(command, sandbox.path("dockerd.log"), || docker("version").run().succeeded());
    assert_eq!(
        docker("run --rm --network none").arg(node.image("app:1")).words("cat /greeting").ok(),
        GREETING
    );
    contains_all(&docker("images").ok(), &[&node.image("app")]);
    docker("save -o saved.tar").arg(node.image("app:1")).ok();
    assert!(fs::metadata(sandbox.path("saved.tar")).unwrap().len() > 2 * LARGE_BYTES as u64);
}

#[test]
fn soci_snapshotter_starts_an_image_from_the_soci_view() {
    let environment = vec![("DOCKLESS_INDEX_SOCI".to_owned(), "**".to_owned())];
    let (node, sandbox, image) =
        (Node::with(&Options { environment, ..Options::default() }), Sandbox::new(), runnable());
    push(&node, "app", &image);
    let index = || {
        node.get(&format!("/v2/app/referrers/{}", image.manifest.digest)).json()["manifests"][0]["digest"]
            .clone()
    };
    until("the image has a SOCI index", || index().is_string());
    let (mut command, socket) =
        (Command::new(trixie("bin/soci-snapshotter-grpc")), sandbox.path("soci.sock"));
    let config = "no_prometheus = true\n[background_fetch]\ndisable = true\n";
    command
        .arg("--address")
        .arg(&socket)
        .arg("--root")
        .arg(sandbox.path("soci"))
        .arg("--config")
        .arg(sandbox.write("soci.toml", config));
    command.env("SSL_CERT_FILE", node.data().join("keys/authority.pem"));
    let _soci = Daemon::start(command, sandbox.path("soci.log"), || socket.exists());
    let (engine, name) = (Engine::start(&sandbox, &node, "containerd"), node.image("app:1"));
    let before = node.counter("dockless_http_sent_bytes_total");
    engine
        .client(trixie("bin/soci").to_str().unwrap())
        .words("image rpull --plain-http --soci-index-digest")
        .arg(index().as_str().unwrap())
        .arg(&name)
        .ok();
    assert_eq!(engine.run("soci", &name, "cat /greeting"), GREETING);
    let sent = node.counter("dockless_http_sent_bytes_total") - before;
    assert!(sent < LARGE_BYTES as u64, "{sent} bytes were sent");
    let expected = dockless_oci::Digest::sha256(&random_bytes(2, LARGE_BYTES));
    contains_all(&engine.run("soci", &name, "sha256sum /b"), &[expected.hex()]);
}
