//! Tag lists are complete or an error.

use std::time::Duration;

use dockless_registry::Error;
use dockless_registry::conformance::Offer;

use super::fixture::{Node, answer, context, settings};
use super::mock::{Mock, Reply};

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
    let first = node.registry.all_tags(&context("hub/app"), Some(4), None).await.unwrap();
    let rest = node.registry.all_tags(&context("hub/app"), None, first.next.as_deref()).await.unwrap();
    assert_eq!((first.items.len() + rest.items.len(), mock.count("GET", "/tags/list")), (PAGES, PAGES));
}

#[tokio::test]
async fn a_list_that_breaks_off_or_loops_is_an_error() {
    for fault in [Reply::unknown(), Reply::new(429, "{}"), Reply::new(200, "<html>"), page(3, 2)] {
        let (_, node) =
            registry(move |number| if number == 3 { fault.clone() } else { page(number, number + 1) }).await;
        let listed = node.registry.all_tags(&context("hub/app"), None, None).await;
        assert!(matches!(listed, Err(Error::Unavailable(_))), "{listed:?}");
        let copies = node.registry.tags(&context("hub/app"), None, None).await.unwrap();
        assert_eq!(copies.items.len(), 1, "the owner still sees what the node has");
    }
}

#[tokio::test]
async fn a_wildcard_finds_the_repositories_below_the_path_of_an_address() {
    let mock = Mock::start(|_| Reply::new(200, r#"{"repositories":["team/app","teams/no","other"]}"#)).await;
    let node = Node::new(vec![settings(&format!("hub={}/team", mock.url()))]);
    let images = node.registry.matching_images(&"hub/**".parse().unwrap()).await.unwrap();
    assert_eq!(images.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(), ["hub/app"]);
}
