//! Lists of several pages, and text from others in them.
#![expect(clippy::disallowed_methods, reason = "writes the configuration of a node, and measures processes")]

mod cost;

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;

use dockless_oci::{Algorithm, media_type};
use dockless_testkit::command::{CommandResult, on};
use dockless_testkit::image::index;
use dockless_testkit::process::Options;
use dockless_testkit::{Client, Content, ImageBuilder, Process};
use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};

/// Starts a node whose scanner prints, for the repository `scanned`, a report with these packages.
fn start(packages: &[String], configuration: &str) -> Process {
    let directory = Arc::new(tempfile::tempdir().unwrap());
    let row = |(number, package)| json!({ "VulnerabilityID": format!("CVE-{number}"), "Severity": "HIGH", "PkgName": package });
    let rows = Vec::from_iter(packages.iter().enumerate().map(row));
    let report =
        json!({ "SchemaVersion": 2, "ArtifactName": "image", "Results": [{ "Vulnerabilities": rows }] });
    let path = directory.path().join("report.json");
    fs::write(&path, report.to_string()).unwrap();
    let scan =
        format!("[[scan]]\nname = \"packages\"\nrepositories = \"scanned\"\ncommand = [\"cat\", {path:?}]\n");
    fs::write(directory.path().join("node.toml"), format!("{configuration}\n{scan}")).unwrap();
    let arguments = vec!["--config".to_owned(), "node.toml".to_owned()];
    Process::start_in(directory, &Options { arguments, ..Options::default() })
}

/// Starts a node with accounts. The client is that of an administrator.
fn start_with_accounts() -> (Process, Client) {
    let node = start(&[], "[access]\naccounts = true\n");
    let password = run(&node, "user add a --administrator --json").expect(0).json()["password"].clone();
    let client = node.client().with_basic("a", password.as_str().unwrap());
    (node, client)
}

fn run(node: &Process, words: &str) -> CommandResult {
    on(&node.data(), &Vec::from_iter(words.split(' ')))
}

/// Pushes a manifest under each pair of a repository and a tag.
async fn push_all(client: &Client, manifest: &Content, names: impl Iterator<Item = (String, String)>) {
    let push = |(repository, tag): (String, String)| async move {
        client.push_manifest(&repository, &tag, manifest).await;
    };
    stream::iter(names).for_each_concurrent(32, push).await;
}

/// Pushes one image with the tags `0`, `1` and so on.
async fn push_tags(node: &Process, repository: &str, count: usize) {
    let image = ImageBuilder::new(1).build();
    node.client().push_image(repository, Some("0"), &image).await;
    push_all(&node.client(), &image.manifest, (1..count).map(|tag| (repository.to_owned(), tag.to_string())))
        .await;
}

/// Pushes `count` different manifests without content. `name` gives the repository and the tag of each.
async fn push_indexes(node: &Process, count: usize, name: fn(usize) -> (String, String)) {
    let client = &node.client();
    let push = |number: usize| async move {
        let (repository, tag) = name(number);
        let manifest =
            index(Algorithm::Sha256, &[], &json!({ "annotations": { "number": number.to_string() } }));
        client.push_manifest(&repository, &tag, &manifest).await;
    };
    stream::iter(0..count).for_each_concurrent(32, push).await;
}

/// Gives the first snapshot of the new volume `data` so many tags.
async fn push_snapshots(node: &Process, client: &Client, count: usize) {
    run(node, "volume create data --size 64MiB").expect(0);
    run(node, "volume snapshot data 0").expect(0);
    let request = client.get("/v2/volumes/data/manifests/0").header("accept", media_type::OCI_INDEX);
    let bytes = request.send().await.expect(200).body.to_vec();
    let manifest = Content::new(Algorithm::Sha256, media_type::OCI_INDEX, bytes);
    push_all(client, &manifest, (1..count).map(|tag| ("volumes/data".to_owned(), tag.to_string()))).await;
}

async fn get(node: &Process, path: &str) -> Value {
    node.client().get(&format!("/api/v1/{path}")).send().await.expect(200).json()
}

