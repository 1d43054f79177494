//! AppC: discovery, images as ACI, and pushes in the order of `acpush`.

use bytes::Bytes;
use dockless_legacy::formats::archive::{BLOCK_BYTES, END_BYTES, Entry, Kind, write_head};
use dockless_oci::Digest;
use dockless_trust::openpgp::{Keyring, SigningKey, Verifier};
use serde_json::{Value, json};

use super::fixture::{Node, OCI_MANIFEST};
use crate::{Protocols, Settings};

const ALICE: (&str, &str) = ("authorization", "Basic YWxpY2U6c2VjcmV0");
const BOB: (&str, &str) = ("authorization", "Basic Ym9iOmh1bnRlcjI=");

/// An archive of `(path, content)`; paths that end with a slash are directories.
fn archive(entries: &[(&str, &str)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (path, text) in entries {
        let kind = if path.ends_with('/') { Kind::Directory } else { Kind::File };
        let entry = Entry::new(path.trim_end_matches('/'), kind, 0o755, text.len() as u64);
        write_head(&entry, "", &mut bytes);
        bytes.extend_from_slice(text.as_bytes());
        bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
    }
    bytes.resize(bytes.len() + END_BYTES, 0);
    bytes
}

/// Pushes an image of two layers over `/v2`.
pub(super) fn push_image(node: &Node, name: &str, tag: &str) -> Vec<Vec<u8>> {
    let layers = vec![
        archive(&[("etc/", ""), ("etc/a", "old"), ("etc/b", "stays")]),
        archive(&[("etc/a", "new"), ("run", "program")]),
    ];
    let upload = |bytes: &[u8]| {
        let digest = Digest::sha256(bytes);
        let line = format!("POST /v2/{name}/blobs/uploads/?digest={digest}");
        node.send(&line, &[ALICE], bytes.to_vec()).expect(201);
        json!({ "mediaType": "application/vnd.oci.image.layer.v1.tar", "digest": digest, "size": bytes.len() })
    };
    let contents: Vec<Digest> = layers.iter().map(|layer| Digest::sha256(layer)).collect();
    let configuration = json!({
        "architecture": "amd64", "os": "linux", "config": { "Cmd": ["/run"] },
        "rootfs": { "type": "layers", "diff_ids": contents },
    });
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": OCI_MANIFEST,
        "config": upload(configuration.to_string().as_bytes()),
        "layers": layers.iter().map(|layer| upload(layer)).collect::<Vec<_>>(),
    });
    let line = format!("PUT /v2/{name}/manifests/{tag}");
    node.send(&line, &[ALICE, ("content-type", OCI_MANIFEST)], manifest.to_string()).expect(201);
    layers
}

/// The path of a URL of this node.
fn path(url: &str) -> &str {
    url.strip_prefix("http://node.example:5000").unwrap()
}

#[test]
fn discovery_names_the_addresses_of_an_image() {
    let node = Node::open();
    let page = node.ask("GET /team/app?ac-discovery=1").expect(200);
    assert_eq!(page.header("content-type"), "text/html; charset=utf-8");
    let page = String::from_utf8(page.body.to_vec()).unwrap();
    let file = "app-{version}-{os}-{arch}.{ext}";
    for (name, url) in [
        ("ac-discovery", format!("http://node.example:5000/appc/team/app/fetch/{file}")),
        ("ac-push-discovery", format!("http://node.example:5000/appc/team/app/push/{file}")),
        ("ac-discovery-pubkeys", "http://node.example:5000/pubkeys".to_owned()),
    ] {
        let tag = format!("<meta name=\"{name}\" content=\"node.example/team/app {url}\">");
        assert!(page.contains(&tag), "{page}");
    }
    let root = node.ask("GET /?ac-discovery=1").expect(200);
    let root = String::from_utf8(root.body.to_vec()).unwrap();
    assert!(
        root.contains("content=\"node.example http://node.example:5000/{name}-{version}-{os}-{arch}.{ext}\"")
    );
}

#[test]
fn a_docker_image_is_fetched_as_aci_with_a_signature() {
    let node = Node::open();
    push_image(&node, "team/my-app", "1.0-rc1");
    let line = "GET /appc/team/my-app/fetch/my-app-1.0-rc1-linux-amd64.aci";
    let aci = node.ask(line).expect(200);
    assert_eq!(aci.header("content-length"), aci.body.len().to_string());
    let text = String::from_utf8_lossy(&aci.body).into_owned();
    assert!(text.contains("\"name\":\"node.example/team/my-app\""));
    for (file, present) in [("rootfs/etc/a", true), ("new", true), ("stays", true), ("old", false)] {
        assert_eq!(text.contains(file), present, "{file}");
    }
    for again in [
        line,
        "GET /team/my-app-1.0-rc1-linux-amd64.aci",
        "GET /node.example/team/my-app-1.0-rc1-linux-amd64.aci",
    ] {
        assert_eq!(node.ask(again).expect(200).body, aci.body, "{again}");
    }
    node.send(line, &[("if-none-match", aci.header("etag"))], "").expect(304);
    let keys = node.ask("GET /pubkeys").expect(200);
    let keys = Keyring::read(std::str::from_utf8(&keys.body).unwrap()).unwrap();
    let signature = node.ask(&format!("{line}.asc")).expect(200);
    let check = |content: &[u8]| {
        let mut verifier = Verifier::new(&signature.body).unwrap();
        verifier.update(content);
        verifier.finish(&keys, u32::MAX)
    };
    assert_eq!(check(&aci.body), Ok(()));
    assert!(check(&aci.body[1..]).is_err());
    node.ask("GET /appc/team/my-app/fetch/my-app-1.0-rc1-linux-aarch64.aci").expect(404);
    node.ask("GET /appc/team/my-app/fetch/my-app-2-linux-amd64.aci").expect(404);
    node.ask("GET /appc/team/my-app/fetch/other-1.0-rc1-linux-amd64.aci").expect(404);
}

