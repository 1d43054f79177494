//! Torrent files, their tracker, and the content over HTTP.

use dockless_oci::Digest;

use super::appc::push_image;
use super::fixture::{Answer, Node, OCI_MANIFEST, manifest};
use crate::{Protocols, Settings};

const ALICE: (&str, &str) = ("authorization", "Basic YWxpY2U6c2VjcmV0");
const BOB: (&str, &str) = ("authorization", "Basic Ym9iOmh1bnRlcjI=");

/// The address after `name` in a torrent file, without the host.
fn address(torrent: &Answer, name: &str) -> String {
    let text = String::from_utf8_lossy(&torrent.body).into_owned();
    let (_, rest) = text.split_once(name).unwrap();
    let (_, rest) = rest.split_once("http://node.example:5000").unwrap();
    let end = rest.find("4:info").or_else(|| rest.find("ee")).unwrap();
    rest[..end].to_owned()
}

fn announce(node: &Node, address: &str, peer: char) -> String {
    let id = peer.to_string().repeat(20);
    let hash = "%01".repeat(20);
    let query = format!("info_hash={hash}&peer_id={id}&port=6881&left=1&event=started");
    let answer = node.ask(&format!("GET {address}?{query}")).expect(200);
    String::from_utf8_lossy(&answer.body).into_owned()
}

#[test]
fn a_layer_has_a_torrent_with_a_stable_hash() {
    let node = Node::open();
    let layers = push_image(&node, "team/app", "1");
    let digest = Digest::sha256(&layers[0]);
    let line = format!("GET /v2/team/app/blobs/{digest}/torrent");
    let torrent = node.ask(&line).expect(200);
    assert_eq!(torrent.header("content-type"), "application/x-bittorrent");
    assert_eq!(node.ask(&line).expect(200).body, torrent.body);
    let text = String::from_utf8_lossy(&torrent.body).into_owned();
    assert!(
        text.contains(&format!("6:lengthi{}e4:name71:sha256-{}", layers[0].len(), digest.hex())),
        "{text}"
    );
    let seed = address(&torrent, "url-list");
    let part = node.send(&format!("GET {seed}"), &[("range", "bytes=512-1023")], "").expect(206);
    assert_eq!(part.body, layers[0][512..1024]);
    let tracker = address(&torrent, "announce");
    announce(&node, &tracker, 'a');
    assert!(announce(&node, &tracker, 'b').contains("5:peers6:"));
    assert!(announce(&node, "/announce", 'c').contains("8:completei0e10:incompletei3e"));
    let scrape = tracker.replace("announce", "scrape");
    let counts = node.ask(&format!("GET {scrape}?info_hash={}", "%01".repeat(20))).expect(200);
    assert!(String::from_utf8_lossy(&counts.body).contains("10:incompletei3e"));
    let failed = node.ask(&format!("GET {tracker}?port=1")).expect(200);
    assert_eq!(failed.body, "d14:failure reason20:info_hash is missinge");
}

