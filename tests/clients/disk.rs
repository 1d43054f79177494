//! Disks that are really full: small ones of memory, mounted for the test.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use dockless_testkit::process::{Options, binary, free_port};
use dockless_testkit::wait::blocking::until;
use dockless_testkit::{Client, Image, ImageBuilder, Process, wait};
use tempfile::TempDir;

use crate::inside::layout::GREETING;
use crate::inside::tool::{ToolOutput, contains_all};
use crate::inside::{Dockerd, Node, Sandbox};
use crate::swarm::members::{connected, environment, received_in_all};

struct SmallDisk(Arc<TempDir>);

impl SmallDisk {
    fn new(size: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"]).arg(directory.path());
        assert!(succeeds(&mut mount), "a small disk can be mounted");
        Self(Arc::new(directory))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        succeeds(Command::new("umount").arg("--lazy").arg(self.0.path()));
    }
}

fn succeeds(command: &mut Command) -> bool {
    command.status().is_ok_and(|status| status.success())
}

/// How docker and podman push and pull the images that they built.
struct Engines {
    docker: Dockerd,
    sandbox: Sandbox,
}

impl Engines {
    /// Each builds an image of 5 MiB.
    fn start(images: &[&str; 2]) -> Self {
        let sandbox = Sandbox::new();
        let docker = Dockerd::start(&sandbox, None);
        docker.build(&sandbox, images[0], 71);
        sandbox.podman().words("build --quiet --tag").arg(images[1]).arg(sandbox.context(72)).ok();
        Self { docker, sandbox }
    }

    /// Pushes the images of both under these names.
    fn push(&self, images: &[&str; 2], names: &[String; 2]) -> [ToolOutput; 2] {
        self.docker.docker(&self.sandbox).words("tag").arg(images[0]).arg(&names[0]).ok();
        let docker = self.docker.docker(&self.sandbox).words("push").arg(&names[0]).run();
        let podman =
            self.sandbox.podman().words("push --quiet --tls-verify=false").arg(images[1]).arg(&names[1]);
        [docker, podman.run()]
    }

    /// Pulls both anew, and runs them.
    fn pull(&self, names: &[String; 2]) {
        self.docker.docker(&self.sandbox).words("rmi --force").arg(&names[0]).ok();
        self.docker.docker(&self.sandbox).words("pull").arg(&names[0]).ok();
        let ran = self.docker.docker(&self.sandbox).words("run --rm --network none").arg(&names[0]).ok();
        assert_eq!(ran.trim(), GREETING);
        self.sandbox.podman().words("pull --quiet --tls-verify=false").arg(&names[1]).ok();
    }
}

fn image(seed: u64) -> Image {
    ImageBuilder::new(seed).layers(1, 8 << 20).build()
}

/// Pushes a blob and gives the status of the first answer that refuses, if one does.
async fn refusal(client: &Client, image: &Image) -> Option<(u16, String)> {
    for blob in image.blobs() {
        let path = format!("/v2/app/blobs/uploads/?digest={}", blob.digest);
        let answer = client.post(&path).body(blob.bytes.clone()).send().await;
        if answer.status != 201 {
            return Some((answer.status, String::from_utf8_lossy(&answer.body).into_owned()));
        }
    }
    None
}

async fn pull(client: &Client, image: &Image) {
    for blob in image.blobs() {
        let answer = client.get(&format!("/v2/app/blobs/{}", blob.digest)).send().await.expect(200);
        assert!(answer.body == blob.bytes);
    }
}

