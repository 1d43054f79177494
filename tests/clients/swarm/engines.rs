//! Images that exist only in the docker of one node.

use super::members::{Swarm, received};
use crate::inside::tool::contains_all;
use crate::inside::{Dockerd, Node, Sandbox};

fn list(node: &Node, target: &str, name: &str) -> Vec<String> {
    let answer = node.get(target);
    let list = if answer.status == 404 { serde_json::Value::Null } else { answer.expect(200).json() };
    let names = list[name].as_array().cloned().unwrap_or_default();
    names.iter().map(|name| name.as_str().unwrap().to_owned()).collect()
}

#[test]
fn members_pull_images_of_docker_if_a_node_offers_them() {
    let (sandbox, other_room) = (Sandbox::new(), Sandbox::new());
    let (engine, other) = (Dockerd::start(&sandbox, None), Dockerd::start(&other_room, None));
    engine.build(&sandbox, "team/app:1", 3);
    engine.docker(&sandbox).words("tag team/app:1 private/app:1").ok();
    let config = sandbox.write("offers.toml", "swarm.engines = ['team/**']\n").display().to_string();
    let serve = ["--engine".to_owned(), engine.host().to_owned()].to_vec();
    // The second node has the same engine but does not offer its images, which is the default.
    let offers = [serve.clone(), vec!["--config".to_owned(), config]].concat();
    let swarm = Swarm::with(&[offers, serve, Vec::new()]);
    let there = &swarm[2];

    assert_eq!(list(there, "/v2/_catalog", "repositories"), ["team/app"]);
    assert_eq!(list(there, "/v2/team/app/tags/list", "tags"), ["1"]);
    assert_eq!(list(there, "/v2/private/app/tags/list", "tags"), [""; 0]);

    let image = there.image("team/app:1");
    other.docker(&other_room).words("pull").arg(&image).ok();
    let id = |engine: &Dockerd, sandbox: &Sandbox, image: &str| {
        engine.docker(sandbox).words("image inspect --format {{.Id}}").arg(image).ok()
    };
    assert_eq!(id(&other, &other_room, &image), id(&engine, &sandbox, "team/app:1"), "the images differ");
    let (digest, _) = there.manifest("team/app", "1");

    let by_tag = there.image("private/app:1");
    let by_digest = there.image(&format!("private/app@{digest}"));
    for image in [by_tag, by_digest] {
        let output = other.docker(&other_room).words("pull").arg(image).fails();
        contains_all(&output, &["not found"]);
    }

    // The next pull gets a newer image with the same tag.
    engine.build(&sandbox, "team/app:1", 4);
    other.docker(&other_room).words("pull").arg(&image).ok();
    assert_eq!(
        id(&other, &other_room, &image),
        id(&engine, &sandbox, "team/app:1"),
        "the older image was pulled"
    );
}

/// A member with a docker of its own, all of whose images it offers.
struct Builder {
    docker: Dockerd,
    sandbox: Sandbox,
}

impl Builder {
    fn new() -> Self {
        let sandbox = Sandbox::new();
        Self { docker: Dockerd::start(&sandbox, None), sandbox }
    }

    fn classic() -> Self {
        let sandbox = Sandbox::new();
        Self { docker: Dockerd::classic(&sandbox), sandbox }
    }

    fn arguments(&self) -> Vec<String> {
        let config = self.sandbox.write("offers.toml", "swarm.engines = ['**']\n").display().to_string();
        ["--engine", self.docker.host(), "--config", &config].map(str::to_owned).to_vec()
    }

    fn id(&self, image: &str) -> String {
        self.docker.docker(&self.sandbox).words("image inspect --format {{.Id}}").arg(image).ok()
    }

    /// Builds `app:latest`, and returns its id.
    fn build(&self, seed: u64) -> String {
        self.docker.build(&self.sandbox, "app", seed);
        self.id("app")
    }

    /// Pulls `app:latest`, and returns its id.
    fn pull(&self, node: &Node) -> String {
        self.docker.docker(&self.sandbox).words("pull").arg(node.image("app")).ok();
        self.id(&node.image("app"))
    }
}

#[test]
fn the_latest_build_wins_and_a_pulled_copy_never_answers() {
    let builders = [Builder::new(), Builder::new()];
    let swarm = Swarm::with(&builders.each_ref().map(Builder::arguments));
    for (seed, builder) in [(1, 0), (2, 0), (3, 1), (4, 0)] {
        let built = builders[builder].build(seed);
        for (puller, node) in builders.iter().zip(swarm.iter()) {
            assert_eq!(puller.pull(node), built, "build {seed}");
        }
    }
    for builder in &builders {
        builder.docker.docker(&builder.sandbox).words("rmi app").ok();
    }
    for node in swarm.iter() {
        node.get("/v2/app/manifests/latest").expect_error(404, "MANIFEST_UNKNOWN");
    }
}

#[test]
fn a_build_of_the_classic_store_travels_compressed_and_outlasts_its_machine() {
    let (builder, visitor) = (Builder::classic(), Builder::classic());
    let built = builder.build(1);
    let mut swarm = Swarm::with(&[Vec::new(), Vec::new(), builder.arguments()]);
    let size = builder.docker.docker(&builder.sandbox).words("image inspect --format {{.Size}} app").ok();
    let bytes = received(&swarm[0], || assert_eq!(visitor.pull(&swarm[0]), built));
    // Most of the image is random, but busybox shrinks by a megabyte.
    assert!(bytes + 500_000 < size.trim().parse().unwrap(), "{bytes} of {size}");
    swarm.keep_first(2);
    for node in swarm.iter() {
        visitor.docker.empty(&visitor.sandbox);
        assert_eq!(visitor.pull(node), built);
    }
}
