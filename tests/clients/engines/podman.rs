//! podman's service as an engine.

use super::machine::{Machine, ServedImage, repositories, serve, tags};
use crate::inside::tool::contains_all;
use crate::inside::{PodmanService, Sandbox};

#[test]
fn images_of_podman_are_pulled_by_full_and_short_names() {
    pulled(&Sandbox::new(), "podman 4.3");
}

#[test]
fn images_of_podman_5_are_pulled_by_full_and_short_names() {
    pulled(&Sandbox::trixie(), "podman 5");
}

#[test]
fn the_matching_platform_of_a_podman_manifest_is_pulled() {
    several(&Sandbox::new());
}

#[test]
fn the_matching_platform_of_a_podman_5_manifest_is_pulled() {
    several(&Sandbox::trixie());
}

/// Builds an image for two platforms with podman and pulls it.
fn several(sandbox: &Sandbox) {
    let service = PodmanService::start(sandbox);
    let node = serve(&[&service.address()], &[]);
    sandbox.podman().words("manifest create team/app:1").ok();
    for (seed, platform) in [(5, "linux/amd64"), (6, "linux/arm64")] {
        let build = sandbox.podman().words("build --quiet --manifest team/app:1 --platform").arg(platform);
        build.arg(sandbox.context(seed)).ok();
    }
    assert_eq!(
        (repositories(&node), tags(&node, "team/app")),
        (vec!["team/app".to_owned()], vec!["1".to_owned()])
    );
    let (digest, bytes) = node.manifest("team/app", "1");
    let index: serde_json::Value = serde_json::from_slice(&bytes).unwrap();
    assert_eq!(node.manifest("team/app", digest.as_str()), (digest, bytes));
    let client = Sandbox::new();
    for (entry, machine) in index["manifests"].as_array().unwrap().iter().zip(["amd64", "arm64"]) {
        let shown = ServedImage::of(&node, "team/app", entry["digest"].as_str().unwrap());
        let pull = client.podman().words("pull --quiet --tls-verify=false --arch").arg(machine);
        let pulled = node.sends(shown.total(), || pull.arg(node.image("team/app:1")).ok());
        assert_eq!(format!("sha256:{}", pulled.trim()), shown.config.0, "{machine}");
        client.podman().words("rmi --all --force").ok();
    }
}

/// Pulls images of podman, which must report this version.
fn pulled(sandbox: &Sandbox, version: &str) {
    let service = PodmanService::start(sandbox);
    let node = serve(&[&service.address()], &[]);
    assert_eq!(repositories(&node), [""; 0]);
    sandbox.podman().words("build --quiet --tag app:1").arg(sandbox.context(3)).ok();
    sandbox.podman().words("tag localhost/app:1 ghcr.io/x/y:2").ok();
    assert_eq!(repositories(&node), ["app", "ghcr.io/x/y"]);
    assert_eq!(tags(&node, "app"), ["1"]);
    let shown = ServedImage::of(&node, "app", "1");
    for name in ["localhost/app", "library/app"] {
        assert_eq!(ServedImage::of(&node, name, "1"), shown, "{name}");
    }
    assert_eq!(ServedImage::of(&node, "ghcr.io/x/y", "2"), shown);
    let id = sandbox.podman().words("image inspect --format {{.Id}} app:1").ok();
    assert_eq!(shown.config.0, format!("sha256:{}", id.trim()));
    let engines = node.command("engines").ok();
    contains_all(&engines, &[version, "overlay", "answers"]);
    assert!(!engines.contains("exported"), "layers are not read in place:\n{engines}");

    let client = Sandbox::new();
    let folder = client.path("copy");
    let copy = client.tool("skopeo").words("copy --preserve-digests --src-tls-verify=false");
    let copy = copy.arg(format!("docker://{}", node.image("app:1"))).arg(format!("dir:{}", folder.display()));
    node.sends(shown.total(), || copy.ok());
    let other = Machine::new();
    let image = node.image("ghcr.io/x/y:2");
    node.sends(shown.total(), || other.docker("pull").arg(&image).ok());
    other.has(&image, &shown);
    other.runs(&image);
    let image = node.image(&format!("app@{}", shown.digest));
    client.podman().words("pull --quiet --tls-verify=false").arg(&image).ok();
    let pulled = client.podman().words("image inspect --format {{.Digest}}").arg(&image).ok();
    assert_eq!(pulled.trim(), shown.digest.as_str());

    sandbox.podman().words("rmi app:1").ok();
    node.get("/v2/app/manifests/1").expect_error(404, "MANIFEST_UNKNOWN");
    assert_eq!(repositories(&node), ["ghcr.io/x/y"]);
}