/// The number of items in a list, which must differ in `field`.
fn distinct(list: &Value, field: &str) -> usize {
    let items = list.as_array().unwrap();
    assert_eq!(
        BTreeSet::from_iter(items.iter().map(|item| item.pointer(field).unwrap().to_string())).len(),
        items.len()
    );
    items.len()
}

#[tokio::test]
async fn long_lists_of_tags_and_of_the_bin_have_each_entry_once() {
    let node = start(&[], "");
    push_tags(&node, "app", 1_100).await;
    for words in ["tags app", "tags app --newest"] {
        assert_eq!(run(&node, words).expect(0).stdout.lines().count(), 1_101);
        let listed = run(&node, &format!("{words} --json")).expect(0).json();
        assert_eq!((distinct(&listed["tags"], "/tag"), &listed["repository"]), (1_100, &json!("app")));
    }
    run(&node, "rm app --yes").expect(0);
    assert_eq!(run(&node, "bin ls").expect(0).stdout.lines().count(), 1_101);
    assert_eq!(distinct(&run(&node, "bin ls --json").expect(0).json()["images"], "/tag"), 1_100);
    let restored = run(&node, "bin restore app --json").expect(0).json();
    assert_eq!(
        (distinct(&restored["restored"], "/tag"), &restored["omitted"]["restored"]),
        (1_000, &json!(100))
    );
    run(&node, "rm app --yes").expect(0);
    let purged = run(&node, "bin purge app --yes").expect(0).stdout;
    assert!(purged.lines().count() == 1_002 && purged.contains("purged 100 more images"), "{purged}");
}

#[tokio::test]
async fn a_repository_that_grows_between_two_pages_is_listed() {
    let node = start(&[], "");
    push_indexes(&node, 1_100, |number| (format!("team/{number}"), "1".to_owned())).await;
    let first = get(&node, "repositories?sort=size").await;
    node.client().push_image("team/0", Some("2"), &ImageBuilder::new(1).build()).await;
    let path = format!("repositories?sort=size&after={}", first["next"].as_str().unwrap());
    assert_eq!(distinct(&get(&node, &path).await["repositories"], "/name"), 100);
    let sorted_again = get(&node, &path).await;
    assert_eq!((distinct(&sorted_again["repositories"], "/name"), sorted_again.get("next")), (99, None));

    let usage = run(&node, "du --json").expect(0).json();
    assert_eq!(
        (distinct(&usage["repositories"], "/name"), &usage["total"]["repositories"]),
        (1_100, &json!(1_100))
    );
    assert_eq!(usage["repositories"][0]["name"], "team/0");
    assert_eq!(run(&node, "du").expect(0).stdout.matches(" team/").count(), 1_100);
    assert_eq!(run(&node, "gc --dry-run").expect(0).stdout.matches("stays").count(), 1_101);
}

#[tokio::test]
async fn a_long_plan_has_each_expired_tag_once() {
    let node = start(&[], "[[gc.retention]]\nrepositories = \"app\"\nkeep_tags = \"*0\"\n");
    push_indexes(&node, 1_100, |number| ("app".to_owned(), number.to_string())).await;
    let plan = run(&node, "gc --dry-run app").expect(0);
    plan.assert_stderr("990 tags and 990 manifests will be deleted");
    assert_eq!(plan.stdout.lines().count(), 1 + 990 + 1_100);
    assert_eq!(distinct(&run(&node, "gc --dry-run --json").expect(0).json()["manifests"], "/digest"), 1_100);
}

