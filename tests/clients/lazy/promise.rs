//! When the node promises a layer to containerd, asked as the snapshotter asks it.

use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketAddrUnix, SocketType};
use serde_json::json;

use super::*;

/// Whether the node pins the lowest layer of an image whose manifest curl has just got with these arguments.
fn is_pinned(node: &Node, sandbox: &Sandbox, (name, image): (&str, &Image), curl: &str) -> bool {
    let url = format!("http://{}/v2/{name}", node.host());
    sandbox.tool("curl").words("-fsS --noproxy *").words(curl).arg(url).ok();
    let config: Value = serde_json::from_slice(&image.config.bytes).unwrap();
    pins(node, config["rootfs"]["diff_ids"][0].as_str().unwrap(), true)
}

fn pins(node: &Node, chain_id: &str, is_lowest: bool) -> bool {
    let request = json!({ "pin_layer": { "chain_id": chain_id, "is_lowest": is_lowest, "owner": "test" } });
    let socket = net::socket(AddressFamily::UNIX, SocketType::SEQPACKET, None).unwrap();
    net::connect(&socket, &SocketAddrUnix::new(node.data().join("mounts.socket")).unwrap()).unwrap();
    net::send(&socket, request.to_string().as_bytes(), SendFlags::empty()).unwrap();
    let mut answer = [0; 1024];
    let (length, _) = net::recv(&socket, &mut answer, RecvFlags::empty()).unwrap();
    let answer: Value = serde_json::from_slice(&answer[..length]).unwrap();
    answer.get("Ok").unwrap_or_else(|| panic!("{answer}")).is_string()
}

fn small(seed: u64, bytes: usize) -> Image {
    image_of(&[(Packing::Gzip, &[file("data", random_bytes(seed, bytes))])])
}

fn with(mut options: Options, settings: &[(&str, &str)]) -> Options {
    options
        .environment
        .extend(settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
    options
}

#[test]
fn a_layer_that_needs_the_login_of_a_pod_is_not_promised() {
    let (sandbox, image) = (Sandbox::new(), small(1, 1 << 20));
    sandbox.tool("htpasswd").words("-cbB -C 4 users pod secret-of-the-pod").ok();
    let users = sandbox.path("users").display().to_string();
    let origin = Node::with(&with(Options::default(), &[("DOCKLESS_ACCESS_HTPASSWD", &users)]));
    let origin = origin.asked_by("pod", "secret-of-the-pod");
    push(&origin, "app", &image);
    let agent = [("DOCKLESS_AGENT_TOKEN", &*"7".repeat(64)), ("DOCKLESS_SWARM_MDNS", "false")];
    let agent = Node::with(&with(mirror_of(&origin, "5s"), &agent));
    assert!(!is_pinned(
        &agent,
        &sandbox,
        ("app/manifests/1?ns=lan.test", &image),
        "-u pod:secret-of-the-pod"
    ));
}

#[test]
fn a_layer_is_promised_only_with_room_a_source_and_another_client_than_docker() {
    let (origin, sandbox, directory) =
        (Node::start(), Sandbox::new(), Arc::new(tempfile::tempdir().unwrap()));
    let images =
        [(1, 1 << 20), (2, 30 << 20), (3, 1 << 20), (4, 1 << 20)].map(|(seed, bytes)| small(seed, bytes));
    for (name, image) in ["fits", "large", "docker", "away"].into_iter().zip(&images) {
        push(&origin, name, image);
    }
    fs::create_dir(sandbox.path("disk")).unwrap();
    sandbox.tool("mount").words("-t tmpfs -o size=64m tmpfs disk").ok();
    let data = Node::within(directory.clone(), &Options::default()).data();
    fs::remove_dir_all(&data).unwrap();
    std::os::unix::fs::symlink(sandbox.path("disk"), &data).unwrap();
    let node =
        Node::within(directory, &with(mirror_of(&origin, "5s"), &[("DOCKLESS_STORAGE_RESERVE", "20MiB")]));
    fs::write(sandbox.path("disk/filler"), vec![1; 12 << 20]).unwrap();
    let pinned = |name: &str, number: usize, curl: &str| {
        is_pinned(&node, &sandbox, (&format!("lan.test/{name}/manifests/1"), &images[number]), curl)
    };
    assert!(pinned("fits", 0, "-A containerd/2"));
    assert!(!pinned("large", 1, "-A containerd/2"));
    assert!(!pinned("docker", 2, "-A docker/26.1"));
    // The node has its manifest and its index afterwards.
    fs::remove_file(sandbox.path("disk/filler")).unwrap();
    node.command("files lan.test/away:1").ok();
    drop(origin);
    assert!(!pinned("away", 3, "-A containerd/2"));
}

#[test]
fn an_upper_layer_is_not_promised_as_the_lowest() {
    let (node, sandbox) = (Node::start(), Sandbox::new());
    let image = image_of(&[(Packing::Tar, &[file("a", "a")]), (Packing::Tar, &[file("b", "b")])]);
    push(&node, "app", &image);
    assert!(is_pinned(&node, &sandbox, ("app/manifests/1", &image), "-A containerd/2"));
    let both = format!("{} {}", image.layers[0].digest, image.layers[1].digest);
    let chain_id = dockless_oci::Digest::sha256(both.as_bytes());
    assert!(!pins(&node, chain_id.as_str(), true) && pins(&node, chain_id.as_str(), false));
}

#[test]
fn a_layer_comes_from_another_repository_after_its_own_was_deleted() {
    let (origin, sandbox, image) = (Node::start(), Sandbox::new(), small(1, LARGE_BYTES));
    ["preview", "shop"].into_iter().for_each(|name| push(&origin, name, &image));
    let node = Node::with(&mirror_of(&origin, "20s"));
    node.command("files lan.test/preview:1").ok();
    node.manifest("lan.test/shop", "1");
    origin.command("rm preview").ok();
    let root = mount(&node, &sandbox, &format!("lan.test/preview@{}", image.manifest.digest));
    assert!(fs::read(root.join("data")).unwrap() == random_bytes(1, LARGE_BYTES));
}

#[test]
fn a_mounted_encrypted_image_leaves_no_names_on_the_disk() {
    let (sandbox, name) = (Sandbox::new(), "a-secret-name");
    sandbox.tool("openssl").words("genrsa -out key.pem 2048").ok();
    sandbox.tool("openssl").words("rsa -in key.pem -pubout -out public.pem").ok();
    let builder = Node::start();
    push(&builder, "app", &image_of(&[(Packing::Gzip, &[file(name, GREETING)])]));
    builder.command("encrypt app:1 secret/app:1 --recipient jwe:public.pem").within(sandbox.path("")).ok();
    builder.command("export secret/app:1 --to").arg(sandbox.path("carried")).ok();
    let rules =
        format!("[{{ repositories = 'secret/**', keys = ['{}'] }}]", sandbox.path("key.pem").display());
    let options = with(Options::default(), &[("DOCKLESS_DECRYPTION", &rules)]);
    let node = Node::with(&options);
    node.command("import").arg(sandbox.path("carried")).ok();
    let root = mount(&node, &sandbox, "secret/app:1");
    // The next node decrypts the stored metadata.
    let node = node.restarted(&options);
    assert_eq!(fs::read_to_string(root.join(name)).unwrap(), GREETING);
    assert_eq!(sandbox.tool("grep").args(["-rl", name]).arg(node.data()).run().code(), Some(1));
}
