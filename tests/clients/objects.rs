//! Object storage with clients that others wrote: each has its own way to sign, to list and to upload in parts.

use std::fs;
use std::path::Path;
use std::process::Command;

use dockless_testkit::process::{Options, free_port};

use crate::inside::sandbox::tools;
use crate::inside::tool::{Tool, contains_all};
use crate::inside::{Daemon, Flavour, Layout, Node, Sandbox};

/// A node with object storage, and the environment in which clients use it.
pub(crate) struct Objects {
    node: Node,
    port: u16,
}

/// A node without users takes any access key whose secret is the same text.
pub(crate) const KEY: &str = "dockless";

impl Objects {
    pub(crate) fn start() -> Self {
        Self::with(Vec::new())
    }

    fn with(arguments: Vec<String>) -> Self {
        let port = free_port();
        let environment = vec![("DOCKLESS_S3_LISTEN".to_owned(), format!("127.0.0.1:{port}"))];
        let node = Node::with(&Options { arguments, environment, ..Options::default() });
        Self { node, port }
    }

    pub(crate) fn endpoint(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    fn tool(&self, sandbox: &Sandbox, program: &str) -> Tool {
        let rclone =
            [("TYPE", "s3"), ("PROVIDER", "Other"), ("ENV_AUTH", "true"), ("ENDPOINT", &self.endpoint())];
        let tool = with_key(sandbox.tool(program), (KEY, KEY));
        rclone.iter().fold(tool, |tool, (name, value)| tool.env(&format!("RCLONE_CONFIG_NODE_{name}"), value))
    }

    pub(crate) fn aws(&self, sandbox: &Sandbox) -> Tool {
        aws(sandbox, &self.endpoint(), (KEY, KEY))
    }
}

/// Gives a client an access key, and nothing to look for elsewhere.
fn with_key(tool: Tool, (id, secret): (&str, &str)) -> Tool {
    let tool = tool.env("AWS_ACCESS_KEY_ID", id).env("AWS_SECRET_ACCESS_KEY", secret);
    tool.env("AWS_DEFAULT_REGION", "us-east-1").env("AWS_EC2_METADATA_DISABLED", "true")
}

/// Amazon's own client, for any server.
pub(crate) fn aws(sandbox: &Sandbox, endpoint: &str, key: (&str, &str)) -> Tool {
    // Debian's, whatever else the machine has.
    with_key(sandbox.tool("/usr/bin/aws"), key).arg("--endpoint-url").arg(endpoint)
}

/// Bytes that do not repeat, so that no part can stand for another.
fn data(length: usize, seed: u64) -> Vec<u8> {
    let mut state = seed | 1;
    let next = move || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 56) as u8
    };
    std::iter::repeat_with(next).take(length).collect()
}

/// Some files with names that need care.
fn files(sandbox: &Sandbox) -> std::path::PathBuf {
    let folder = sandbox.path("files");
    for (number, name) in ["a", "b c/d+e", "ü/ß & %41", "deep/er/and/deeper"].iter().enumerate() {
        let path = folder.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, data(10_000 * number, number as u64)).unwrap();
    }
    folder
}

fn same(sandbox: &Sandbox, one: &Path, other: &Path) {
    sandbox.tool("diff").arg("-r").arg(one).arg(other).ok();
}

