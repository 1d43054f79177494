//! The effects of settings.

use super::fixture::{Node, manifest};
use crate::{Handler, HandlerParts, NodeFacts, Settings, Telemetry};

fn proxied(settings: Settings, headers: &[(&str, &str)]) -> String {
    let node = Node::guarded_with(settings);
    let answer = node.send("GET /v2/", headers, "").expect(401);
    let challenge = answer.header("www-authenticate");
    challenge.strip_prefix("Bearer realm=\"").unwrap().split('"').next().unwrap().to_owned()
}

#[test]
fn the_realm_is_reachable_by_the_client() {
    let headers = [("x-forwarded-proto", "https"), ("x-forwarded-host", "registry.example.org")];
    assert_eq!(proxied(Settings::default(), &[]), "http://node.example:5000/v2/token");
    assert_eq!(proxied(Settings::default(), &headers), "https://node.example:5000/v2/token");
    let trusting = Settings { trusted_proxies: vec!["192.0.2.0/24".to_owned()], ..Settings::default() };
    assert_eq!(proxied(trusting, &headers), "https://registry.example.org/v2/token");
    let public = Settings { public_url: Some("https://p.example/r/".to_owned()), ..Settings::default() };
    assert_eq!(proxied(public, &headers), "https://p.example/r/v2/token");
}

#[test]
fn invalid_settings_are_named() {
    let check = |settings: Settings, key: &str| {
        let node = Node::open();
        let parts = HandlerParts {
            registry: node.handler.registry.clone(),
            access: node.handler.access.clone(),
            runtime: node.simulation.runtime(),
            settings,
            metrics: node.handler.registered.clone(),
            tls: None,
            facts: NodeFacts::default(),
            swarm: None,
            keys: None,
            telemetry: Telemetry::default(),
        };
        assert_eq!(Handler::new(parts).unwrap_err().key, key);
    };
    for url in ["registry.example.org", "https://", "ftp://x", "https://x\"y", "https://x?y"] {
        check(Settings { public_url: Some(url.to_owned()), ..Settings::default() }, "http.public_url");
    }
    for entry in ["proxy.example.org", "10.0.0.0/40", ""] {
        check(
            Settings { trusted_proxies: vec![entry.to_owned()], ..Settings::default() },
            "http.trusted_proxies",
        );
    }
}

#[test]
fn a_read_only_registry_only_serves_pulls() {
    let node = Node::with(dockless_registry::Settings::from(dockless_registry::StorageSettings {
        read_only: true,
        ..Default::default()
    }));
    node.push_manifest("a", "v1", &manifest("m")).expect_error(405, "UNSUPPORTED");
    node.ask("POST /v2/a/blobs/uploads/").expect_error(405, "UNSUPPORTED");
    node.ask("DELETE /v2/a/manifests/v1").expect_error(405, "UNSUPPORTED");
    node.ask("GET /v2/_catalog").expect(200);
    assert_eq!(node.ask("GET /readyz").expect(200).json()["ready"], true);
}
