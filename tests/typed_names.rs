//! Commands understand what people type, and say when that has no effect.

use dockless_testkit::machine::Kind;
use dockless_testkit::{ImageBuilder, Machine};
use serde_json::json;

fn node(configuration: &str) -> Machine {
    Machine::new(Kind::Cluster).configured(configuration).started()
}

#[tokio::test]
async fn the_public_name_of_the_node_is_no_part_of_a_repository() {
    let machine = node("http.public_url = 'https://registry.example.org'");
    for repository in ["team/app", "other.example.org/app"] {
        machine.client().push_image(repository, Some("1"), &ImageBuilder::new(1).build()).await;
    }
    machine.ok("tag registry.example.org/team/app:1 registry.example.org/team/app:stable");
    machine.ok("inspect team/app:stable");
    machine.ok("inspect other.example.org/app:1");
    let listed = machine.client().get("/v2/_catalog").send().await.expect(200).json();
    assert_eq!(listed["repositories"], json!(["other.example.org/app", "team/app"]));
}

#[test]
fn config_shows_the_rules_with_which_the_node_was_started() {
    let machine = node("[[tags.immutable]]\nrepositories = 'released/**'\ntags = 'v*'");
    let shown = machine.run(&["config"]).expect(0).stdout;
    assert!(shown.contains("released/**") && shown.contains("--config"), "{shown}");
}

#[tokio::test]
async fn changes_without_effect_and_refused_pushes_are_explained() {
    let machine = node("access.accounts = true");
    let password = machine.add_user("bob");
    machine.ok("org add acme");
    machine.run(&["org", "member", "acme", "nobody"]).expect(3).assert_stderr("no user nobody");
    for (command, note) in [
        ("org member acme bob", None),
        ("public add acme", Some("'acme/**'")),
        ("public add acme/site", None),
    ] {
        let said = machine.run(&Vec::from_iter(command.split(' '))).expect(0).stderr;
        assert!(note.map_or(said.is_empty(), |note| said.contains(note)), "{command}: {said}");
    }
    machine.ok("org team acme web --member bob --grant acme/web/**=push");
    let bob = machine.client().with_basic("bob", &password);
    let refused = bob.post("/v2/acme/other/blobs/uploads/").send().await.expect(403).json();
    assert_eq!(
        refused["errors"][0]["message"],
        "bob may not push here, but for example to bob/**, acme/web/**"
    );
}