fn collect(data: &Path) {
    let mut command = Command::new(binary());
    assert!(succeeds(command.env_clear().args(["gc", "--now", "--data"]).arg(data)));
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the files of a real process")]
async fn a_disk_without_inodes_is_full() {
    let disk = SmallDisk::new("1g,nr_inodes=1000");
    let (node, files) = (Process::start_in(disk.0.clone(), &Options::default()), disk.0.path().join("files"));
    std::fs::create_dir(&files).unwrap();
    assert!((0..1000).any(|number| std::fs::write(files.join(number.to_string()), "").is_err()));
    assert_eq!(refusal(&node.client(), &image(1)).await.unwrap().0, 413);
    node.problems().show("disk", "changes", "no inodes").await;
    std::fs::remove_dir_all(&files).unwrap();
    node.problems().clear("disk").await;
    assert_eq!(refusal(&node.client(), &image(1)).await, None);
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "the files of a real process")]
async fn the_reserve_holds_on_a_disk_that_only_the_blobs_are_on() {
    let disk = SmallDisk::new("128m");
    let environment = vec![("DOCKLESS_STORAGE_RESERVE".to_owned(), "100MiB".to_owned())];
    let options = Options { environment, ..Options::default() };
    let directory = Process::start(&options).kill();
    let store = directory.path().join("data/store");
    std::fs::remove_dir_all(&store).unwrap();
    std::os::unix::fs::symlink(disk.0.path(), store).unwrap();
    let node = Process::start_in(directory, &options);
    let mut refused = Vec::new();
    for seed in 0..5 {
        refused.push(refusal(&node.client(), &image(seed)).await.map(|(status, _)| status));
    }
    assert_eq!([refused[0], refused[4]], [None, Some(413)]);
}

#[tokio::test]
async fn a_full_disk_refuses_pushes_and_goes_on_when_there_is_room() {
    let disk = SmallDisk::new("256m");
    let environment = vec![("DOCKLESS_STORAGE_RESERVE".to_owned(), "100MiB".to_owned())];
    let node = Process::start_in(disk.0.clone(), &Options { environment, ..Options::default() });
    let client = node.client();
    let first = image(0);
    client.push_image("app", Some("t0"), &first).await;
    let mut pushed = vec![first.clone()];
    let refused = loop {
        let next = image(pushed.len() as u64);
        if let Some(refused) = refusal(&client, &next).await {
            break refused;
        }
        client.push_manifest("app", &format!("t{}", pushed.len()), &next.manifest).await;
        pushed.push(next);
        assert!(pushed.len() < 40, "the disk is never full");
    };
    assert_eq!(refused.0, 413);
    assert!(refused.1.contains("the disk of the registry is full"), "{}", refused.1);
    pull(&client, &first).await;

    // Somebody else takes the rest.
    let other = disk.0.path().join("other");
    assert!(!succeeds(
        Command::new("dd").args(["if=/dev/zero", "bs=1M"]).arg(format!("of={}", other.display()))
    ));
    assert!(refusal(&client, &image(99)).await.is_some());
    pull(&client, &first).await;
    std::fs::remove_file(other).unwrap();

    for image in &pushed[1..] {
        let path = format!("/v2/app/manifests/{}", image.manifest.digest);
        wait::until("nothing can be deleted", async || client.delete(&path).send().await.status == 202).await;
    }
    collect(&node.data());
    assert_eq!(std::fs::read_dir(node.data().join("store/uploads")).unwrap().count(), 0, "nothing half done");
    client.push_image("app", Some("again"), &image(100)).await;
    pull(&client, &first).await;
}

