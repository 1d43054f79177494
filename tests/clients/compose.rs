//! `deploy/compose.yaml` with docker-compose: a node in a container, and one that serves the images of that docker.

use std::fs;

use crate::image;
use crate::inside::Sandbox;
use crate::inside::network::Network;
use crate::inside::tool::contains_all;

#[test]
#[ignore = "long: needs a build as it ships"]
fn the_compose_file_starts_a_registry() {
    let (network, sandbox) = (Network::new(), Sandbox::new());
    let engine = image::routed(&sandbox, &network);
    let docker = |words: &str| engine.docker(&sandbox).words(words);
    docker("load --quiet --input").arg(image::archive()).ok();
    engine.build(&sandbox, "you/app:1", 7);
    let text = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/compose.yaml")).unwrap();
    let file = sandbox.write("compose.yaml", &text);
    let compose = |words: &str| {
        let compose = sandbox.tool("docker-compose").env("DOCKER_HOST", engine.host());
        compose.arg("--file").arg(&file).words("--project-name registry").words(words)
    };
    let node = |words: &str| compose("exec -T dockless dockless").words(words);
    let start = || {
        compose("up --detach").ok();
        image::wait("ready", || node("healthcheck --ready"));
    };

    start();
    let image = "127.0.0.1:5000/you/app:1";
    docker("tag you/app:1").arg(image).ok();
    docker("push").arg(image).ok();
    docker("rmi").arg(image).ok();
    contains_all(&docker("pull").arg(image).ok(), &["Downloaded newer image"]);

    // The comment of the file that shares docker's socket.
    let shared = text
        .replace("#- /var/run/docker.sock", &format!("- {}", engine.host().trim_start_matches("unix://")));
    assert_ne!(shared, text);
    fs::write(&file, shared).unwrap();
    start();
    contains_all(&node("engines").ok(), &["answers", "docker 20.10"]);
    contains_all(&node("ls").ok(), &["you/app"]);
    compose("down --volumes").ok();
}
