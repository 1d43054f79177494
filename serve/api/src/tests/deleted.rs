//! Deleted images are shown only to those who may push.

use dockless_oci::Digest;
use dockless_registry::TagPast;
use dockless_registry::access::Action;
use serde_json::json;

use super::fixture::{Answer, Node, OCI_MANIFEST, manifest};

const ALICE: (&str, &str) = ("authorization", "Basic YWxpY2U6c2VjcmV0");
const BOB: (&str, &str) = ("authorization", "Basic Ym9iOmh1bnRlcjI=");

/// A node where bob and visitors may pull `public/app`.
fn node() -> Node {
    Node::guarded_by(&[("anonymous", "public/**", &[Action::Catalog])], Default::default())
}

fn push(node: &Node, tag: &str, manifest: Vec<u8>) -> Digest {
    let digest = Digest::sha256(&manifest);
    let line = format!("PUT /v2/public/app/manifests/{tag}");
    node.send(&line, &[ALICE, ("content-type", OCI_MANIFEST)], manifest).expect(201);
    digest
}

fn delete(node: &Node, tag: &str) {
    node.send(&format!("DELETE /v2/public/app/manifests/{tag}"), &[ALICE], "").expect(202);
}

fn text(answer: &Answer) -> String {
    format!("{:?} {}", answer.headers, String::from_utf8_lossy(&answer.body))
}

#[test]
fn no_list_names_a_deleted_or_replaced_image_to_a_reader() {
    let node = node();
    let [deleted, replaced] = ["leaked", "latest"].map(|tag| push(&node, tag, manifest(tag)));
    for image in [&deleted, &replaced] {
        push(&node, &format!("sha256-{}.sig", image.hex()), manifest(image.hex()));
    }
    let current = push(&node, "latest", manifest("current"));
    delete(&node, "leaked");
    let login = node.send("POST /login", &[], "user=alice&password=secret").expect(303);
    let cookie = login.header("set-cookie").split(';').next().unwrap();
    for (line, named) in [
        ("GET /api/v1/bin", deleted.hex()),
        ("GET /api/v1/changes", deleted.hex()),
        ("GET /api/v1/gc/plan?repository=public/app", deleted.hex()),
        ("GET /api/v1/repositories/public%2Fapp/history/leaked", deleted.hex()),
        ("GET /api/v1/repositories/public%2Fapp/history/latest", replaced.hex()),
        ("GET /api/v1/repositories/public%2Fapp/tags", deleted.hex()),
        ("GET /api/v1/repositories/public%2Fapp/tags?sort=pushed", deleted.hex()),
        ("GET /v2/public/app/tags/list", deleted.hex()),
        ("HEAD /v2/public/app/manifests/leaked", deleted.hex()),
        ("HEAD /v2/public/app/manifests/latest", replaced.hex()),
        ("GET /bin", "app:leaked"),
        ("GET /activity", "app:leaked"),
        ("GET /untagged/public/app", deleted.hex()),
        ("GET /history/public/app:latest", replaced.hex()),
        ("GET /retention?repository=public/app", "Scheduled deletions"),
    ] {
        let ask = |login: &[(&str, &str)]| {
            let headers = [login, &[("dockless-stored", "earlier"), ("accept", "text/html")]].concat();
            text(&node.send(line, &headers, ""))
        };
        let is_page = !line.contains("/api/") && !line.contains("/v2/");
        let of_owner = ask(&[if is_page { ("cookie", cookie) } else { ALICE }]);
        assert!(of_owner.contains(named), "{line}: {of_owner}");
        for seen in [ask(&[]), ask(&[BOB])] {
            for hidden in [named, &deleted.hex()[..12], &replaced.hex()[..12]] {
                assert!(!seen.contains(hidden), "{line}: {seen}");
            }
        }
    }
    for line in ["GET /api/v1/changes", "GET /api/v1/repositories/public%2Fapp/history/latest"] {
        assert!(text(&node.ask(line).expect(200)).contains(current.hex()), "{line}");
    }
}

#[test]
fn a_copier_that_may_only_pull_recognises_the_images_that_it_knows() {
    let node = node();
    let old = push(&node, "1", manifest("old"));
    let new = push(&node, "1", manifest("new"));
    let past = || node.send("HEAD /v2/public/app/manifests/1", &[("dockless-stored", "earlier")], "");
    let earlier = vec![past().header("dockless-stored").parse().unwrap()];
    let moved = TagPast { earlier, deletion: None };
    assert!(moved.had(&old) && !moved.had(&new));
    delete(&node, "1");
    let deletion = dockless_registry::Deletion::from_header(past().header("dockless-deleted"));
    let deleted = TagPast { earlier: Vec::new(), deletion };
    assert!(deleted.clone().deletion_of(&new).is_some() && deleted.deletion_of(&old).is_none());
}

#[test]
fn pages_of_tags_pass_over_the_signatures_of_deleted_images() {
    let node = node();
    push(&node, "a", manifest("a"));
    let hidden = ["one", "two"].map(|tag| {
        let image = push(&node, tag, manifest(tag));
        push(&node, &format!("sha256-{}.sig", image.hex()), manifest(image.hex()));
        delete(&node, tag);
        image
    });
    push(&node, "z", manifest("z"));
    for sort in ["name", "pushed"] {
        let (mut tags, mut after) = (Vec::new(), Some(String::new()));
        while let Some(cursor) = after {
            let line = format!("GET /api/v1/repositories/public%2Fapp/tags?sort={sort}&n=1&after={cursor}");
            let answer = node.ask(&line).expect(200);
            assert!(hidden.iter().all(|image| !text(&answer).contains(image.hex())), "{line}");
            let page = answer.json();
            tags.extend(page["tags"].as_array().unwrap().iter().map(|row| row["tag"].to_string()));
            after = page["next"].as_str().map(str::to_owned);
        }
        tags.sort();
        assert_eq!(tags, [r#""a""#, r#""z""#], "{sort}");
    }
    let second = node.ask("GET /v2/public/app/tags/list?n=1&last=a").expect(200);
    assert_eq!((second.json()["tags"].clone(), second.header("link")), (json!(["z"]), ""));
}

#[test]
fn the_layers_of_a_deleted_image_are_offered_as_bases_only_to_pushers() {
    let node = node();
    let [leaked, fixed] = [("leaked", 1), ("fixed", 2)].map(|(tag, byte)| {
        let layer = vec![byte; 1 << 20];
        let digest = Digest::sha256(&layer);
        let size = layer.len();
        node.send(&format!("POST /v2/public/app/blobs/uploads/?digest={digest}"), &[ALICE], layer).expect(201);
        let mut image: serde_json::Value = serde_json::from_slice(&manifest(tag)).unwrap();
        image["layers"] =
            json!([{ "mediaType": "application/vnd.oci.image.layer.v1.tar+gzip", "digest": digest, "size": size }]);
        push(&node, tag, image.to_string().into_bytes());
        digest
    });
    let is_offered = |login: &[(&str, &str)]| {
        let line = format!("GET /v2/public/app/blobs/{fixed}.similar");
        text(&node.send(&line, login, "").expect(200)).contains(leaked.hex())
    };
    assert!(is_offered(&[]));
    delete(&node, "leaked");
    assert!(is_offered(&[ALICE]) && !is_offered(&[]));
}
