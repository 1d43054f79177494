//! Tags: cached for some time, then requested again. If the registry is down, the newest copy is served.

use std::sync::{Arc, Mutex};

use dockless_fetch::Source as _;
use dockless_fetch::conformance::Offer;
use dockless_oci::{Digest, Tag};
use dockless_registry::{Error, Freshness};

use super::fixture::{Node, answer, context, layer, settings, until};
use super::mock::{End, Mock, Reply};

const APP: &str = "docker.io/library/app";

/// A registry whose responses can be changed by tests.
struct Changing {
    mock: Mock,
    offers: Arc<Mutex<Vec<Offer>>>,
    /// Returned instead of the normal response.
    fault: Arc<Mutex<Option<Reply>>>,
    /// The part of `METHOD TARGET` that selects the requests with the fault.
    faulty: Arc<Mutex<String>>,
}

impl Changing {
    async fn start() -> Self {
        let offers = Arc::new(Mutex::new(vec![image(1)]));
        let fault: Arc<Mutex<Option<Reply>>> = Arc::default();
        let faulty: Arc<Mutex<String>> = Arc::default();
        let (now, instead, part) = (offers.clone(), fault.clone(), faulty.clone());
        let mock = Mock::start(move |head| {
            let is_faulty = format!("{} {}", head.method, head.target).contains(&*part.lock().unwrap());
            let fault = instead.lock().unwrap().clone().filter(|_| is_faulty);
            fault.unwrap_or_else(|| answer(&now.lock().unwrap(), head))
        });
        Self { mock: mock.await, offers, fault, faulty }
    }

    fn fail(&self, part: &str, reply: Reply) {
        *self.faulty.lock().unwrap() = part.to_owned();
        *self.fault.lock().unwrap() = Some(reply);
    }

    fn node(&self) -> Node {
        Node::new(vec![settings(&format!("docker.io={}", self.mock.url()))])
    }
}

fn image(seed: u32) -> Offer {
    Offer::new("library/app").image("1", &[layer(seed, 4_000)])
}

#[tokio::test]
async fn all_spellings_of_a_name_share_one_copy() {
    let registry = Changing::start().await;
    let node = registry.node();
    let (expected, _) = node.manifest("docker.io/library/app", "1").await.unwrap();
    for name in ["docker.io/app", "library/app", "app"] {
        assert_eq!(node.manifest(name, "1").await.unwrap().0, expected, "{name}");
    }
    assert_eq!((registry.mock.count("HEAD", ""), registry.mock.count("GET", "")), (1, 1));
}

#[tokio::test]
async fn a_moved_tag_is_detected_after_the_cached_one_expires() {
    let registry = Changing::start().await;
    let node = registry.node();
    let (first, _) = node.manifest("app", "1").await.unwrap();
    *registry.offers.lock().unwrap() = vec![image(2)];
    assert_eq!(node.manifest("app", "1").await.unwrap().0, first);
    node.wait(301);
    let (second, freshness) = node.manifest("app", "1").await.unwrap();
    assert_ne!(second, first);
    assert_eq!(freshness, Freshness::Current);
}

#[tokio::test]
async fn by_default_each_pull_checks_its_tag_and_concurrent_ones_share_that() {
    let registry = Changing::start().await;
    let address = format!("docker.io={}", registry.mock.url()).parse().unwrap();
    let node = Node::new(vec![crate::Settings::new(address)]);
    let (first, _) = node.manifest("app", "1").await.unwrap();
    *registry.offers.lock().unwrap() = vec![image(2)];
    for pull in futures_util::future::join_all((0..20).map(|_| node.manifest("app", "1"))).await {
        assert_ne!(pull.unwrap().0, first);
    }
    // Those that find a check running wait for the next one.
    assert_eq!(
        (registry.mock.count("HEAD", "/manifests/"), registry.mock.count("GET", "/manifests/")),
        (3, 2)
    );
}

#[tokio::test]
async fn the_newest_copy_is_served_while_the_registry_is_down() {
    let registry = Changing::start().await;
    let node = registry.node();
    let (digest, _) = node.manifest("app", "1").await.unwrap();
    for status in [429, 500, 502, 503] {
        *registry.fault.lock().unwrap() = Some(Reply::new(status, "{}"));
        node.wait(1_000);
        assert_eq!(node.manifest("app", "1").await, Ok((digest.clone(), Freshness::Stale)), "{status}");
        let unknown = node.manifest("docker.io/app", "2").await;
        assert!(matches!(unknown, Err(Error::Unavailable(_))), "{status} {unknown:?}");
    }
    *registry.fault.lock().unwrap() = None;
    node.wait(1_000);
    assert_eq!(node.manifest("app", "1").await, Ok((digest, Freshness::Current)));
}