#[tokio::test]
async fn snapshots_have_pages_only_on_request() {
    let (node, client) = start_with_accounts();
    let get = async |path: &str| client.get(&format!("/api/v1/{path}")).send().await.expect(200).json();
    push_snapshots(&node, &client, 1_100).await;
    let whole = get("volumes/data/snapshots").await;
    assert_eq!((distinct(&whole["snapshots"], "/tag"), whole.get("next")), (1_100, None));
    let inspected = run(&node, "volume inspect data --json").expect(0).json();
    assert_eq!((&inspected["snapshots"], &inspected["name"]), (&whole["snapshots"], &json!("data")));
    assert_eq!(run(&node, "volume inspect data").expect(0).stdout.matches("\nsnapshot ").count(), 1_100);

    let first = get("volumes/data/snapshots?n=1000").await;
    let path = format!("volumes/data/snapshots?n=1000&after={}", first["next"].as_str().unwrap());
    let (kept, forgotten) = (get(&path).await, get(&path).await);
    assert_eq!((distinct(&kept["snapshots"], "/tag"), &kept), (100, &forgotten));
    client.get("/api/v1/volumes/data/snapshots?after=x").send().await.expect(400);
}

#[tokio::test]
async fn the_pages_of_a_search_share_one_reading_of_the_tags() {
    let node = start(&vec!["zlib".to_owned(); 200], "");
    push_tags(&node, "scanned", 1_100).await;
    run(&node, "scan scanned:0 --wait").expect(0);
    let first = get(&node, "vulnerabilities?q=zlib").await;
    run(&node, "tag scanned:0 new").expect(0);
    let path = format!("vulnerabilities?q=zlib&after={}", first["next"].as_str().unwrap());
    let (kept, read_again) = (get(&node, &path).await, get(&node, &path).await);
    let count = |page: &Value| distinct(&page["findings"], "/vulnerability/id");
    assert_eq!(count(&first) + count(&kept), 200);
    let tags = |page: &Value| page["findings"][0]["tags"].as_array().unwrap().len();
    assert_eq!((tags(&kept), tags(&read_again)), (1_100, 1_101));
}

#[tokio::test]
async fn a_line_break_in_the_name_of_a_package_forges_no_line() {
    let policy = "[[trust.policy]]\nrepositories = \"scanned\"\nrefuse_severity = \"high\"\n";
    let node = start(&["zlib\nforged".to_owned()], policy);
    push_tags(&node, "scanned", 1).await;
    let texts = [
        run(&node, "scan scanned:0 --wait").expect(1).stdout,
        run(&node, "vulnerable zlib --csv").expect(0).stdout,
        run(&node, "files scanned:0").expect(1).stderr,
        node.client().get("/v2/scanned/manifests/0").send().await.expect(403).json()["errors"][0]["message"]
            .as_str()
            .unwrap()
            .to_owned(),
    ];
    for text in texts {
        assert!(text.contains("forged") && !text.contains("\nforged"), "{text}");
    }
    assert!(!node.stderr().contains("\nforged"), "{}", node.stderr());
}

#[tokio::test]
async fn a_quota_releases_a_deletion_from_a_long_bin() {
    let node = start(&[], "[[storage.quotas]]\nrepositories = \"team/**\"\nbytes = \"150KB\"\n");
    for repository in ["other", "team/a", "team/app"] {
        push_tags(&node, repository, 100).await;
        run(&node, &format!("rm {repository} --yes")).expect(0);
    }
    for (seed, repository) in [(2, "team/app"), (3, "team/app-2"), (4, "team/a")] {
        let image = ImageBuilder::new(seed).layers(1, 100_000).build();
        node.client().push_image(repository, Some("large"), &image).await;
        run(&node, &format!("rm {repository}:large")).expect(0);
    }
}

