//! Lists of several pages, and text from others in them.
#![expect(clippy::disallowed_methods, reason = "writes the configuration of a node, and measures processes")]

mod cost;

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;

use dockless_testkit::command::{CommandResult, on};
use dockless_testkit::process::Options;
use dockless_testkit::{Content, ImageBuilder, Process};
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

fn run(node: &Process, words: &str) -> CommandResult {
    on(&node.data(), &Vec::from_iter(words.split(' ')))
}

/// Pushes a manifest under each pair of a repository and a tag.
async fn push_all(node: &Process, manifest: &Content, names: impl Iterator<Item = (String, String)>) {
    let client = &node.client();
    let push = |(repository, tag): (String, String)| async move {
        client.push_manifest(&repository, &tag, manifest).await;
    };
    stream::iter(names).for_each_concurrent(32, push).await;
}

/// Pushes one image with the tags `0`, `1` and so on.
async fn push_tags(node: &Process, repository: &str, count: usize) {
    let image = ImageBuilder::new(1).build();
    node.client().push_image(repository, Some("0"), &image).await;
    push_all(node, &image.manifest, (1..count).map(|tag| (repository.to_owned(), tag.to_string()))).await;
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

    let page = async |after: &str| {
        let path = format!("/api/v1/bin?after={}", after.replace(' ', "%20").replace('#', "%23"));
        node.client().get(&path).send().await.expect(200).json()
    };
    let first = page("").await;
    let next = first["next"].as_str().unwrap();
    let (kept, forgotten) = (page(next).await, page(next).await);
    assert_eq!(distinct(&kept["images"], "/tag"), 100);
    assert_eq!(kept, forgotten, "a cursor outlives the sorted list");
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
    let node = start(&[], "[access]\naccounts = true\n");
    let password = run(&node, "user add a --administrator --json").expect(0).json()["password"].clone();
    let client = node.client().with_basic("a", password.as_str().unwrap());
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
