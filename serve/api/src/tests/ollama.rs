//! The whole URLs that ollama needs, and its login with a key.

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dockless_oci::Digest;
use serde_json::json;

use super::fixture::{Answer, Node};

const OLLAMA: (&str, &str) = ("user-agent", "ollama/0.24.0 (amd64 linux)");

/// The `Authorization` of alice.
const ALICE: (&str, &str) = ("authorization", "Basic YWxpY2U6c2VjcmV0");

const SCOPE: &str = "scope=repository:carol/tiny:pull";

fn public(pair: &Ed25519KeyPair) -> String {
    STANDARD.encode([&b"\0\0\0\x0bssh-ed25519\0\0\0\x20"[..], pair.public_key().as_ref()].concat())
}

/// Asks `host` for a token, with a signature for `signed_host` that is `age_s` old.
fn log_in(node: &Node, pair: &Ed25519KeyPair, (host, signed_host): (&str, &str), age_s: u64) -> Answer {
    let time = (node.simulation.runtime().clock.unix_ms() / 1000).abs_diff(age_s);
    let target = format!("/v2/token?nonce=1&{SCOPE}&ts={time}");
    let message = format!("GET,http://{signed_host}{target},{}", STANDARD.encode(Digest::sha256(b"").hex()));
    let signed = format!("{}:{}", public(pair), STANDARD.encode(pair.sign(message.as_bytes())));
    node.send(&format!("GET {target}"), &[OLLAMA, ("host", host), ("authorization", &signed)], "")
}

#[test]
fn only_ollama_gets_whole_urls() {
    let node = Node::open();
    let digest = node.push_blob("ml/tiny", b"weights");
    for line in ["POST /v2/ml/tiny/blobs/uploads/".to_owned(), format!("GET /v2/ml/tiny/blobs/{digest}")] {
        let location = |headers: &[(&str, &str)]| node.send(&line, headers, "").header("location").to_owned();
        assert!(location(&[OLLAMA]).starts_with("http://node.example:5000/v2/ml/tiny/blobs/"), "{line}");
        assert!(!location(&[]).contains("://"), "{line}");
    }
}

#[test]
fn a_key_logs_in_only_with_a_fresh_signature_for_this_node() {
    let access = dockless_registry::access::Settings {
        accounts: true,
        administrators: vec!["alice".to_owned()],
        ..Default::default()
    };
    let own = "node.example:5000";
    let node = Node::guarded_by_with(
        access,
        crate::Settings { allowed_hosts: vec!["node.example".to_owned()], ..Default::default() },
    );
    let [known, unknown] = [1, 2].map(|seed| Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap());
    node.send("POST /api/v1/users", &[ALICE], json!({ "name": "carol" }).to_string()).expect(200);
    let add = |name: &str, key: &str| {
        node.send(
            "POST /api/v1/tokens",
            &[ALICE],
            json!({ "owner": "carol", "name": name, "key": key }).to_string(),
        )
    };
    add("typo", "ssh-rsa AAAA").expect(400);
    let made = add("ollama", &format!("ssh-ed25519 {} a comment", public(&known))).expect(200).json();
    assert!(made["token"].is_null() && made["signing_secret"].is_null(), "{made}");
    add("again", &public(&known)).expect(409);

    log_in(&node, &unknown, (own, own), 0).expect(403);
    log_in(&node, &known, (own, own), 3600).expect(403);
    for host in [own, "other.example", "127.0.0.1:5000"] {
        let signed_host = if host == own { "other.example" } else { host };
        log_in(&node, &known, (host, signed_host), 0).expect(403);
    }
    let bearer = format!(
        "Bearer {}",
        log_in(&node, &known, (own, own), 0).expect(200).json()["token"].as_str().unwrap()
    );

    let digest = Digest::sha256(b"weights");
    node.send(&format!("POST /v2/carol/tiny/blobs/uploads/?digest={digest}"), &[ALICE], "weights")
        .expect(201);
    let path = format!("/v2/carol/tiny/blobs/{digest}");
    let first = node.send(&format!("GET {path}"), &[OLLAMA, ("authorization", &bearer)], "").expect(200);
    let download =
        format!("GET {}", first.header("location").strip_prefix("http://node.example:5000").unwrap());
    assert_eq!(node.ask(&download).expect(200).body, "weights");
    node.ask(&format!("GET {path}")).expect(401);
    node.ask(&download.replace(&format!("blobs/{digest}"), "tags/list")).expect(401);
    // The link opens only this blob, and is no login.
    let other = Digest::sha256(b"other");
    node.send(&format!("POST /v2/carol/tiny/blobs/uploads/?digest={other}"), &[ALICE], "other").expect(201);
    node.ask(&download.replace(digest.as_str(), other.as_str())).expect(401);
    let link = download.split_once("?token=").unwrap().1;
    node.ask_as(&format!("Bearer {link}"), "GET /v2/carol/tiny/tags/list").expect(401);
    node.send(&format!("DELETE /api/v1/tokens/{}", made["id"].as_str().unwrap()), &[ALICE], "").expect(200);
    node.ask(&download).expect(401);
}
