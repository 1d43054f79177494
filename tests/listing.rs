//! The console's lists: the start page with its search, orders and filters, and the table of tags.

use dockless_oci::{Algorithm, media_type};
use dockless_testkit::command::on;
use dockless_testkit::image::index;
use dockless_testkit::process::Options;
use dockless_testkit::{Client, Content, Image, ImageBuilder, Process};
use serde_json::json;

use crate::overview::page;

/// The text from each `start` to the next quote.
fn all<'a>(page: &'a str, start: &str) -> Vec<&'a str> {
    page.split(start).skip(1).map(|rest| rest.split('"').next().unwrap()).collect()
}

/// The values that follow `start` on a page and all its next pages.
async fn paged(client: &Client, first: &str, start: &str) -> Vec<String> {
    let (mut found, mut next) = (Vec::new(), Some(first.to_owned()));
    while let Some(path) = next {
        let shown = page(client, &path).await;
        found.extend(all(&shown, start).into_iter().map(str::to_owned));
        next = all(&shown, "rel=\"next\" href=\"")
            .first()
            .map(|link| link.replace("&amp;", "&").replace("#tags", ""));
    }
    found
}

async fn listed(client: &Client, path: &str) -> Vec<String> {
    paged(client, path, "href=\"/repositories/").await
}

fn runnable(seed: u64, architecture: &str) -> ImageBuilder {
    let labels = json!({ "org.opencontainers.image.description": "A <b>shop</b> href=\"/" });
    let config = json!({ "os": "linux", "architecture": architecture, "rootfs": {}, "seed": seed, "config": { "Labels": labels } });
    ImageBuilder::new(seed).with_config(Content::json(Algorithm::Sha256, media_type::OCI_CONFIG, &config))
}

fn with_layer(media_type: &str) -> ImageBuilder {
    ImageBuilder::new(9).with_layers(vec![Content::new(Algorithm::Sha256, media_type, vec![7; 200_000])])
}

/// A build cache as BuildKit's index, and as its manifest.
async fn push_caches(client: &Client) {
    let config = Content::json(Algorithm::Sha256, "application/vnd.buildkit.cacheconfig.v0", &json!({}));
    let cache = ImageBuilder::new(5).with_config(config.clone()).build();
    client.push_image("acme/shop", Some("cache"), &cache).await;
    client.push_image("ci/cache", None, &cache).await;
    client
        .push_manifest(
            "ci/cache",
            "main",
            &index(Algorithm::Sha256, &[&cache.layers[0], &config], &json!({})),
        )
        .await;
}

/// The registry of the manual's examples. Returns the image `acme/shop:2.4.1`.
async fn fill(client: &Client) -> Image {
    let shop = runnable(1, "amd64").build();
    client.push_image("acme/shop", Some("2.4.1"), &shop).await;
    push_caches(client).await;
    client.push_image("ml/tiny", Some("1"), &with_layer("application/vnd.ollama.image.model").build()).await;
    client.push_image("tools/backup", Some("v2.4.0"), &runnable(2, "arm64").build()).await;
    shop
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "reads the manual")]
async fn the_examples_of_the_manual_find_what_it_says() {
    let node = Process::start(&Options::default());
    let client = node.client();
    let shop = fill(&client).await;
    client.get("/v2/ci/cache/manifests/main").send().await.expect(200);
    client.get("/v2/acme/shop/manifests/2.4.1").send().await.expect(200);
    let manual =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/console.md"))
            .unwrap();
    let examples: Vec<_> = manual.lines().filter(|line| line.starts_with("| `/?")).collect();
    assert!(examples.len() > 5);
    for example in examples {
        let mut cells =
            example.split('|').skip(1).map(|cell| Vec::from_iter(cell.split('`').skip(1).step_by(2)));
        let (path, expected) = (cells.next().unwrap()[0], cells.nth(1).unwrap());
        for digest in [&shop.manifest.digest, &shop.layers[0].digest] {
            assert_eq!(
                listed(&client, &path.replace("DIGITS", &digest.hex()[..13])).await,
                expected,
                "{path}"
            );
        }
    }
    let start = page(&client, &format!("/?q={}/acme/shop@{}", node.address(), shop.manifest.digest)).await;
    for part in ["href=\"/images/acme/shop:2.4.1\"", "A &lt;b&gt;shop", ">image<", ">public<", "just now"] {
        assert!(start.contains(part), "{part}: {start}");
    }
    let cache = page(&client, "/repositories/ci/cache").await;
    assert!(
        cache.contains(&format!("--cache-from type=registry,ref={}/ci/cache:main", node.address())),
        "{cache}"
    );
    client.get("/?sort=colour").header("accept", "text/html").send().await.expect(400);
}