#[tokio::test]
async fn a_pause_requested_by_the_registry_is_respected() {
    let registry = Changing::start().await;
    let node = registry.node();
    let (digest, _) = node.manifest("app", "1").await.unwrap();
    *registry.fault.lock().unwrap() = Some(Reply::new(429, "{}").header("retry-after", "3600"));
    node.wait(301);
    assert_eq!(node.manifest("app", "1").await, Ok((digest.clone(), Freshness::Stale)));
    *registry.fault.lock().unwrap() = None;
    let asked = registry.mock.heard().len();
    node.wait(3_000);
    assert_eq!(node.manifest("app", "1").await, Ok((digest.clone(), Freshness::Stale)));
    assert_eq!(registry.mock.heard().len(), asked);
    node.wait(601);
    assert_eq!(node.manifest("app", "1").await, Ok((digest, Freshness::Current)));
}

#[tokio::test]
async fn a_request_is_repeated_after_a_short_refusal() {
    let (offers, is_first) = ([Offer::new("app").image("1", &[])], Mutex::new(true));
    let mock = Mock::start(move |head| {
        let is_refused = head.method == "GET" && std::mem::take(&mut *is_first.lock().unwrap());
        if is_refused { Reply::new(429, "{}") } else { answer(&offers, head) }
    })
    .await;
    let node = Node::hurried(vec![settings(&format!("hub={}", mock.url()))], 2);
    assert_eq!(node.manifest("hub/app", "1").await.unwrap().1, Freshness::Current);
    assert_eq!(mock.count("GET", "/manifests/"), 2);
}

#[tokio::test]
async fn rate_limits_of_the_registry_are_shown() {
    let registry = Changing::start().await;
    let node = registry.node();
    let limits = |reply: Reply| {
        reply.header("ratelimit-limit", "100;w=21600").header("ratelimit-remaining", "7;w=21600")
    };
    *registry.fault.lock().unwrap() = Some(limits(Reply::unknown()));
    assert_eq!(node.manifest("docker.io/app", "1").await, Err(Error::ManifestUnknown));
    let status = node.upstreams[0].status().await;
    assert_eq!((status.problem, status.note.as_deref()), (None, Some("allows 7 more pulls, 100 within 6 h")));
    *registry.fault.lock().unwrap() = Some(limits(Reply::new(429, "{}").header("retry-after", "60")));
    assert!(node.manifest("docker.io/app", "2").await.is_err());
    assert!(node.upstreams[0].status().await.problem.unwrap().contains("no more requests"));
}

#[tokio::test]
async fn a_tag_deleted_upstream_is_unknown() {
    let registry = Changing::start().await;
    let node = registry.node();
    let (digest, _) = node.manifest("app", "1").await.unwrap();
    registry.offers.lock().unwrap().clear();
    node.wait(301);
    assert_eq!(node.manifest("docker.io/app", "1").await, Err(Error::ManifestUnknown));
    let asked = registry.mock.heard().len();
    assert_eq!(node.manifest("docker.io/app", "1").await, Err(Error::ManifestUnknown));
    assert_eq!(registry.mock.heard().len(), asked, "the absence must be cached");
    // The image can still be pulled by digest.
    assert_eq!(node.manifest("docker.io/library/app", digest.as_str()).await.unwrap().0, digest);
}

#[tokio::test]
async fn a_pushed_image_hides_the_upstream_one_with_the_same_name() {
    let registry = Changing::start().await;
    let node = registry.node();
    let own = image(3);
    let (digest, manifest) = own.manifests.iter().next().unwrap();
    let request = dockless_registry::PutRequest {
        reference: dockless_oci::Reference::parse("1").unwrap(),
        tags: Vec::new(),
        content_type: Some(manifest.media_type.clone()),
        bytes: manifest.bytes.clone(),
        if_match: None,
    };
    node.push_blobs("app", &own).await;
    node.registry.pusher().put_manifest(&context("app"), request).await.unwrap();
    assert_eq!(node.manifest("app", "1").await.unwrap().0, *digest);
    assert_eq!(node.manifest("app", "2").await, Err(Error::ManifestUnknown));
    assert_ne!(node.manifest("docker.io/app", "1").await.unwrap().0, *digest);
}

