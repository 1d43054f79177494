//! Whom a node without logins serves.

use dockless_common::connection::Peer;

use super::fixture::Node;
use crate::OpenTo;

#[test]
fn other_machines_and_proxies_need_a_trusted_network() {
    let (here, there) = ("127.0.0.1:4711", "192.0.2.1:4711");
    let (direct, proxied) = (&[][..], &[("x-forwarded-for", "192.0.2.9")][..]);
    for (open_to, peer, headers, expected) in [
        (OpenTo::Machine, here, direct, [200, 200, 200]),
        (OpenTo::Machine, here, proxied, [403, 403, 200]),
        (OpenTo::Machine, there, direct, [403, 403, 200]),
        (OpenTo::ClientsOfDistribution, there, direct, [200, 200, 200]),
        (OpenTo::ClientsOfDistribution, there, proxied, [200, 404, 200]),
        (OpenTo::Network, there, proxied, [200, 200, 200]),
    ] {
        let mut node = Node::open_to(open_to);
        node.connection.peer = Peer::Tcp(peer.parse().unwrap());
        let statuses = ["/v2/_catalog", "/api/v1/repositories", "/healthz"]
            .map(|path| node.send(&format!("GET {path}"), headers, "").status.as_u16());
        assert_eq!(statuses, expected, "{open_to:?} for {peer} with {headers:?}");
    }
}