#[tokio::test]
async fn the_start_page_follows_pushes_and_deletions_in_every_order() {
    let node = Process::start(&Options::default());
    let (client, empty) = (node.client(), index(Algorithm::Sha256, &[], &json!({})));
    assert!(listed(&client, "/").await.is_empty());
    let mut names: Vec<_> = (0..60).map(|number| format!("r{number:02}")).collect();
    // Pushes within one millisecond are ordered by name.
    for name in names.iter().rev() {
        client.push_manifest(name, "1", &empty).await;
    }
    for order in ["pushed", "pulls", "size", "name"] {
        assert_eq!(listed(&client, &format!("/?sort={order}&visibility=public")).await, names, "{order}");
    }
    client.delete("/api/v1/repositories?name=r07").send().await.expect(200);
    client.push_image("r55", Some("new"), &ImageBuilder::new(1).build()).await;
    client.push_manifest("r20", "1", &empty).await;
    client.push_manifest("r59", &format!("sha256-{}.sig", empty.digest.hex()), &empty).await;
    names.retain(|name| !["r07", "r20", "r55"].contains(&name.as_str()));
    names.splice(..0, ["r20".to_owned(), "r55".to_owned()]);
    assert_eq!(listed(&client, "/").await, names);
    assert_eq!(listed(&client, "/?q=NEW").await, ["r55"]);
    client.delete("/v2/r55/manifests/new").send().await.expect(202);
    assert!(listed(&client, "/?q=new").await.is_empty());
}

#[tokio::test]
async fn who_may_list_but_not_pull_learns_nothing_about_content() {
    let rules = "[{ users = ['anonymous'], repositories = ['acme/**'], actions = ['catalog'] }, \
                  { users = ['anonymous'], repositories = ['ml/**'], actions = ['catalog', 'pull'] }]";
    let environment = vec![("DOCKLESS_ACCESS_RULES".to_owned(), rules.to_owned())];
    let node = Process::start(&Options { arguments: vec!["--accounts".to_owned()], environment, port: None });
    let root = on(&node.data(), &["user", "add", "root", "--administrator", "--json"]).expect(0).json();
    let shop = fill(&node.client().with_basic("root", root["password"].as_str().unwrap())).await;
    let client = node.client();
    assert_eq!(listed(&client, "/").await, ["ml/tiny", "acme/shop"]);
    assert_eq!(listed(&client, "/?visibility=private").await, ["acme/shop"]);
    let start = page(&client, "/").await;
    assert!(
        ["2.4.1", ":cache", "shop&lt;", "backup"].iter().all(|secret| !start.contains(secret)),
        "{start}"
    );
    for query in ["q=2.4", "kind=image", "kind=cache", &format!("q={}", shop.manifest.digest)] {
        assert!(listed(&client, &format!("/?{query}")).await.is_empty(), "{query}");
    }
}

#[tokio::test]
async fn each_image_has_one_row_on_one_page() {
    let node = Process::start(&Options::default());
    let client = node.client();
    let platforms = [runnable(1, "amd64").build(), runnable(2, "arm64").build()];
    let mut entries = Vec::new();
    for (image, architecture) in platforms.iter().zip(["amd64", "arm64"]) {
        client.push_image("app", None, image).await;
        entries.push(image.manifest.descriptor());
        entries.last_mut().unwrap()["platform"] = json!({ "os": "linux", "architecture": architecture });
    }
    let release =
        |number: u32| index(Algorithm::Sha256, &[], &json!({ "manifests": entries, "number": number }));
    for number in 10..65 {
        client.push_manifest("app", &format!("v{number}"), &release(number)).await;
    }
    client.push_manifest("app", "x-stable", &release(10)).await;
    client.push_manifest("app", &format!("sha256-{}.sig", release(10).digest.hex()), &release(0)).await;
    let expected: Vec<_> =
        [10].into_iter().chain((11..65).rev()).map(|number| release(number).digest.to_string()).collect();
    assert_eq!(paged(&client, "/repositories/app", "name=\"digest\" value=\"").await, expected);
    let shown = page(&client, "/repositories/app?q=V10").await;
    assert_eq!(all(&shown, "class=\"tag\" href=\"/images/app:"), ["v10", "x-stable"]);
    assert!(shown.contains("<span>linux/amd64</span> <span>linux/arm64</span>"), "{shown}");
}

#[tokio::test]
async fn selected_images_are_deleted_except_immutable_ones() {
    let environment =
        vec![("DOCKLESS_TAGS_IMMUTABLE".to_owned(), "[{ repositories = 'app', tags = 'v*' }]".to_owned())];
    let node = Process::start(&Options { environment, ..Options::default() });
    let client = node.client();
    let images = [1, 2, 3].map(|seed| ImageBuilder::new(seed).build());
    for (tag, image) in ["v1", "old", "stays"].into_iter().zip(&images) {
        client.push_image("app", Some(tag), image).await;
    }
    let tags = async || client.get("/v2/app/tags/list").send().await.expect(200).json()["tags"].take();
    let selection =
        format!("from=app&digest={}&digest={}", images[0].manifest.digest, images[1].manifest.digest);
    let question = page(&client, &format!("/delete?{selection}")).await;
    assert!(question.contains("Delete 2 images of app?") && question.contains(">old<"), "{question}");
    assert!(page(&client, "/delete?from=app").await.contains("Nothing is selected"));
    client.post("/delete").body("from=app").send().await.expect(303);
    client.post("/delete").body(format!("{selection}&digest=typo")).send().await.expect(400);
    assert_eq!(tags().await, json!(["old", "stays", "v1"]));
    let answer = client.post("/delete").body(selection).send().await;
    let text = String::from_utf8_lossy(&answer.body);
    assert!(text.contains("1 of 2 images deleted") && text.contains("immutable"), "{text}");
    assert_eq!(tags().await, json!(["stays", "v1"]));
}