#[test]
fn aws_cli_copies_lists_and_deletes() {
    let (sandbox, objects) = (Sandbox::new(), Objects::start());
    fs::write(sandbox.path("large"), data(20 << 20, 7)).unwrap();
    objects.aws(&sandbox).words("s3 mb s3://photos").ok();
    objects.aws(&sandbox).words("s3 cp large s3://photos/a/large").ok();
    objects.aws(&sandbox).words("s3 cp s3://photos/a/large back").ok();
    assert!(fs::read(sandbox.path("back")).unwrap() == fs::read(sandbox.path("large")).unwrap());
    contains_all(&objects.aws(&sandbox).words("s3 ls s3://photos/").ok(), &["PRE a/"]);
    contains_all(&objects.aws(&sandbox).words("s3 ls --recursive s3://photos").ok(), &["20971520 a/large"]);
    let folder = files(&sandbox);
    objects.aws(&sandbox).words("s3 sync files s3://photos/files").ok();
    objects.aws(&sandbox).words("s3 sync s3://photos/files synced").ok();
    same(&sandbox, &folder, &sandbox.path("synced"));
    let url = objects.aws(&sandbox).words("s3 presign s3://photos/a/large --expires-in 60").ok();
    sandbox.tool("curl").words("--fail --silent --output signed").arg(url.trim()).ok();
    assert!(fs::read(sandbox.path("signed")).unwrap() == fs::read(sandbox.path("large")).unwrap());
    contains_all(&objects.aws(&sandbox).words("s3 rb s3://photos").fails(), &["BucketNotEmpty"]);
    objects.aws(&sandbox).words("s3 rb --force s3://photos").ok();
    assert_eq!(objects.aws(&sandbox).words("s3 ls").ok(), "");
}

#[test]
fn objects_survive_a_restart_and_garbage_collection() {
    let (sandbox, objects) = (Sandbox::new(), Objects::start());
    objects.aws(&sandbox).words("s3 mb s3://kept").ok();
    files(&sandbox);
    objects.aws(&sandbox).words("s3 sync files s3://kept").ok();
    objects.node.command("gc --now").ok();
    let port = free_port();
    let environment = vec![("DOCKLESS_S3_LISTEN".to_owned(), format!("127.0.0.1:{port}"))];
    let node = objects.node.restarted(&Options { environment, ..Options::default() });
    let objects = Objects { node, port };
    objects.aws(&sandbox).words("s3 sync s3://kept back").ok();
    same(&sandbox, &sandbox.path("files"), &sandbox.path("back"));
}

#[test]
fn rclone_finds_no_difference() {
    let (sandbox, objects) = (Sandbox::new(), Objects::start());
    files(&sandbox);
    objects.tool(&sandbox, "rclone").words("mkdir node:tree").ok();
    objects.tool(&sandbox, "rclone").words("copy files node:tree/x").ok();
    objects.tool(&sandbox, "rclone").words("check --download files node:tree/x").ok();
    objects.tool(&sandbox, "rclone").words("copyto node:tree/x/a node:tree/y").ok();
    let listed = objects.tool(&sandbox, "rclone").words("lsf -R --files-only node:tree").ok();
    assert_eq!(listed.lines().count(), 5, "{listed}");
    objects.tool(&sandbox, "rclone").words("purge node:tree").ok();
}

#[test]
fn s3cmd_works_without_a_region() {
    let (sandbox, objects) = (Sandbox::new(), Objects::start());
    let host = format!("127.0.0.1:{}", objects.port);
    let config = format!(
        "[default]\naccess_key = {KEY}\nsecret_key = {KEY}\nhost_base = {host}\nhost_bucket = {host}\n"
    );
    sandbox.write("s3cfg", &config);
    let s3cmd =
        |words: &str| objects.tool(&sandbox, "s3cmd").words("--config s3cfg --no-ssl").words(words).ok();
    fs::write(sandbox.path("large"), data(16 << 20, 5)).unwrap();
    s3cmd("mb s3://photos");
    s3cmd("put large s3://photos/a");
    s3cmd("mv s3://photos/a s3://photos/b");
    s3cmd("get s3://photos/b back");
    same(&sandbox, &sandbox.path("large"), &sandbox.path("back"));
    contains_all(&s3cmd("ls"), &["s3://photos"]);
    s3cmd("info s3://photos s3://photos/b");
    s3cmd("--signature-v2 rb --recursive --force s3://photos");
}

#[test]
fn boto3_writes_reads_and_restores() {
    let (sandbox, objects) = (Sandbox::new(), Objects::start());
    let python = tools().join("python/bin/python").display().to_string();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/objects/program.py");
    objects.tool(&sandbox, &python).arg(script).arg(objects.endpoint()).ok();
}

