//! Seeded model tests with real processes: operator actions and faults, mixed with pushes, deletes and retention.
//!
//! The invariant: every acknowledged image that nobody deleted and no rule expired can be pulled whole, with its
//! platforms and signatures, and no status claims more replicas than the disks hold. A [`Mode`] supplies the nodes and
//! the operator actions. A failing test prints its seed and its steps.

mod accounts;
mod cluster;
mod image;
mod single;
mod swarm;

use std::path::Path;
use std::sync::Arc;

use dockless_runtime::simulation::Random;
use dockless_testkit::command::on;
use dockless_testkit::wait::eventually;
use dockless_testkit::{Client, Process};
use tempfile::TempDir;

use self::image::{ModelImage, send};

/// The retention rules of all nodes. `gc.grace` keeps its default, so that only the test starts collections.
const RULES: &str = r#"
[[gc.retention]]
repositories = "model/newest"
keep_newest = 2

[[gc.retention]]
repositories = "model/used"
keep_pulled_within = "14d"
"#;
const NEWEST: &str = "model/newest";
const NEWEST_KEPT: usize = 2;
const USED: &str = "model/used";

/// A single node, a swarm or a cluster.
trait Mode {
    /// The running nodes that clients may use; at least one.
    fn nodes(&self) -> Vec<&Process>;

    /// Performs an operator action or a fault. Afterwards the registry must become readable and writable by itself.
    async fn operate(&mut self, model: &mut Model);

    /// Compares the claimed replicas with the disks. Runs before the images are pulled, which may copy them.
    async fn check_replicas(&self, model: &Model);
}

/// What the registry must hold.
struct Model {
    random: Random,
    /// The acknowledged images that nobody deleted and no rule expired, oldest first.
    images: Vec<ModelImage>,
    deleted: Vec<ModelImage>,
    steps: Vec<String>,
    directory: TempDir,
}

impl Model {
    #[expect(clippy::disallowed_methods, reason = "the configuration file of real processes")]
    fn new(seed: u64) -> Self {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("rules.toml"), RULES).unwrap();
        let steps = vec![format!("seed {seed}")];
        Self { random: Random::new(seed), images: Vec::new(), deleted: Vec::new(), steps, directory }
    }

    /// The arguments with which every node must be started.
    fn arguments(&self) -> Vec<String> {
        vec!["--config".to_owned(), self.path("rules.toml")]
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).to_str().unwrap().to_owned()
    }

    /// Records a step for the output of a failing test.
    fn log(&mut self, step: impl Into<String>) {
        self.steps.push(step.into());
    }

    /// Runs rounds of client requests, an operator action and garbage collection, and checks the invariant after each.
    async fn run(&mut self, mode: &mut impl Mode, rounds: usize) {
        for _ in 0..rounds {
            for _ in 0..3 {
                if self.random.one_in(4) { self.delete(mode).await } else { self.push(mode).await }
            }
            mode.operate(self).await;
            if !self.random.one_in(3) {
                self.collect(mode).await;
            }
            mode.check_replicas(self).await;
            let client = self.client(mode);
            self.check(&client).await;
        }
    }

    fn client(&mut self, mode: &impl Mode) -> Client {
        self.random.pick(&mode.nodes()).client()
    }

    /// Pushes a new image, or one that was deleted.
    async fn push(&mut self, mode: &impl Mode) {
        let again = if self.random.one_in(3) { self.deleted.pop() } else { None };
        let image = again.unwrap_or_else(|| {
            let repository = *self.random.pick(&["model/a", "model/b", NEWEST, USED]);
            ModelImage::random(&mut self.random, repository)
        });
        let client = self.client(mode);
        self.log(format!("push {image} to {}, with {}", client.address(), image.parts()));
        image.push(&client).await;
        if image.repository == USED {
            let (client, method) = (self.client(mode), *self.random.pick(&["GET", "HEAD"]));
            let target = image.manifest_path(self.random.pick(&image.references()).as_str());
            self.log(format!("{method} {target} at {}", client.address()));
            send(client.request(method, &target), &[200]).await;
        }
        // An image whose tag moves stays available by its digest.
        for other in self.images.iter_mut().filter(|other| other.repository == image.repository) {
            other.tag.take_if(|tag| image.tag.as_ref() == Some(tag));
        }
        self.images.push(image);
        let is_counted = |image: &ModelImage| image.repository == NEWEST && image.tag.is_some();
        if self.images.iter().filter(|image| is_counted(image)).count() > NEWEST_KEPT {
            self.images.remove(self.images.iter().position(is_counted).unwrap());
        }
    }

    /// Deletes an image by its tag or its digest.
    async fn delete(&mut self, mode: &impl Mode) {
        if self.images.is_empty() {
            return;
        }
        let image = self.images.remove(self.random.below(self.images.len()));
        let tag = image.tag.as_deref().filter(|_| self.random.one_in(2));
        let target = image.manifest_path(tag.unwrap_or(image.top.digest.as_str()));
        let client = self.client(mode);
        self.log(format!("DELETE {target} at {}", client.address()));
        // 404 follows an attempt that took effect without being acknowledged.
        send(client.delete(&target), &[202, 404]).await;
        self.deleted.push(image);
    }

    /// Applies the retention rules and collects garbage on one node.
    async fn collect(&mut self, mode: &impl Mode) {
        let node = *self.random.pick(&mode.nodes());
        self.log(format!("gc --now at {}", node.address()));
        eventually(async || {
            let result = on(&node.data(), &["gc", "--now"]);
            if result.code == Some(0) { Ok(()) } else { Err(result.stderr) }
        })
        .await;
    }

    /// Pulls every image through one node.
    async fn check(&mut self, client: &Client) {
        self.log(format!("pull {} images from {}", self.images.len(), client.address()));
        for image in &self.images {
            eventually(async || image.pull(client).await.map_err(|error| format!("{image}: {error}"))).await;
        }
    }

    /// Writes or updates the backup `name` of a running node.
    fn back_up(&mut self, node: &Process, name: &str) {
        self.log(format!("back up {} as {name}", node.address()));
        on(&node.data(), &["backup", &self.path(name)]).expect(0);
    }

    /// Restores a backup into a new directory for [`Process::start_in`].
    fn restore(&mut self, name: &str) -> Arc<TempDir> {
        self.log(format!("restore {name}"));
        let directory = tempfile::tempdir().unwrap();
        on(&directory.path().join("data"), &["restore", &self.path(name)]).expect(0);
        Arc::new(directory)
    }

    /// Runs `fsck --repair` on the data directory of a stopped node; returns whether it found everything intact.
    fn repair(&mut self, data: &Path) -> bool {
        self.log("fsck --repair");
        on(data, &["fsck", "--repair"]).code == Some(0)
    }
}

impl Drop for Model {
    #[expect(clippy::print_stderr, reason = "the output of a failed test")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.steps.join("\n"));
        }
    }
}