/// Sends an ACI as `acpush` does; returns the answer to the last request.
fn push(node: &Node, aci: &[u8], signature: &str) -> Value {
    let line = "POST /appc/team/app/push/app-1-linux-amd64.aci";
    let urls = node.send(line, &[ALICE], "").expect(200).json();
    assert_eq!((&urls["aci_push_version"], &urls["multipart"]), (&json!("0.0.1"), &json!(false)));
    let parts: [(&str, Bytes); 3] = [
        ("upload_manifest_url", Bytes::from_static(b"{}")),
        ("upload_signature_url", Bytes::from(signature.to_owned())),
        ("upload_aci_url", Bytes::from(aci.to_vec())),
    ];
    for (url, body) in parts {
        let answer = node.send(&format!("PUT {}", path(urls[url].as_str().unwrap())), &[ALICE], body);
        // The client takes both for success.
        assert!(matches!(answer.status.as_u16(), 200 | 400), "{}", answer.status);
    }
    let line = format!("POST {}", path(urls["completed_url"].as_str().unwrap()));
    node.send(&line, &[ALICE], r#"{"success":true}"#).expect(200).json()
}

fn sign(key: &SigningKey, content: &[u8]) -> String {
    let mut signer = key.begin(1).unwrap();
    signer.update(content).unwrap();
    signer.finish().unwrap()
}

#[test]
fn a_signed_aci_is_pushed_and_pulled_by_docker() {
    let node = Node::guarded();
    let manifest = json!({
        "acKind": "ImageManifest", "acVersion": "0.8.11", "name": "node.example/team/app",
        "labels": [{ "name": "version", "value": "1" }, { "name": "os", "value": "linux" }, { "name": "arch", "value": "amd64" }],
        "app": { "exec": ["/run"], "user": "0", "group": "0" },
    });
    let aci = archive(&[("manifest", &manifest.to_string()), ("rootfs/", ""), ("rootfs/run", "program")]);
    let key = SigningKey::generate([3; 32], "alice", 1).unwrap();
    let missing = push(&node, &aci, &sign(&key, &aci));
    assert!(missing["server_reason"].as_str().unwrap().contains("PUT /appc/team/pubkeys"), "{missing}");
    node.send("PUT /appc/team/pubkeys", &[BOB], key.public().unwrap()).expect(403);
    node.send("PUT /appc/team/pubkeys", &[ALICE], "no key").expect(400);
    node.send("PUT /appc/team/pubkeys", &[ALICE], key.public().unwrap()).expect(200);
    let fetch = "GET /appc/team/app/fetch/app-1-linux-amd64.aci";
    let other = SigningKey::generate([4; 32], "mallory", 1).unwrap();
    for signature in [sign(&other, &aci), sign(&key, b"other"), "no signature".to_owned()] {
        let refused = push(&node, &aci, &signature);
        assert_eq!(refused["success"], false);
        assert!(!refused["server_reason"].as_str().unwrap().is_empty());
        node.send(fetch, &[ALICE], "").expect(404);
    }
    assert_eq!(push(&node, &aci, &sign(&key, &aci)), json!({ "success": true }));
    let fetched = node.send(fetch, &[BOB], "").expect(200);
    assert_eq!(fetched.body, aci, "the image ID is a hash of these bytes");
    let renamed = node.send("GET /v2/team/app/manifests/1", &[BOB], "").expect(200);
    let kind = ("content-type", renamed.header("content-type"));
    node.send("PUT /v2/team/app/manifests/2", &[ALICE, kind], renamed.body.clone()).expect(201);
    let converted = node.send("GET /appc/team/app/fetch/app-2-linux-amd64.aci", &[BOB], "").expect(200);
    let converted = String::from_utf8_lossy(&converted.body);
    assert!(converted.contains("rootfs/run") && converted.contains(r#""value":"2""#));
    let manifest = node.send("GET /v2/team/app/manifests/1", &[BOB], "").expect(200).json();
    let configuration = manifest["config"]["digest"].as_str().unwrap();
    let configuration =
        node.send(&format!("GET /v2/team/app/blobs/{configuration}"), &[BOB], "").expect(200).json();
    assert_eq!(configuration["config"]["Cmd"], json!(["/run"]));
    assert_eq!(
        configuration["rootfs"]["diff_ids"].as_array().unwrap().len(),
        manifest["layers"].as_array().unwrap().len()
    );
}

#[test]
fn private_images_are_not_fetched_as_aci() {
    let node = Node::guarded();
    push_image(&node, "secret/app", "1");
    for file in ["app-1-linux-amd64.aci", "app-1-linux-amd64.aci.asc"] {
        for line in [format!("GET /appc/secret/app/fetch/{file}"), format!("GET /secret/{file}")] {
            node.ask(&line).expect(401);
            node.send(&line, &[BOB], "").expect(403);
            node.send(&line, &[ALICE], "").expect(200);
        }
    }
    node.send("POST /appc/secret/app/push/app-1-linux-amd64.aci", &[BOB], "").expect(403);
}

#[test]
fn appc_can_be_switched_off() {
    let protocols = Protocols { appc: false, ..Protocols::default() };
    let node = Node::guarded_with(Settings { protocols, ..Settings::default() });
    node.ask("GET /a/b?ac-discovery=1").expect(404);
    node.ask("GET /pubkeys").expect(404);
}