#[test]
fn docker_and_podman_say_what_is_full_and_push_again_when_there_is_room() {
    const BUILT: [&str; 2] = ["built/docker:v1", "localhost/built/podman:v1"];
    let disk = SmallDisk::new("128m");
    let config = disk.0.path().join("dockless.toml");
    // By default more of a disk is kept free than this one has.
    let text = "[storage]\nreserve = '1MiB'\n[[storage.quotas]]\nrepositories = 'small/**'\nbytes = '1MiB'\n";
    std::fs::write(&config, text).unwrap();
    let environment = vec![("DOCKLESS_CONFIG".to_owned(), config.display().to_string())];
    let node = Node::within(disk.0.clone(), &Options { environment, ..Options::default() });
    let engines = Engines::start(&BUILT);
    let names = |space: &str| ["docker", "podman"].map(|name| node.image(&format!("{space}/{name}:v1")));
    let refused = |space: &str, why: &str| {
        for output in engines.push(&BUILT, &names(space)) {
            contains_all(&output.fails(), &[why]);
        }
        assert_eq!(node.get(&format!("/v2/{space}/docker/manifests/v1")).status, 404, "nothing was tagged");
        // After one refusal docker breaks off its other uploads, which stay so that they can be resumed.
        let log = node.log();
        let is_refusal = |line: &&str| line.contains("status=403") || line.contains("status=413");
        let refusals = String::from_iter(log.lines().filter(is_refusal));
        assert!(refusals.contains(&format!("/v2/{space}/podman/blobs/uploads/")), "{log}");
        for upload in std::fs::read_dir(node.data().join("store/uploads")).unwrap() {
            let id = upload.unwrap().file_name().into_string().unwrap();
            assert!(!refusals.contains(&id), "the refused upload {id} has stayed");
        }
    };
    refused("small", "the quota of small/** is used up");

    // Both begin to push, and the disk is full before they end.
    let other = fill(&disk, 3 << 20);
    refused("large", "the disk of the registry is full");
    std::fs::remove_file(other).unwrap();
    for output in engines.push(&BUILT, &names("large")) {
        output.ok();
    }
    fill(&disk, 0);
    engines.pull(&names("large"));
}

#[test]
fn a_rollout_reaches_all_members_although_the_disk_of_one_fills() {
    let first = free_port();
    let options = |port: u16, (name, value): (&str, &str)| {
        let mut environment = environment(port, first);
        environment.push((name.to_owned(), value.to_owned()));
        Options { environment, ..Options::default() }
    };
    let (disk, reserve) = (SmallDisk::new("128m"), ("DOCKLESS_STORAGE_RESERVE", "1MiB"));
    let source = Node::with(&options(first, ("DOCKLESS_SWARM_UPLOAD_LIMIT", "4MiB")));
    let pullers = [
        Node::within(disk.0.clone(), &options(free_port(), reserve)),
        Node::with(&options(free_port(), reserve)),
    ];
    until("the members are connected", || pullers.iter().all(|node| connected(node) == 2));
    // The disk fills during the first layer, and is full before the second.
    let image = ImageBuilder::new(1).layers(2, 12 << 20).build();
    source.block_on(source.client().push_image("app", Some("v1"), &image));
    std::thread::scope(|scope| {
        for node in &pullers {
            scope.spawn(|| {
                node.get("/v2/app/manifests/v1").expect(200);
                node.block_on(pull(node.client(), &image));
            });
        }
        until("pieces arrive", || received_in_all(&pullers[0]) > 1 << 20);
        // Unlike `fill`, this cannot fail because the node writes at the same time.
        let mut other = std::fs::File::create(disk.0.path().join("other")).unwrap();
        let error = std::io::copy(&mut std::io::repeat(1), &mut other).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
    });
}

/// Leaves only so many bytes of a disk free.
fn fill(disk: &SmallDisk, left: u64) -> PathBuf {
    let path = disk.0.path().join("other");
    let attempt = |_| {
        let free = rustix::fs::statvfs(disk.0.path()).unwrap();
        let taken = (free.f_bavail * free.f_frsize).saturating_sub(left);
        succeeds(Command::new("fallocate").arg("--length").arg(taken.to_string()).arg(&path))
    };
    // The node may write between the measurement and the allocation.
    assert!((0..5).any(attempt));
    path
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "fills the disk of a real process")]
async fn a_full_disk_is_a_problem_until_it_has_room() {
    let disk = SmallDisk::new("128m");
    let environment = vec![("DOCKLESS_STORAGE_RESERVE".to_owned(), "64MiB".to_owned())];
    let node = Process::start_in(disk.0.clone(), &Options { environment, ..Options::default() });
    std::fs::write(disk.0.path().join("other"), vec![1; 64 << 20]).unwrap();
    node.problems().show("disk", "changes", "free").await;
    std::fs::remove_file(disk.0.path().join("other")).unwrap();
    node.problems().clear("disk").await;
}
