//! Requests that web pages cause.

use dockless_common::connection::Peer;

use super::fixture::{Node, manifest};
use crate::Settings;

const UI: &str = "https://ui.example.org";

#[test]
fn other_sites_change_nothing_on_any_protocol() {
    let node = Node::open();
    node.push_blob("app", b"{}");
    node.push_manifest("app", "1", &manifest("one")).expect(201);
    for line in [
        "POST /api/v1/prune",
        "POST /v2/app/blobs/uploads/",
        "DELETE /v2/app/manifests/1",
        "DELETE /v1/repositories/app/tags/1",
        "PUT /appc/app/pubkeys",
        "POST /delete",
        "OPTIONS /v2/",
    ] {
        // The second origin is the request's own host, as after DNS rebinding.
        for origin in ["http://other.test", "http://node.example:5000"] {
            node.send(line, &[("origin", origin)], r#"{"repository":"app"}"#).expect_error(403, "DENIED");
        }
    }
    let get = |mode| {
        node.send(
            "GET /v2/app/manifests/1",
            &[("sec-fetch-site", "cross-site"), ("sec-fetch-mode", mode)],
            "",
        )
    };
    get("no-cors").expect(403);
    assert_eq!(get("navigate").expect(200).header("content-security-policy"), "sandbox");
}

#[test]
fn the_host_is_checked_where_anonymous_callers_may_write() {
    let get =
        |settings| Node::guarded_with(settings).send("GET /login", &[("user-agent", "Mozilla/5.0")], "");
    let writable = Settings { anonymous_writes: true, ..Settings::default() };
    get(Settings::default()).expect(200);
    get(writable.clone()).expect(403);
    get(Settings { allowed_hosts: vec!["node.example".to_owned()], ..writable.clone() }).expect(200);
    get(Settings { public_url: Some("http://node.example/".to_owned()), ..writable.clone() }).expect(200);
    get(Settings { trusted_proxies: vec!["192.0.2.1".to_owned()], ..writable }).expect(200);
}

#[test]
fn an_allowed_origin_reaches_the_apis_but_not_the_console() {
    let node = Node::guarded_with(Settings { allowed_origins: vec![UI.to_owned()], ..Settings::default() });
    let headers = [("origin", UI), ("access-control-request-headers", "authorization")];
    let preflight = node.send("OPTIONS /v2/app/manifests/1", &headers, "").expect(204);
    assert_eq!(preflight.header("access-control-allow-headers"), "authorization");
    let challenge = node.send("DELETE /v2/app/manifests/1", &headers, "").expect(401);
    assert_eq!(challenge.header("access-control-allow-origin"), UI);
    assert!(challenge.header("access-control-expose-headers").contains("WWW-Authenticate"));
    assert_eq!(node.send("GET /login", &headers, "").header("access-control-allow-origin"), "");
    node.send("POST /logout", &headers, "").expect(403);
    let other = node.send("GET /v2/", &[("origin", "https://other.test")], "");
    assert_eq!((other.header("access-control-allow-origin"), other.header("vary")), ("", "Origin"));
}

#[test]
fn a_forwarded_request_is_never_local() {
    let mut node = Node::open();
    node.connection.peer = Peer::Tcp("127.0.0.1:4711".parse().unwrap());
    node.send("GET /api/v1/pulls", &[("host", "localhost")], "").expect(200);
    for headers in [
        [("host", "other.test"), ("x-forwarded-host", "localhost")],
        [("host", "other.test"), ("forwarded", "for=127.0.0.1;host=localhost")],
        [("host", "localhost"), ("x-forwarded-for", "192.0.2.1")],
    ] {
        node.send("GET /api/v1/pulls", &headers, "").expect(403);
    }
}

#[test]
fn an_allowed_origin_may_have_a_proxy_that_sends_any_host() {
    let allowed_origins = vec!["http://ui.example.org:8080".to_owned()];
    let node =
        Node::guarded_with(Settings { allowed_origins, anonymous_writes: true, ..Settings::default() });
    let get = |host, page| {
        node.send("GET /login", &[("user-agent", "Mozilla/5.0"), ("host", host), ("referer", page)], "")
    };
    get("ui.example.org", "").expect(200);
    get("node.example", "http://ui.example.org:8080/#/tags").expect(200);
    get("node.example", "http://ui.example.org:8080.node.example/").expect(403);
    get("node.example", "http://node.example/").expect(403);
}
