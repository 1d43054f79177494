//! An unmodified docker-registry as a source of a node.

use bytes::Bytes;
use dockless_registry::conformance::{Offer, Subject, cases};
use dockless_registry::{Principal, Source};
use dockless_runtime::Runtime;
use dockless_testkit::Content;
use dockless_testkit::image::random_bytes;
use dockless_testkit::wait::blocking::until;
use dockless_upstream::Beside;

use super::members::Swarm;
use crate::inside::layout::GREETING;
use crate::inside::registry::DockerRegistry;
use crate::inside::tool::contains_all;
use crate::inside::{Dockerd, Flavour, Layout, Node, Sandbox, Stored};

fn push(sandbox: &Sandbox, layout: &Layout, tag: &str, to: &str) {
    let copy = "copy --all --preserve-digests --dest-tls-verify=false";
    sandbox.tool("skopeo").words(copy).arg(layout.name(tag)).arg(format!("docker://{to}")).ok();
}

fn strings(node: &Node, target: &str, name: &str) -> Vec<String> {
    let list = node.get(target).expect(200).json();
    list[name].as_array().unwrap().iter().map(|name| name.as_str().unwrap().to_owned()).collect()
}

#[test]
fn its_images_are_pulled_from_all_members() {
    let sandbox = Sandbox::new();
    let registry = DockerRegistry::start(&sandbox);
    let mut layout = Layout::new(sandbox.path("layout"));
    // 40 MB are more than the node verifies before it starts to send.
    let stored = layout.runnable("1", Flavour::Oci, 40);
    push(&sandbox, &layout, "1", &format!("{}/old/app:1", registry.host()));
    let config = format!("swarm.beside = 'http://{}'\n", registry.host());
    let config = sandbox.write("beside.toml", &config).display().to_string();
    let swarm = Swarm::with(&[vec!["--config".to_owned(), config], Vec::new(), Vec::new()]);

    let engine = Dockerd::start(&sandbox, None);
    for node in [&swarm[0], &swarm[2]] {
        assert_eq!(strings(node, "/v2/_catalog", "repositories"), ["old/app"]);
        assert_eq!(strings(node, "/v2/old/app/tags/list", "tags"), ["1"]);
        for image in [node.image("old/app:1"), node.image(&format!("old/app@{}", stored.digest))] {
            engine.empty(&sandbox);
            let output = engine.docker(&sandbox).words("pull").arg(&image).ok();
            contains_all(&output, &[&format!("Digest: {}", stored.digest)]);
            let greeting = engine.docker(&sandbox).words("run --rm --network none").arg(&image).ok();
            assert_eq!(greeting.trim(), GREETING, "{image}");
        }
    }

    // Changes in the registry are visible immediately.
    let newer: Stored = layout.runnable("2", Flavour::Oci, 1);
    push(&sandbox, &layout, "2", &format!("{}/old/app:1", registry.host()));
    for node in swarm.iter() {
        assert_eq!(node.manifest("old/app", "1").0, newer.digest);
    }
    swarm[0].block_on(registry.delete("old/app", newer.digest.as_str()));
    for node in swarm.iter() {
        until("the tag is gone", || node.get("/v2/old/app/manifests/1").status == 404);
    }

    // Images pushed to the node are not forwarded to the registry.
    swarm[0].push("new/app", "1", &layout, &newer);
    let there = swarm[0].block_on(registry.client().get("/v2/new/app/tags/list").send());
    assert_eq!(there.status, 404);
}

#[test]
fn a_registry_with_tls_is_used_with_its_certificate() {
    let sandbox = Sandbox::new();
    let make = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=registry";
    for name in ["own", "other"] {
        let files = format!("-keyout {name}.key -out {name}.pem");
        sandbox.tool("openssl").words(make).words(&files).ok();
    }
    let registry = DockerRegistry::secure(&sandbox, "own.pem", "own.key");
    let mut layout = Layout::new(sandbox.path("layout"));
    let stored = layout.runnable("1", Flavour::Oci, 0);
    push(&sandbox, &layout, "1", &format!("{}/old/app:1", registry.host()));
    let node = |certificate: &str| {
        let certificate = sandbox.path(certificate).display().to_string();
        let environment = [
            ("DOCKLESS_SWARM_BESIDE", format!("https://{}", registry.host())),
            ("DOCKLESS_SWARM_BESIDE_CA", certificate),
        ];
        let environment = environment.map(|(name, value)| (name.to_owned(), value)).to_vec();
        Node::with(&dockless_testkit::process::Options { environment, ..Default::default() })
    };
    node("own.pem").holds("old/app", "1", &layout, &stored);
    assert_eq!(node("other.pem").get("/v2/old/app/manifests/1").status, 503);
}

/// Pushes all content of an offer unchanged.
async fn push_offer(registry: &DockerRegistry, offer: &Offer) {
    let (client, repository) = (registry.client(), offer.repository.as_str());
    let content = |media_type: &str, bytes: &Bytes| {
        Content::new(dockless_oci::Algorithm::Sha256, media_type, bytes.clone())
    };
    for bytes in offer.blobs.values() {
        client.push_blob(repository, &content("", bytes)).await;
    }
    // Manifests without a tag first, because an index needs the images that it lists.
    let tagged = |digest: &dockless_oci::Digest| offer.tags.values().any(|other| other == digest);
    let (last, first): (Vec<_>, Vec<_>) = offer.manifests.iter().partition(|(digest, _)| tagged(digest));
    for (digest, manifest) in first.into_iter().chain(last) {
        let content = content(&manifest.media_type, &manifest.bytes);
        client.push_manifest(repository, digest.as_str(), &content).await;
        for (tag, _) in offer.tags.iter().filter(|(_, tagged)| *tagged == digest) {
            client.push_manifest(repository, tag.as_str(), &content).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_registry_passes_the_conformance_suite_of_sources() {
    let sandbox = Sandbox::new();
    let registry = DockerRegistry::start(&sandbox);
    let layers: Vec<Bytes> = [10, 70_000, 700_000].map(|length| random_bytes(length as u64, length)).to_vec();
    let offers = vec![
        Offer::new("one/app").image("1", &layers[..2]).image("2", &layers),
        Offer::new("two").index("both", &[&layers[1..2], &layers[2..]]),
    ];
    for offer in &offers {
        push_offer(&registry, offer).await;
    }
    let address = format!("http://{}", registry.host()).parse().unwrap();
    let source: std::sync::Arc<dyn Source> = Beside::new(Runtime::real(), address, None).unwrap();
    let subject = Subject { source, offers, principal: Principal::Anonymous, denied_user: None };
    for case in cases() {
        eprintln!("the registry beside {}", case.name);
        (case.run)(subject.clone()).await;
    }
}
