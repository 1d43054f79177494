//! Lists of tags and repositories are complete or an error.

use std::time::Duration;

use dockless_fetch::conformance::Offer;
use dockless_registry::Freshness;

use super::fixture::{Node, answer, context, settings};
use super::mock::{Mock, Reply};
use crate::{Account, Settings};

const PAGES: usize = 10;

fn page(number: usize, next: usize) -> Reply {
    let link = format!(r#"<?page=0>; rel="first", </v2/app/tags/list?page={next}>; rel="next""#);
    let reply = Reply::new(200, format!(r#"{{"tags":["{number}"]}}"#));
    if next < PAGES { reply.header("link", link) } else { reply }
}

/// A registry with one tag on each page, and a node that has a copy of the tag `1`.
async fn registry(reply: impl Fn(usize) -> Reply + Send + Sync + 'static) -> (Mock, Node) {
    let offers = [Offer::new("app").image("1", &[])];
    let mock = Mock::start(move |head| match head.target.split_once("/tags/list") {
        Some((_, query)) => reply(query.trim_start_matches("?page=").parse().unwrap_or(0)),
        None => answer(&offers, head),
    })
    .await;
    let node = Node::hurried(vec![settings(&format!("hub={}", mock.url()))], 4);
    node.pull("hub/app").await.unwrap();
    (mock, node)
}

#[tokio::test]
async fn a_slow_list_is_read_to_its_end_and_only_once() {
    let (mock, node) = registry(|number| page(number, number + 1).delay(Duration::from_millis(75))).await;
    let first = node
        .registry
        .contents()
        .all_tags(&context("hub/app"), Some(4), None)
        .await
        .unwrap()
        .complete()
        .unwrap()
        .0;
    let rest = node
        .registry
        .contents()
        .all_tags(&context("hub/app"), None, first.next.as_deref())
        .await
        .unwrap()
        .complete()
        .unwrap()
        .0;
    assert_eq!((first.items.len() + rest.items.len(), mock.count("GET", "/tags/list")), (PAGES, PAGES));
}

#[tokio::test]
async fn a_list_that_breaks_off_or_loops_gives_the_cached_tags_as_stale() {
    for fault in [Reply::unknown(), Reply::new(429, "{}"), Reply::new(200, "<html>"), page(3, 2)] {
        let (_, node) =
            registry(move |number| if number == 3 { fault.clone() } else { page(number, number + 1) }).await;
        let listed = node.registry.contents().all_tags(&context("hub/app"), None, None).await;
        let (cached, freshness) = listed.unwrap().complete().unwrap();
        assert_eq!((cached.items.len(), freshness), (1, Freshness::Stale));
        let copies = node
            .registry
            .contents()
            .tags(&context("hub/app"), None, None)
            .await
            .unwrap()
            .complete()
            .unwrap()
            .0;
        assert_eq!(copies.items.len(), 1, "the owner still sees what the node has");
    }
}

#[tokio::test]
async fn a_wildcard_finds_the_repositories_below_the_path_of_an_address() {
    let mock = Mock::start(|_| Reply::new(200, r#"{"repositories":["team/app","teams/no","other"]}"#)).await;
    let node = Node::new(vec![settings(&format!("hub={}/team", mock.url()))]);
    let images = node.registry.prefetcher().matching_images(&"hub/**".parse().unwrap()).await.unwrap();
    assert_eq!(images.images.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(), ["hub/app"]);
}

/// The images that match a pattern, and the lists that could not be read.
async fn matching(node: &Node, pattern: &str) -> (Vec<String>, Vec<String>) {
    let found = node.registry.prefetcher().matching_images(&pattern.parse().unwrap()).await.unwrap();
    (found.images.iter().map(|(name, tag)| format!("{name}:{tag}")).collect(), found.unlisted)
}

#[tokio::test]
async fn the_catalog_is_read_with_the_login_even_if_it_is_public() {
    const BASIC: &str = "Basic eW91Omh1bnRlcjI=";
    let bearer = "Bearer realm=\"/token\",scope=\"repository:user/image:pull\"";
    for (challenge, path) in [(bearer, ""), (bearer, "team"), ("Basic", ""), ("", "")] {
        let mock = Mock::start(move |head| match (head.target.as_str(), head.header("authorization")) {
            ("/v2/", _) if challenge.is_empty() => Reply::new(200, "{}"),
            ("/token?scope=registry%3Acatalog%3A*", BASIC) => Reply::new(200, r#"{"token":"good"}"#),
            ("/v2/_catalog", "") => Reply::new(200, r#"{"repositories":["public"]}"#),
            ("/v2/_catalog", BASIC | "Bearer good") => {
                Reply::new(200, r#"{"repositories":["public","team/private"]}"#)
            }
            _ => Reply::new(401, "{}").header("www-authenticate", challenge),
        })
        .await;
        let node = |password| {
            let accounts = vec![Account::with_password(path, "you", password)];
            Node::new(vec![Settings { accounts, ..settings(&format!("hub={}", mock.url())) }])
        };
        let (images, unlisted) = matching(&node("hunter2"), "hub/**:1").await;
        assert_eq!(images, ["hub/public:1", "hub/team/private:1"], "{challenge} {unlisted:?}");
        let (_, unlisted) = matching(&node("wrong"), "hub/**:1").await;
        assert!(unlisted[0].contains("the user you"), "{challenge} {unlisted:?}");
    }
}

#[tokio::test]
async fn lists_that_fail_are_named_and_the_others_are_used() {
    let working = Mock::start(|head| match head.target.as_str() {
        "/v2/_catalog" => Reply::new(200, r#"{"repositories":["a","b","empty"]}"#),
        "/v2/a/tags/list" => Reply::new(500, "{}"),
        "/v2/b/tags/list" => Reply::new(200, r#"{"tags":["1"]}"#),
        _ => Reply::unknown(),
    })
    .await;
    let denying = Mock::start(|_| Reply::new(401, "{}")).await;
    let upstreams = [("hub", &working), ("closed", &denying), ("docker.io", &denying)];
    let node = Node::new(upstreams.map(|(name, mock)| settings(&format!("{name}={}", mock.url()))).into());
    let (images, unlisted) = matching(&node, "**:*").await;
    assert_eq!(images, ["hub/b:1"]);
    let named: Vec<_> = unlisted.iter().map(|problem| problem.split_once(':').unwrap().0).collect();
    assert_eq!(named, ["cannot list the repositories of closed", "cannot list the tags of hub/a"]);
    assert_eq!(matching(&node, "hub/b*:*").await, (images, Vec::new()));
}

#[tokio::test]
async fn all_pages_of_referrers_are_read() {
    let digests = [0_u8, 1, 2].map(|number| dockless_oci::Digest::sha256(&[number]));
    let pages = digests.clone();
    let mock = Mock::start(move |head| {
        let number = head.target.split_once("?page=").map_or(0, |(_, number)| number.parse().unwrap());
        let reply = Reply::new(200, format!(r#"{{"manifests":[{{"digest":"{}"}}]}}"#, pages[number]));
        if number < 2 {
            reply.header("link", format!(r#"<?page={}>; rel="next""#, number + 1))
        } else {
            reply
        }
    })
    .await;
    let node = Node::hurried(vec![settings(&format!("hub={}", mock.url()))], 4);
    let repository = "hub/app".parse().unwrap();
    let listed = dockless_fetch::Upstream::referrers(&*node.upstreams[0], &repository, &digests[0]).await;
    assert_eq!(listed.unwrap(), digests);
}

#[tokio::test]
async fn the_fallback_tag_is_read_however_the_referrers_api_is_refused() {
    let (subject, referrer) = (dockless_oci::Digest::sha256(b"a"), dockless_oci::Digest::sha256(b"b"));
    for status in [400, 405, 406] {
        let index = format!(r#"{{"manifests":[{{"digest":"{referrer}"}}]}}"#);
        let mock = Mock::start(move |head| match head.target.contains("/manifests/sha256-") {
            true => Reply::new(200, index.clone()),
            false => Reply::new(status, ""),
        })
        .await;
        let node = Node::hurried(vec![settings(&format!("hub={}", mock.url()))], 4);
        let repository = "hub/app".parse().unwrap();
        let listed = dockless_fetch::Upstream::referrers(&*node.upstreams[0], &repository, &subject).await;
        assert_eq!(listed.unwrap(), std::slice::from_ref(&referrer), "{status}");
    }
}