#[test]
fn restic_backs_up_and_restores() {
    let (sandbox, objects) = (Sandbox::new(), Objects::start());
    let folder = files(&sandbox);
    fs::write(folder.join("large"), data(12 << 20, 3)).unwrap();
    let restic = |words: &str| {
        let repository = format!("s3:{}/backup/laptop", objects.endpoint());
        let tool = objects.tool(&sandbox, "restic").env("RESTIC_PASSWORD", "secret");
        tool.env("RESTIC_REPOSITORY", repository).words("--no-cache").words(words).ok()
    };
    restic("init");
    restic("backup files");
    restic("check --read-data");
    restic("restore latest --target restored");
    same(&sandbox, &folder, &sandbox.path("restored/files"));
    restic("forget --prune --keep-last 1 latest");
}

#[test]
fn s3fs_mounts_a_bucket() {
    let (sandbox, objects) = (Sandbox::new(), Objects::start());
    objects.aws(&sandbox).words("s3 mb s3://mounted").ok();
    fs::create_dir(sandbox.path("mount")).unwrap();
    let options = format!("url={},use_path_request_style,endpoint=us-east-1", objects.endpoint());
    let mut command = Command::new("s3fs");
    command.args(["mounted", "mount", "-f", "-o", &options]).current_dir(sandbox.path(""));
    command
        .env_clear()
        .env("PATH", "/usr/bin:/bin")
        .env("AWSACCESSKEYID", KEY)
        .env("AWSSECRETACCESSKEY", KEY);
    let mounts = || fs::read_to_string("/proc/self/mounts").unwrap();
    let point = sandbox.path("mount").display().to_string();
    let mounted = Daemon::start(command, sandbox.path("s3fs.log"), || mounts().contains(&point));
    let large = data(12 << 20, 9);
    fs::create_dir(sandbox.path("mount/folder")).unwrap();
    fs::write(sandbox.path("mount/folder/large"), &large).unwrap();
    fs::rename(sandbox.path("mount/folder/large"), sandbox.path("mount/renamed")).unwrap();
    assert!(fs::read(sandbox.path("mount/renamed")).unwrap() == large);
    sandbox.tool("umount").arg(sandbox.path("mount")).ok();
    drop(mounted);
    objects.aws(&sandbox).words("s3 cp s3://mounted/renamed back").ok();
    assert!(fs::read(sandbox.path("back")).unwrap() == large);
}

#[test]
fn docker_registry_keeps_its_images_in_a_bucket() {
    let (sandbox, objects) = (Sandbox::new(), Objects::start());
    objects.aws(&sandbox).words("s3 mb s3://images").ok();
    let port = free_port();
    let config = format!(
        "version: 0.1\nlog: {{level: warn}}\nstorage: {{delete: {{enabled: true}}, s3: {{accesskey: {KEY}, secretkey: \
         {KEY}, region: us-east-1, regionendpoint: \"{}\", bucket: images, secure: false}}}}\nhttp: {{addr: \
         \"127.0.0.1:{port}\"}}\n",
        objects.endpoint()
    );
    let config = sandbox.write("docker-registry.yml", &config);
    let mut command = Command::new("docker-registry");
    command.arg("serve").arg(config).env_clear().env("PATH", "/usr/bin:/bin");
    command.env("OTEL_TRACES_EXPORTER", "none");
    let ready = || std::net::TcpStream::connect(("127.0.0.1", port)).is_ok();
    let _registry = Daemon::start(command, sandbox.path("docker-registry.log"), ready);
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("v1", Flavour::Oci, 3);
    let name = format!("docker://127.0.0.1:{port}/app:v1");
    let push = sandbox.tool("skopeo").words("copy --preserve-digests --dest-tls-verify=false");
    push.arg(layout.name("v1")).arg(&name).ok();
    let pull = sandbox.tool("skopeo").words("copy --preserve-digests --src-tls-verify=false");
    pull.arg(&name).arg(Layout::new(sandbox.path("copy")).name("v1")).ok();
    Layout::new(sandbox.path("copy")).is_copy_of(&layout, &stored);
}

