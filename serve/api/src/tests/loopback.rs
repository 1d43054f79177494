//! Tokens over plain HTTP for docker on the node's own machine.

use dockless_common::connection::{Connection, Peer, Scheme};

use super::fixture::Node;

const HERE: &str = "127.0.0.1:4711";
const ELSEWHERE: &str = "192.0.2.9:4711";

fn connected(peer: &str, scheme: Scheme) -> Node {
    let mut node = Node::guarded();
    node.connection = Connection::new(Peer::Tcp(peer.parse().unwrap()), scheme, false);
    node
}

#[test]
fn only_docker_on_loopback_is_sent_to_plain_http() {
    let (docker, proxied) = (("user-agent", "docker/29.0.0"), ("x-forwarded-for", "192.0.2.9"));
    for (peer, host, headers, expected) in [
        (HERE, "127.0.0.1:5000", &[docker][..], "http://127.0.0.1:5000"),
        (HERE, "[::1]:5000", &[("user-agent", "buildkit/v0.31")], "http://[::1]:5000"),
        (HERE, "localhost", &[docker], "http://localhost:443"),
        (HERE, "127.0.0.1:5000", &[("user-agent", "oras/1.3.0")], "https://127.0.0.1:5000"),
        (HERE, "registry.lan:5000", &[docker], "https://registry.lan:5000"),
        (HERE, "127.0.0.1:5000", &[docker, proxied], "https://127.0.0.1:5000"),
        (ELSEWHERE, "127.0.0.1:5000", &[docker], "https://127.0.0.1:5000"),
    ] {
        let headers = [&[("host", host)], headers].concat();
        let answer = connected(peer, Scheme::Https).send("GET /v2/", &headers, "").expect(401);
        let challenge = answer.header("www-authenticate");
        assert!(challenge.contains(&format!("realm=\"{expected}/v2/token\"")), "{headers:?}: {challenge}");
    }
}

#[test]
fn a_tls_listener_gives_plain_tokens_only_on_loopback() {
    for (peer, host, path, status) in [
        (HERE, "127.0.0.1:5000", "/v2/token", 200),
        (HERE, "127.0.0.1:5000", "/v2/", 400),
        (HERE, "registry.lan:5000", "/v2/token", 400),
        (ELSEWHERE, "127.0.0.1:5000", "/v2/token", 400),
    ] {
        let mut node = connected(peer, Scheme::Http);
        node.connection.refuse_plain = true;
        let headers = [("host", host), ("authorization", "Basic YWxpY2U6c2VjcmV0")];
        node.send(&format!("GET {path}"), &headers, "").expect(status);
    }
}
