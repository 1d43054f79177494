//! What the console, the REST API and the commands say about a repository and its tags.

use dockless_oci::{Algorithm, media_type};
use dockless_testkit::command::on;
use dockless_testkit::image::index;
use dockless_testkit::process::Options;
use dockless_testkit::wait::until;
use dockless_testkit::{Client, Content, ImageBuilder, Process};
use futures_util::future::join_all;
use serde_json::{Value, json};

fn run(node: &Process, command: &str) -> Value {
    on(&node.data(), &command.split(' ').chain(["--json"]).collect::<Vec<_>>()).expect(0).json()
}

pub(crate) async fn page(client: &Client, path: &str) -> String {
    String::from_utf8(client.get(path).header("accept", "text/html").send().await.expect(200).body.to_vec())
        .unwrap()
}

/// The field `name` of all items of a list, page by page.
async fn listed(client: &Client, path: &str, list: &str, name: &str) -> Vec<String> {
    let (mut all, mut after) = (Vec::new(), String::new());
    loop {
        let page = client.get(&format!("/api/v1/{path}&after={after}")).send().await.expect(200).json();
        all.extend(page[list].as_array().unwrap().iter().map(|row| row[name].as_str().unwrap().to_owned()));
        let Some(next) = page["next"].as_str() else { return all };
        after = next.to_owned();
    }
}