#[test]
fn curl_sends_fragments_to_the_older_service() {
    let (sandbox, objects) = (Sandbox::new(), Objects::start());
    let url = objects.node.image("oss/api/file");
    let curl = |headers: &[&str]| {
        let tool = sandbox.tool("curl").words("--silent --fail --header").arg("Path: /logs/today");
        headers.iter().fold(tool, |tool, header| tool.arg("--header").arg(header)).arg(&url)
    };
    for (index, range, last, body) in [(1, "5-10", true, "world"), (0, "0-5", false, "hello")] {
        let (index, range) = (format!("Fragment-Index: {index}"), format!("Bytes-Range: {range}"));
        let last = format!("Is-Last: {last}");
        curl(&[&index, &range, &last]).arg("--data-binary").arg(body).ok();
    }
    assert_eq!(curl(&[]).ok(), "helloworld");
    assert_eq!(curl(&["Bytes-Range: 3-7"]).ok(), "lowo");
    objects.aws(&sandbox).words("s3 cp s3://oss//logs/today copy").ok();
    assert_eq!(fs::read(sandbox.path("copy")).unwrap(), b"helloworld");
    curl(&[]).words("--request DELETE").ok();
    curl(&[]).fails();
}

#[test]
fn a_key_opens_only_the_buckets_of_its_user() {
    let sandbox = Sandbox::new();
    let users = sandbox.path("users");
    sandbox.tool("htpasswd").words("-B -C 5 -b -c").arg(&users).words("ann secret-of-ann").ok();
    sandbox.tool("htpasswd").words("-B -C 5 -b").arg(&users).words("bob secret-of-bob").ok();
    let text = "[[access.rules]]\nusers = ['ann']\nrepositories = ['s3/anns']\nactions = ['pull', 'push', 'delete']\n\
                [[access.rules]]\nusers = ['*']\nrepositories = ['s3/shared']\nactions = ['pull', 'push']\n\
                [[s3.keys]]\nid = 'ANN'\nsecret = 'a'\nuser = 'ann'\n[[s3.keys]]\nid = 'BOB'\nsecret = 'b'\nuser = 'bob'\n";
    let config = sandbox.write("dockless.toml", text);
    let arguments = ["--config", &config.display().to_string(), "--htpasswd", &users.display().to_string()];
    let objects = Objects::with(arguments.map(str::to_owned).into());
    let endpoint = objects.endpoint();
    let aws = |key: (&str, &str), words: &str| aws(&sandbox, &endpoint, key).words(words);
    // The answer to a request without a body has only the status.
    let is_denied = |output: &str| output.contains("AccessDenied") || output.contains("403");
    let (ann, bob) = (("ANN", "a"), ("BOB", "b"));
    sandbox.write("note", "private");
    aws(ann, "s3 mb s3://anns").ok();
    aws(ann, "s3 cp note s3://anns/note").ok();
    for words in
        ["s3 cp s3://anns/note stolen", "s3 ls s3://anns", "s3 cp note s3://anns/x", "s3 rb s3://anns"]
    {
        assert!(is_denied(&aws(bob, words).fails()), "{words}");
    }
    aws(bob, "s3 mb s3://shared").ok();
    assert!(is_denied(&aws(bob, "s3 cp s3://anns/note s3://shared/note").fails()));
    assert!(!aws(bob, "s3 ls").ok().contains("anns"));
    contains_all(&aws(("ANN", "wrong"), "s3 ls").fails(), &["SignatureDoesNotMatch"]);
    contains_all(&aws(("EVE", "a"), "s3 ls").fails(), &["InvalidAccessKeyId"]);
    let open = sandbox.tool("curl").words("--silent --output /dev/null --write-out %{http_code}");
    assert_eq!(open.arg(format!("{}/anns/note", objects.endpoint())).ok(), "403");
    assert_eq!(aws(ann, "s3 cp s3://anns/note -").ok(), "private");
}