#[test]
fn an_image_has_a_torrent_of_a_directory_with_all_its_files() {
    let node = Node::open();
    let layers = push_image(&node, "team/app", "1");
    let torrent = node.ask("GET /v2/team/app/manifests/1/torrent").expect(200);
    let manifest = node.ask("GET /v2/team/app/manifests/1").expect(200);
    let digest = Digest::sha256(&manifest.body);
    let seed = format!("{}sha256-{}", address(&torrent, "url-list"), digest.hex());
    let get = |path: &str| node.ask(&format!("GET {seed}/{path}")).expect(200).body;
    assert_eq!(get("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#);
    assert!(String::from_utf8_lossy(&get("index.json")).contains(digest.as_str()));
    assert_eq!(get(&format!("blobs/sha256/{}", digest.hex())), manifest.body);
    assert_eq!(get(&format!("blobs/sha256/{}", Digest::sha256(&layers[1]).hex())), layers[1]);
    node.ask(&format!("GET {seed}/blobs/sha256/{}", "0".repeat(64))).expect(404);
}

#[test]
fn private_content_needs_the_link_of_its_torrent() {
    let node = Node::guarded();
    let layers = push_image(&node, "secret/app", "1");
    push_image(&node, "team/app", "1");
    let digest = Digest::sha256(&layers[0]);
    let line = format!("GET /v2/secret/app/blobs/{digest}/torrent");
    node.ask(&line).expect(401);
    node.send(&line, &[BOB], "").expect(403);
    let torrent = node.send(&line, &[ALICE], "").expect(200);
    assert!(String::from_utf8_lossy(&torrent.body).contains("7:privatei1e"));
    let (seed, tracker) = (address(&torrent, "url-list"), address(&torrent, "announce"));
    assert_eq!(node.ask(&format!("GET {seed}")).expect(200).body, layers[0]);
    announce(&node, &tracker, 'a');
    // Links of other repositories, and addresses without one, show neither content nor clients.
    let other = format!("GET /v2/team/app/blobs/{digest}/torrent");
    let other = node.send(&other, &[BOB], "").expect(200);
    let moved = |address: String| address.replace("/team/app/", "/secret/app/");
    node.ask(&format!("GET {}", moved(address(&other, "url-list")))).expect(403);
    assert!(announce(&node, &moved(address(&other, "announce")), 'b').contains("failure reason"));
    assert!(announce(&node, &address(&other, "announce"), 'b').contains("10:incompletei1e"));
    assert!(announce(&node, "/announce", 'b').contains("failure reason"));
    node.ask(&format!("GET /torrents/open/secret/app/blobs/sha256-{}", digest.hex())).expect(403);
    // The link allows nothing else.
    let link = seed.split('/').nth(2).unwrap();
    node.ask_as(&format!("Bearer {link}"), "GET /v2/secret/app/manifests/1").expect(401);
}

#[test]
fn the_link_of_a_torrent_opens_no_other_image_of_its_repository() {
    let node = Node::guarded();
    let layers = push_image(&node, "secret/app", "customer");
    let other = manifest("internal");
    let image = Digest::sha256(&other);
    node.send("PUT /v2/secret/app/manifests/internal", &[ALICE, ("content-type", OCI_MANIFEST)], other)
        .expect(201);
    let torrent = |subject: &str| node.send(&format!("GET /v2/secret/app/{subject}/torrent"), &[ALICE], "");
    let [first, second] = [&layers[0], &layers[1]].map(|layer| Digest::sha256(layer));
    let (of_image, of_layer) = (torrent("manifests/customer"), torrent(&format!("blobs/{first}")));
    let seed = address(&of_image, "url-list");
    assert_eq!(
        node.ask(&format!("GET {seed}image/blobs/sha256/{}", first.hex())).expect(200).body,
        layers[0]
    );
    for torrent in [&of_image, &of_layer] {
        let root = address(torrent, "announce").replace("/announce", "");
        node.ask(&format!("GET {root}/images/sha256-{}/image/index.json", image.hex())).expect(403);
        node.ask(&format!("GET {root}/blobs/sha256-{}", second.hex())).expect(403);
        let link = root.split('/').nth(2).unwrap();
        node.ask(&format!("GET /v2/secret/app/blobs/{second}?token={link}")).expect(401);
    }
    // Nor does it lead to the clients of another torrent.
    announce(&node, &address(&of_layer, "announce"), 'a');
    assert!(announce(&node, &address(&of_image, "announce"), 'b').contains("10:incompletei1e"));
}

#[test]
fn torrents_can_be_switched_off() {
    let protocols = Protocols { torrents: false, ..Protocols::default() };
    let node = Node::guarded_with(Settings { protocols, ..Settings::default() });
    node.ask("GET /announce").expect(404);
    node.send("GET /v2/a/manifests/1/torrent", &[ALICE], "").expect(404);
}