#[tokio::test]
async fn a_page_of_findings_ends_within_an_image_with_many_tags() {
    let node = start(&vec!["zlib".to_owned(); 1_200], "");
    push_tags(&node, "scanned", 400).await;
    run(&node, "scan scanned:0 --wait").expect(0);
    let page = node.client().get("/api/v1/vulnerabilities?q=zlib").send().await.expect(200);
    assert!(page.body.len() < 1_100_000, "{}", page.body.len());
    let found = run(&node, "vulnerable zlib --json").expect(0).json();
    assert_eq!((distinct(&found["findings"], "/vulnerability/id"), &found["searched"]), (1_200, &json!(1)));
    assert_eq!(run(&node, "vulnerable zlib --csv").expect(0).stdout.lines().count(), 1_201);
    let scans = run(&node, "scan scanned:0 --json").expect(0).json();
    assert_eq!(distinct(&scans["report"]["vulnerabilities"], "/id"), 1_200);
    assert_eq!((&scans["state"], scans["report"].get("next")), (&json!("passed"), None));
    assert_eq!(run(&node, "scan scanned:0").expect(0).stdout.matches("CVE-").count(), 1_200);

    let path = "repositories/scanned/scans/0?q=cve-2&n=100";
    let first = get(&node, path).await;
    let rest = get(&node, &format!("{path}&after={}", first["report"]["next"].as_str().unwrap())).await;
    assert_eq!((distinct(&rest["report"]["vulnerabilities"], "/id"), rest["report"].get("next")), (11, None));
}

#[tokio::test]
async fn the_name_of_a_package_neither_stops_a_list_nor_controls_a_terminal() {
    let package = format!("zlib\u{1b}[2J\u{9b}\u{202e}{}", "é".repeat(70_000));
    let node =
        start(&[package], "[[trust.policy]]\nrepositories = \"scanned\"\nrefuse_severity = \"high\"\n");
    push_tags(&node, "scanned", 1).await;
    let mut texts = vec![run(&node, "scan scanned:0 --wait").expect(1).stdout];
    for words in ["vulnerable zlib", "vulnerable zlib --csv", "vulnerable zlib --json"] {
        texts.push(run(&node, words).expect(0).stdout);
    }
    let refusal = node.client().get("/v2/scanned/manifests/0").send().await.expect(403).json();
    texts.push(refusal["errors"][0]["message"].as_str().unwrap().to_owned());
    for text in texts {
        assert!(text.contains("zlib") && text.len() < 5_000, "{text}");
        assert!(!text.contains(['\u{1b}', '\u{9b}', '\u{202e}']), "{text}");
    }
}

#[tokio::test]
async fn accounts_have_pages_only_on_request() {
    let (node, client) = start_with_accounts();
    for words in ["user add b", "user add c"] {
        run(&node, words).expect(0);
    }
    for name in ["x", "y", "z"] {
        run(&node, &format!("org add {name}")).expect(0);
        run(&node, &format!("public add {name}/app")).expect(0);
        client
            .post("/api/v1/tokens")
            .header("content-type", "application/json")
            .body(json!({ "name": name }).to_string())
            .send()
            .await
            .expect(200);
    }
    for (path, key) in [
        ("users", "users"),
        ("organisations", "organisations"),
        ("tokens", "tokens"),
        ("public", "repositories"),
    ] {
        let get = async |query: &str| {
            client.get(&format!("/api/v1/{path}?{query}")).send().await.expect(200).json()
        };
        let (whole, first) = (get("").await, get("n=2").await);
        let second = get(&format!("n=2&after={}", first["next"].as_str().unwrap())).await;
        let names = |page: &Value| {
            Vec::from_iter(
                page[key].as_array().unwrap().iter().map(|item| item.get("name").unwrap_or(item).clone()),
            )
        };
        assert_eq!([names(&first), names(&second)].concat(), names(&whole));
        assert_eq!((names(&whole).len(), whole.get("next"), second.get("next")), (3, None, None));
    }
}

#[tokio::test]
async fn a_rename_names_a_public_pattern_of_a_later_page() {
    let (node, client) = start_with_accounts();
    client.push_image("team/old", Some("1"), &ImageBuilder::new(1).build()).await;
    for name in (0..1_000).map(|number| format!("team/{number}")).chain(["team/old".to_owned()]) {
        let body = json!({ "repositories": name, "public": true }).to_string();
        client
            .post("/api/v1/public")
            .header("content-type", "application/json")
            .body(body)
            .send()
            .await
            .expect(200);
    }
    let renamed = run(&node, "rename team/old team/new --json").expect(0).json();
    assert_eq!(renamed["no_longer_apply"], json!(["public access for team/old"]));
}
