//! Artifacts that refer to an image, and deletions, as seen by all nodes.

use std::fs;

use dockless_testkit::wait::blocking::until;
use serde_json::Value;

use super::members::Swarm;
use crate::inside::tool::contains_all;
use crate::inside::{Flavour, Layout, Sandbox};

#[test]
fn referrers_are_found_from_another_node() {
    let (swarm, sandbox) = (Swarm::of(8), Sandbox::new());
    let (here, there) = (&swarm[0], &swarm[7]);
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("1", Flavour::Oci, 0);
    here.push("you/app", "1", &layout, &stored);
    sandbox.write("sbom.json", "what is in it");
    let attach = "attach --plain-http --artifact-type application/vnd.example.sbom";
    let image = here.image("you/app:1");
    sandbox.tool("oras").words(attach).arg(image).arg("sbom.json:text/plain").ok();

    let image = there.image("you/app:1");
    let found = sandbox.tool("oras").words("discover --plain-http --format json").arg(image).ok();
    let found: Value = serde_json::from_str(&found).unwrap();
    assert_eq!(found["manifests"][0]["artifactType"], "application/vnd.example.sbom", "{found:#}");
    let digest = found["manifests"][0]["digest"].as_str().unwrap();
    let artifact = there.image(&format!("you/app@{digest}"));
    sandbox.tool("oras").words("pull --plain-http --output pulled").arg(artifact).ok();
    assert_eq!(fs::read_to_string(sandbox.path("pulled/sbom.json")).unwrap(), "what is in it");
}

#[test]
fn an_image_deleted_on_one_node_is_gone_from_all() {
    let (swarm, sandbox) = (Swarm::of(3), Sandbox::new());
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("1", Flavour::Oci, 0);
    swarm[0].push("you/app", "1", &layout, &stored);
    swarm[0].push("you/app", "2", &layout, &stored);
    let skopeo =
        |words: &str, image: String| sandbox.tool("skopeo").words(words).arg(format!("docker://{image}"));
    let inspect = "inspect --raw --tls-verify=false";
    for node in swarm.iter() {
        skopeo(inspect, node.image("you/app:1")).ok();
    }
    // skopeo deletes by digest, which removes all tags.
    skopeo("delete --tls-verify=false", swarm[1].image("you/app:1")).ok();
    for node in swarm.iter() {
        for tag in ["1", "2"] {
            let printed = skopeo(inspect, node.image(&format!("you/app:{tag}"))).fails();
            contains_all(&printed, &["manifest unknown"]);
        }
        let by_digest = format!("/v2/you/app/manifests/{}", stored.digest);
        until("the manifest is deleted", || node.get(&by_digest).status == 404);
    }
}
