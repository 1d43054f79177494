//! Signed files: `/app/v1` and `/image/v1`.

use dockless_legacy::formats::files::{Method, verify};
use dockless_oci::Digest;
use serde_json::json;

use super::fixture::Node;
use crate::{Protocols, Settings};

const ALICE: (&str, &str) = ("authorization", "Basic YWxpY2U6c2VjcmV0");
const BOB: (&str, &str) = ("authorization", "Basic Ym9iOmh1bnRlcjI=");
const RSA: (&str, &str) = ("dockyard-encrypt-method", "rsa");

/// The signed list of a repository, checked as a client does it.
fn list(node: &Node, root: &str) -> dockless_legacy::formats::files::Meta {
    let get = |path: &str| node.send(&format!("GET {root}/{path}"), &[ALICE], "").expect(200).body;
    let namespace = root.rsplit_once('/').unwrap().0;
    let key = node.send(&format!("GET {namespace}/pubkey"), &[ALICE], "").expect(200).body;
    verify(&get("meta"), &get("metasign"), std::str::from_utf8(&key).unwrap(), None).unwrap()
}

#[test]
fn files_are_pushed_listed_and_pulled_with_a_signed_list() {
    for root in ["/app/v1/team/tools", "/image/v1/team/tools"] {
        let node = Node::open();
        node.ask("GET /app/v1/team/pubkey").expect(404);
        let plain = vec![7; 300_000];
        node.send(
            &format!("PUT {root}/linux/amd64/appA"),
            &[("dockyard-encrypt-method", "none")],
            plain.clone(),
        )
        .expect(200);
        node.send(&format!("PUT {root}/linux/amd64/jar/appB/1.0"), &[RSA], plain.clone()).expect(200);
        let listed = node.ask(&format!("GET {root}/list")).expect(200).json();
        assert_eq!(listed["Content"], json!(["linux/amd64/appA", "linux/amd64/appB:1.0"]));
        let meta = list(&node, root);
        assert_eq!((meta.items[0].method, meta.items[1].method), (Method::None, Method::Rsa));
        for item in &meta.items {
            let stored = node.ask(&format!("GET {root}/{}", item.name)).expect(200).body;
            assert_eq!(Digest::sha256(&stored).hex(), item.sha256);
            assert_eq!(stored == plain, item.method == Method::None);
            assert!(item.method == Method::None || !stored.windows(100).any(|part| part == &plain[..100]));
            let decrypted = node.ask(&format!("GET {root}/{}?decrypt=1", item.name)).expect(200);
            assert_eq!(decrypted.body, plain);
        }
        let range =
            node.send(&format!("GET {root}/linux/amd64/appA"), &[("range", "bytes=0-9")], "").expect(206);
        assert_eq!(range.body.len(), 10);
        node.ask(&format!("DELETE {root}/linux/amd64/appA")).expect(200);
        node.ask(&format!("DELETE {root}/linux/amd64/appA")).expect(404);
        node.ask(&format!("GET {root}/linux/amd64/appA")).expect(404);
        let later = list(&node, root);
        assert_eq!(later.items.len(), 1);
        assert!(later.updated > meta.updated);
    }
}

#[test]
fn the_two_kinds_of_files_are_separate() {
    let node = Node::open();
    node.send("PUT /app/v1/a/b/linux/amd64/x", &[], "app").expect(200);
    node.send("PUT /image/v1/a/b/linux/amd64/x", &[], "image").expect(200);
    assert_eq!(node.ask("GET /app/v1/a/b/linux/amd64/x").expect(200).body, "app");
    assert_eq!(node.ask("GET /image/v1/a/b/linux/amd64/x").expect(200).body, "image");
    let found = node.ask("GET /app/v1/search?namespace=a").expect(200).json();
    assert_eq!(found["Content"], json!(["a/b/linux/amd64/x"]));
}

#[test]
fn wrong_requests_change_nothing() {
    let node = Node::open();
    let line = "PUT /app/v1/a/b/linux/amd64/x";
    let refused = node.send(line, &[("dockyard-encrypt-method", "aes")], "x").expect(400).json();
    assert!(refused["Error"].as_str().unwrap().contains("Dockyard-Encrypt-Method"), "{refused}");
    node.ask("GET /app/v1/a/b/meta").expect(404);
    node.ask("GET /app/v1/a/b/linux").expect(404);
    node.ask("PATCH /app/v1/a/b/linux/amd64/x").expect(405);
}

#[test]
fn private_files_need_the_right_to_pull() {
    let node = Node::guarded();
    node.send("PUT /app/v1/secret/tools/linux/amd64/x", &[ALICE, RSA], "secret").expect(200);
    for path in
        ["list", "meta", "metasign", "linux/amd64/x", "linux/amd64/x?decrypt=1", "linux/amd64/x/manifests"]
    {
        let line = format!("GET /app/v1/secret/tools/{path}");
        node.ask(&line).expect(401);
        node.send(&line, &[BOB], "").expect(403);
        node.send(&line, &[ALICE], "").expect(200);
    }
    node.send("PUT /app/v1/team/tools/linux/amd64/x", &[BOB], "x").expect(403);
    let found = node.send("GET /app/v1/search", &[ALICE], "").expect(200).json();
    assert_eq!(found["Content"], json!(["secret/tools/linux/amd64/x"]));
}

#[test]
fn signed_files_can_be_switched_off() {
    let protocols = Protocols { signed_files: false, ..Protocols::default() };
    let node = Node::guarded_with(Settings { protocols, ..Settings::default() });
    node.send("GET /app/v1/a/b/list", &[ALICE], "").expect_error(404, "UNSUPPORTED");
}