#[tokio::test]
async fn a_repository_is_described_by_its_image_and_counts_pulls() {
    let node = Process::start(&Options::default());
    let labels = json!({
        "org.opencontainers.image.description": "The <shop>",
        "org.opencontainers.image.source": "javascript:alert(1)",
        "org.label-schema.license": "MIT",
    });
    let config =
        json!({ "os": "linux", "architecture": "amd64", "rootfs": {}, "config": { "Labels": labels } });
    let image = ImageBuilder::new(1)
        .with_config(Content::json(Algorithm::Sha256, media_type::OCI_CONFIG, &config))
        .build();
    let client = node.client();
    client.push_image("app", None, &image).await;
    client.push_manifest("app", "1", &index(Algorithm::Sha256, &[&image.manifest], &json!({}))).await;
    let shown = page(&client, "/repositories/app").await;
    for part in ["The &lt;shop&gt;", "Licence MIT", "Not signed", "Not scanned", ">public<", "docker pull"] {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    assert!(!shown.contains("href=\"javascript"));

    client.head("/v2/app/manifests/1").send().await.expect(200);
    for reference in ["1", image.manifest.digest.as_str()].repeat(2) {
        client.get(&format!("/v2/app/manifests/{reference}")).send().await.expect(200);
    }
    let node = Process::start_in(node.stop().1, &Options::default());
    until("the counts are lost", async || run(&node, "about app")["pulls"]["count"] == 2).await;
    let about = run(&node, "about app");
    assert_eq!(
        (&about["current"]["pulls"]["count"], &about["current"]["about"]["licenses"]),
        (&2.into(), &"MIT".into())
    );
}

#[tokio::test]
async fn artifacts_have_their_name_and_command() {
    let node = Process::start(&Options::default());
    let chart = Content::json(
        Algorithm::Sha256,
        "application/vnd.cncf.helm.config.v1+json",
        &json!({ "description": "A chart" }),
    );
    for (name, artifact, parts) in [
        (
            "chart",
            ImageBuilder::new(1).with_config(chart),
            ["Helm chart", "A chart", "/chart --version 1.0.0+7<"],
        ),
        (
            "sbom",
            ImageBuilder::new(2).artifact("application/spdx+json"),
            ["SBOM (SPDX)", "oras pull", "/sbom:1.0.0_7"],
        ),
    ] {
        node.client().push_image(name, Some("1.0.0_7"), &artifact.build()).await;
        for path in [format!("/repositories/{name}"), format!("/images/{name}:1.0.0_7")] {
            let shown = page(&node.client(), &path).await;
            assert!(
                parts.iter().all(|part| shown.contains(part)) && !shown.contains("docker pull"),
                "{shown}"
            );
        }
    }
}

#[tokio::test]
async fn only_those_who_manage_a_repository_learn_its_readers() {
    let rules = "[{ users = ['anonymous'], repositories = ['acme/open'], actions = ['pull'] }, \
                  { users = ['*'], repositories = ['acme/staff'], actions = ['pull'] }]";
    let environment = vec![("DOCKLESS_ACCESS_RULES".to_owned(), rules.to_owned())];
    let node = Process::start(&Options { arguments: vec!["--accounts".to_owned()], environment, port: None });
    let [alice, bob] = ["alice", "bob"].map(|user| {
        node.client().with_basic(user, run(&node, &format!("user add {user}"))["password"].as_str().unwrap())
    });
    run(&node, "org add acme --owner alice");
    run(&node, "org member acme bob");
    let audience = async |client: &Client, name: &str| {
        client.get(&format!("/api/v1/overview?repository=acme/{name}")).send().await.expect(200).json()["audience"].take()
    };
    for (name, visibility) in [("open", "public"), ("staff", "internal"), ("app", "private")] {
        alice.push_image(&format!("acme/{name}"), Some("1"), &ImageBuilder::new(1).build()).await;
        assert_eq!(
            audience(&bob, name).await,
            json!({ "visibility": visibility, "by_configuration": name == "open" })
        );
    }
    let readers = json!([{ "name": "alice", "by": "owner" }, { "name": "bob", "by": "member" }]);
    assert_eq!(audience(&alice, "app").await["readers"], readers);
}

/// There are enough tags for the node to keep their order in memory.
#[tokio::test]
async fn tags_are_listed_newest_first_while_they_change() {
    let node = Process::start(&Options::default());
    let (client, image) = (node.client(), ImageBuilder::new(1).build());
    client.push_image("app", None, &image).await;
    let mut expected = Vec::new();
    for fifty in 0..22 {
        let tags: Vec<_> = (0..50).map(|one| format!("Build-{:04}", fifty * 50 + one)).collect();
        client
            .push_manifest(
                "app",
                &format!("{}?tag={}", image.manifest.digest, tags.join("&tag=")),
                &image.manifest,
            )
            .await;
        expected.extend(tags);
    }
    expected.reverse();
    let newest = async |filter: &str| {
        listed(&client, &format!("repositories/app/tags?sort=pushed&n=400&q={filter}"), "tags", "tag").await
    };
    assert_eq!(newest("").await, expected);

    client.push_image("app", Some("Build-0007"), &ImageBuilder::new(2).build()).await;
    client.delete("/v2/app/manifests/Build-1099").send().await.expect(202);
    client.push_image("app", Some("a"), &ImageBuilder::new(3).build()).await;
    expected.retain(|tag| tag != "Build-0007" && tag != "Build-1099");
    expected.splice(..0, ["a".to_owned(), "Build-0007".to_owned()]);
    assert_eq!(newest("").await, expected);
    assert_eq!(newest("build-109").await, expected[2..11]);
    assert_eq!(run(&node, "tags app --filter 0007")["tags"].as_array().unwrap().len(), 1);
    let shown = page(&client, "/repositories/app").await;
    assert!(
        shown.contains("app:a<") && shown.contains("Build-1098") && !shown.contains("Build-0500"),
        "{shown}"
    );
    client.get("/api/v1/repositories/app/tags?q=a").send().await.expect(400);
}

/// There are enough repositories for the node to keep their names in memory.
#[tokio::test]
async fn a_search_follows_pushes_and_deletions() {
    let node = Process::start(&Options::default());
    let (client, empty) = (node.client(), index(Algorithm::Sha256, &[], &json!({})));
    for first in (0..1_050).step_by(50) {
        let names: Vec<_> = (first..first + 50).map(|number| format!("team/r{number:04}")).collect();
        join_all(names.iter().map(|name| client.push_manifest(name, "1", &empty))).await;
    }
    let found = async || listed(&client, "repositories?q=r004&n=4", "repositories", "name").await;
    let mut expected: Vec<_> = (40..50).map(|number| format!("team/r{number:04}")).collect();
    assert_eq!(found().await, expected);
    client.delete(&format!("/api/v1/repositories?name={}", expected.remove(3))).send().await.expect(200);
    for name in ["team/r0045", "a/r004"] {
        client.push_manifest(name, "2", &empty).await;
    }
    expected.insert(0, "a/r004".to_owned());
    assert_eq!(found().await, expected);
}
