//! Images copied between several dockers: they stay the same, and each byte is transferred once, whichever docker
//! serves it.

use dockless_testkit::process::{Options, free_port};

use super::machine::{Machine, ServedImage, options, serve};
use crate::inside::network::Network;
use crate::inside::tool::contains_all;
use crate::inside::{Dockerd, Node, OtherHost, Sandbox};

/// The maximum number of bytes for a pull without new layers.
const LITTLE_BYTES: u64 = 64 << 10;

#[test]
fn an_image_is_built_by_one_docker_and_run_by_another() {
    let (one, other) = (Machine::new(), Machine::new());
    let node = serve(&[one.engine.host()], &[]);
    one.build("hello:1", 3);
    let (image, shown) = (node.image("hello:1"), ServedImage::of(&node, "hello", "1"));
    let output = node.sends(shown.total(), || other.docker("pull").arg(&image).ok());
    contains_all(&output, &[&format!("Digest: {}", shown.digest), "Downloaded newer image"]);
    assert_eq!(other.id(&image), one.id("hello:1"));
    one.has("hello:1", &shown);
    other.runs(&image);

    let output = node.sends(0, || other.docker("pull").arg(&image).ok());
    contains_all(&output, &["Image is up to date"]);

    one.build_on("hello:1", "hello:2", "one layer more");
    let (image, more) = (node.image("hello:2"), ServedImage::of(&node, "hello", "2"));
    assert_eq!(more.layers[..1], shown.layers);
    let new = more.total() - shown.layers[0].1;
    assert!(new < LITTLE_BYTES);
    let output = node.sends(new, || other.docker("pull").arg(&image).ok());
    contains_all(&output, &["Pull complete"]);
    assert_eq!(other.id(&image), one.id("hello:2"));
    other.runs(&image);
    contains_all(&node.command("pulls").ok(), &["hello:2", &format!("engine {}", one.engine.host())]);
}

#[test]
fn all_dockers_serve_the_same_digests_also_after_restarts() {
    let (mut one, other) = (Machine::new(), Machine::new());
    let node = serve(&[one.engine.host()], &[]);
    one.build("base:1", 4);
    one.build_on("base:1", "hello:1", "on top");
    let shown = ServedImage::of(&node, "hello", "1");
    let image = node.image("hello:1");
    other.docker("pull").arg(&image).ok();

    let second = serve(&[other.engine.host()], &[]);
    // The name in the list of the other docker contains the host and port from which it pulled.
    let listed = format!("127.0.0.1_{}/hello", node.address().port());
    assert_eq!(ServedImage::of(&second, &listed, "1"), shown);
    assert_eq!(ServedImage::of(&second, &listed, shown.digest.as_str()), shown);

    one.engine.stop();
    one.engine = Dockerd::start(&one.sandbox, None);
    assert_eq!(ServedImage::of(&node, "hello", "1"), shown, "after a restart of docker");
    let node = node.restarted(&options(&[one.engine.host()], &[]));
    assert_eq!(ServedImage::of(&node, "hello", shown.digest.as_str()), shown, "after a restart of the node");
    contains_all(&other.docker("pull").arg(&image).ok(), &["Image is up to date"]);

    one.engine.stop();
    drop(node);
    let third = Machine::new();
    other.docker("tag").arg(&image).arg("hello:1").ok();
    for image in [second.image("hello:1"), second.image(&format!("{listed}@{}", shown.digest))] {
        third.engine.empty(&third.sandbox);
        let output = second.sends(shown.total(), || third.docker("pull").arg(&image).ok());
        contains_all(&output, &[&format!("Digest: {}", shown.digest)]);
        assert_eq!(third.id(&image), other.id("hello:1"));
        third.runs(&image);
    }
}

#[test]
fn a_docker_on_another_host_pulls_after_trusting_the_node() {
    let (one, network) = (Machine::new(), Network::new());
    one.build("hello:1", 3);
    let host = format!("{}:{}", network.outside(), free_port());
    let Options { arguments, .. } = options(&[one.engine.host()], &["--listen", &host, "--trusted-network"]);
    let environment = vec![("DOCKLESS_ENGINE_SHARE".to_owned(), "hello".to_owned())];
    let node = Node::with(&Options { arguments, environment, ..Options::default() });
    let sandbox = Sandbox::new();
    let engine = Dockerd::start(&sandbox, Some(network.name()));
    let there = OtherHost { sandbox, network, host };
    let image = format!("{}/hello:1", there.host);
    let pull = || engine.docker(&there.sandbox).words("pull").arg(&image);
    contains_all(&pull().fails(), &["x509: certificate signed by unknown authority"]);
    there.trust("--yes").ok();
    let shown = ServedImage::of(&node, "hello", "1");
    node.sends(shown.total(), || pull().ok());
    let id = engine.docker(&there.sandbox).words("image inspect --format {{.Id}}").arg(&image).ok();
    assert_eq!(id.trim(), one.id("hello:1"));
    let output = engine.docker(&there.sandbox).words("run --rm --network none").arg(&image).ok();
    assert_eq!(output.trim(), crate::inside::layout::GREETING);
}

#[test]
fn layers_of_the_classic_store_are_read_in_place_and_keep_their_image_id() {
    let (one, other) = (Machine::classic(), Machine::classic());
    let node = serve(&[one.engine.host()], &[]);
    one.build("base:1", 4);
    one.build_on("base:1", "hello:1", "on top");
    let (image, shown) = (node.image("hello:1"), ServedImage::of(&node, "hello", "1"));
    one.has("hello:1", &shown);
    node.sends(shown.total(), || other.docker("pull").arg(&image).ok());
    other.has(&image, &shown);
    other.runs(&image);
    let engines = node.command("engines").ok();
    assert!(engines.contains("overlay2") && !engines.contains("exported"), "{engines}");
    let (second, listed) =
        (serve(&[other.engine.host()], &[]), format!("127.0.0.1_{}/hello", node.address().port()));
    assert_eq!(ServedImage::of(&second, &listed, "1"), shown);
}
