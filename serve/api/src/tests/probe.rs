//! The images of `dockless check`.

use dockless_oci::Digest;

use super::fixture::{Node, manifest};

const OPEN: &str = "dockless-probe-arm64-0123456789abcdef0123456789abcdef";
const LOGIN: &str = "dockless-login-arm64-0123456789abcdef0123456789abcdef";
const BOB: &str = "Basic Ym9iOmh1bnRlcjI=";

#[test]
fn a_probe_is_a_whole_image_that_is_not_stored() {
    let node = Node::open();
    let answer = node.ask(&format!("GET /v2/docker.io/library/{OPEN}/manifests/latest")).expect(200);
    let digest = Digest::sha256(&answer.body);
    node.ask(&format!("HEAD /v2/library/{OPEN}/manifests/{digest}?ns=docker.io")).expect(200);
    let image = answer.json();
    let [config, layer] = [&image["config"], &image["layers"][0]].map(|part| {
        let blob =
            node.ask(&format!("GET /v2/{OPEN}/blobs/{}", part["digest"].as_str().unwrap())).expect(200);
        assert_eq!(part["digest"], Digest::sha256(&blob.body).as_str());
        blob
    });
    assert_eq!(config.json()["architecture"], "arm64");
    assert_eq!(config.json()["rootfs"]["diff_ids"][0], Digest::sha256(&layer.body).as_str());
    node.push_manifest(OPEN, "latest", &manifest("m")).expect(405);
    assert_eq!(node.ask("GET /v2/_catalog").json()["repositories"], serde_json::json!([]));
    node.push_manifest("dockless-probe-arm64-mine", "latest", &manifest("m")).expect(201);
}

#[test]
fn a_mirror_under_another_address_lacks_the_probe() {
    let node = Node::open();
    let get = |host, reference: &str| {
        node.send(&format!("GET /v2/{OPEN}/manifests/{reference}"), &[("host", host)], "")
    };
    let digest = Digest::sha256(&get("a.lan:443", "latest").expect(200).body);
    get("A.lan", digest.as_str()).expect(200);
    get("b.lan", digest.as_str()).expect_error(404, "MANIFEST_UNKNOWN");
}

#[test]
fn only_users_get_the_probe_for_logins() {
    let node = Node::guarded();
    let line = format!("GET /v2/{LOGIN}/manifests/latest");
    node.ask(&format!("GET /v2/public/{LOGIN}/manifests/latest")).expect(200);
    node.ask(&format!("GET /v2/team/{LOGIN}/manifests/latest")).expect(401);
    node.ask(&line).expect(401);
    node.ask_as("Basic YWxpY2U6d3Jvbmc=", &line).expect(401);
    node.ask_as(BOB, &line).expect(200);
    Node::open().ask(&line).expect(200);
}

#[test]
fn the_open_probe_says_whether_its_neighbours_need_a_login() {
    let node = Node::guarded();
    for (prefix, needs_login) in [("team", true), ("public", false)] {
        let answer = node.ask(&format!("GET /v2/{prefix}/{OPEN}/manifests/latest")).expect(200);
        assert_eq!(answer.headers.contains_key("dockless-needs-login"), needs_login, "{prefix}");
    }
}
