//! A machine with docker, and a node that serves its images.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use dockless_oci::Digest;
use dockless_testkit::process::Options;
use dockless_testkit::wait::blocking::eventually;
use serde_json::Value;

use crate::inside::layout::GREETING;
use crate::inside::tool::Tool;
use crate::inside::{Dockerd, DockerdOptions, ImageStore, Node, Sandbox};

/// A docker and its sandbox.
pub(super) struct Machine {
    pub(super) engine: Dockerd,
    pub(super) sandbox: Sandbox,
    store: ImageStore,
}

impl Machine {
    pub(super) fn new() -> Self {
        Self::with(&DockerdOptions::default())
    }

    pub(super) fn classic() -> Self {
        Self::with(&DockerdOptions { store: ImageStore::Classic, ..DockerdOptions::default() })
    }

    pub(super) fn with(options: &DockerdOptions<'_>) -> Self {
        let sandbox = Sandbox::new();
        Self { engine: Dockerd::with(&sandbox, options), sandbox, store: options.store }
    }

    /// Runs the docker client.
    pub(super) fn docker(&self, words: &str) -> Tool {
        self.engine.docker(&self.sandbox).words(words)
    }

    /// Builds an image that prints the greeting. Each seed gives another image.
    pub(super) fn build(&self, name: &str, seed: u64) {
        let context = self.sandbox.context(seed);
        let text = fs::read_to_string(context.join("Containerfile")).unwrap();
        self.build_in(&context, &text, name);
    }

    /// Builds an image with one more layer than another one.
    pub(super) fn build_on(&self, base: &str, name: &str, text: &str) {
        let context = self.sandbox.path("context-on");
        fs::create_dir_all(&context).unwrap();
        fs::write(context.join("more"), text).unwrap();
        self.build_in(&context, &format!("FROM {base}\nCOPY more /more\n"), name);
    }

    /// Builds a Containerfile. The image has no name if `name` is empty.
    pub(super) fn build_in(&self, context: &PathBuf, text: &str, name: &str) -> String {
        let file = context.join("Containerfile");
        fs::write(&file, text).unwrap();
        let build = self.docker("build --quiet --network none --file").arg(file);
        let build = if name.is_empty() { build } else { build.arg("--tag").arg(name) };
        build.arg(context).ok().trim().to_owned()
    }

    /// The id of an image.
    pub(super) fn id(&self, image: &str) -> String {
        self.docker("image inspect --format {{.Id}}").arg(image).ok().trim().to_owned()
    }

    /// Checks that a name is that of a served image. The two stores take different digests for its id.
    #[track_caller]
    pub(super) fn has(&self, image: &str, served: &ServedImage) {
        let expected = match self.store {
            ImageStore::Containerd => served.digest.as_str(),
            ImageStore::Classic => &served.config.0,
        };
        assert_eq!(self.id(image), expected, "{image}");
    }

    /// Runs an image and checks its output.
    pub(super) fn runs(&self, image: &str) {
        assert_eq!(self.docker("run --rm --network none").arg(image).ok().trim(), GREETING, "{image}");
    }

    /// The names in `docker images`, with repositories in the node's spelling. Images without a name are omitted.
    pub(super) fn listed(&self) -> BTreeSet<(String, String)> {
        let listed = self.docker("images --format {{.Repository}}|{{.Tag}}").ok();
        let rows = listed.lines().map(|line| line.split_once('|').unwrap());
        rows.filter(|(repository, _)| *repository != "<none>")
            .map(|(repository, tag)| (repository.replacen(':', "_", 1), tag.to_owned()))
            .collect()
    }
}

/// A node with these engines.
pub(super) fn serve(engines: &[&str], further: &[&str]) -> Node {
    Node::with(&options(engines, further))
}

/// The options for a node with these engines.
pub(super) fn options(engines: &[&str], further: &[&str]) -> Options {
    let mut arguments: Vec<String> = further.iter().map(|text| (*text).to_owned()).collect();
    arguments.extend(engines.iter().flat_map(|engine| ["--engine".to_owned(), (*engine).to_owned()]));
    Options { arguments, ..Options::default() }
}

/// An image as served by a node: the digest of the manifest or index, and the config and layers with their sizes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ServedImage {
    pub(super) digest: Digest,
    /// The same, or that of the image in the index.
    pub(super) manifest: Digest,
    pub(super) config: (String, u64),
    pub(super) layers: Vec<(String, u64)>,
}

impl ServedImage {
    #[track_caller]
    pub(super) fn of(node: &Node, repository: &str, reference: &str) -> Self {
        let (digest, bytes) = node.manifest(repository, reference);
        let manifest: Value = serde_json::from_slice(&bytes).unwrap();
        // BuildKit makes an index of the image and its attestation.
        if let Some(image) = manifest["manifests"][0]["digest"].as_str() {
            return Self { digest, ..Self::of(node, repository, image) };
        }
        let part =
            |value: &Value| (value["digest"].as_str().unwrap().to_owned(), value["size"].as_u64().unwrap());
        let layers = manifest["layers"].as_array().unwrap().iter().map(part).collect();
        Self { manifest: digest.clone(), digest, config: part(&manifest["config"]), layers }
    }

    /// The total size of the config and the layers.
    pub(super) fn total(&self) -> u64 {
        self.config.1 + self.layers.iter().map(|(_, size)| size).sum::<u64>()
    }
}

/// Repeats `look` until it returns a value. Also returns the time that it took.
#[track_caller]
pub(crate) fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> (T, Duration) {
    let began = Instant::now();
    (eventually(|| look().ok_or_else(|| what.to_owned())), began.elapsed())
}

/// The tags of a repository in the node's list.
#[track_caller]
pub(super) fn tags(node: &Node, repository: &str) -> Vec<String> {
    strings(&node.get(&format!("/v2/{repository}/tags/list")).expect(200).json()["tags"])
}

/// The repositories in the node's list.
#[track_caller]
pub(super) fn repositories(node: &Node) -> Vec<String> {
    strings(&node.get("/v2/_catalog").expect(200).json()["repositories"])
}

fn strings(list: &Value) -> Vec<String> {
    list.as_array().unwrap().iter().map(|value| value.as_str().unwrap().to_owned()).collect()
}