fn stored_tag(node: &Node) -> Option<Digest> {
    node.registry.stored().view().unwrap().tag(&context(APP).repository, &Tag::parse("1").unwrap()).unwrap()
}

#[tokio::test]
async fn a_copy_survives_gateways_and_failed_logins() {
    let registry = Changing::start().await;
    let node = registry.node();
    let digest = node.pull(APP).await.unwrap();
    let page = |status| Reply::new(status, "<html>").header("content-type", "text/html");
    for reply in [
        page(200),
        page(403),
        page(404),
        page(404).header("docker-distribution-api-version", "registry/2.0"),
        Reply::new(404, r#"{"message":"no Route matched"}"#),
        Reply::new(401, "{}").header("www-authenticate", "Basic realm=\"mock\""),
        Reply::new(403, r#"{"errors":[{"code":"DENIED"}]}"#),
    ] {
        for part in ["", "/manifests/"] {
            registry.fail(part, reply.clone());
            node.wait(1_000);
            assert_eq!(node.manifest(APP, "1").await, Ok((digest.clone(), Freshness::Stale)), "{reply:?}");
        }
    }
    registry.fail("", page(404));
    assert!(matches!(node.manifest(APP, "2").await, Err(Error::Unavailable(_))));
}

#[tokio::test]
async fn a_registry_of_static_files_can_lack_a_tag() {
    let files = Mock::start(|head| Reply::new(if head.target == "/v2/" { 200 } else { 404 }, "")).await;
    let node = Node::new(vec![settings(&format!("docker.io={}", files.url()))]);
    assert_eq!(node.manifest(APP, "1").await, Err(Error::ManifestUnknown));
}

#[tokio::test]
async fn a_successor_is_served_only_while_the_registry_answers() {
    let registry = Changing::start().await;
    let node = registry.node();
    let old = node.pull(APP).await.unwrap();
    *registry.offers.lock().unwrap() = vec![image(2)];
    registry.fail("/blobs/", Reply::new(200, layer(2, 4_000)).end(End::Silent(0)));
    node.wait(301);
    assert_ne!(node.manifest(APP, "1").await.unwrap().0, old);
    assert_eq!(stored_tag(&node), Some(old.clone()));
    registry.fail("", Reply::new(503, ""));
    node.wait(2);
    assert_eq!(node.pull(APP).await, Ok(old));
}

#[tokio::test]
async fn a_tag_moves_once_its_successor_is_complete() {
    let next = Offer::new("library/app").index("1", &[&[layer(2, 4_000)]]);
    let new = next.tags.values().next().unwrap().clone();
    let inner = next.manifests.keys().find(|digest| **digest != new).unwrap();
    for (part, reply) in [("/blobs/", Reply::unknown()), (inner.as_str(), Reply::new(429, "{}"))] {
        let registry = Changing::start().await;
        let node = registry.node();
        let old = node.pull(APP).await.unwrap();
        *registry.offers.lock().unwrap() = vec![next.clone()];
        registry.fail(part, reply);
        node.wait(301);
        until(async || node.manifest(APP, "1").await == Ok((old.clone(), Freshness::Stale))).await;
        *registry.fault.lock().unwrap() = None;
        node.wait(31);
        node.manifest(APP, "1").await.unwrap();
        until(async || stored_tag(&node) == Some(new.clone())).await;
        registry.fail("", Reply::new(503, ""));
        assert_eq!(node.pull(APP).await, Ok(new.clone()));
    }
}

#[tokio::test]
async fn a_pull_limit_does_not_stop_layers() {
    let registry = Changing::start().await;
    let node = registry.node();
    let (digest, _) = node.manifest(APP, "1").await.unwrap();
    registry.fail("/manifests/", Reply::new(429, "{}").header("retry-after", "21600"));
    for tag in ["2", "3", "4", "5"] {
        assert!(matches!(node.manifest(APP, tag).await, Err(Error::Unavailable(_))));
    }
    assert_eq!(node.pull(APP).await, Ok(digest));
}
