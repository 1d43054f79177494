//! What a preview says is what happens.

use std::collections::BTreeSet;

use dockless_testkit::command::on;
use dockless_testkit::image::random_bytes;
use dockless_testkit::machine::Kind;
use dockless_testkit::process::Options;
use dockless_testkit::wait::eventually;
use dockless_testkit::{ImageBuilder, Machine, Process};
use serde_json::{Value, json};

use crate::copy::apply;

async fn tags(node: &Process, repository: &str) -> BTreeSet<String> {
    names(&node.client().get(&format!("/v2/{repository}/tags/list")).send().await.json()["tags"])
}

fn names(list: &Value) -> BTreeSet<String> {
    list.as_array().into_iter().flatten().map(|name| name.as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn gc_and_prune_delete_the_tags_that_their_dry_runs_name() {
    let (node, mut deleted) = (Process::start(&Options::default()), 0);
    for seed in 0..12 {
        let (repository, choices) = (format!("app{seed}"), random_bytes(seed, 10));
        for (number, choice) in choices[2..].iter().enumerate() {
            // Several tags share an image, and some are old.
            let (prefix, age) = (
                ["v", "build"][usize::from(choice % 2)],
                ["", "?pushed_ms=1000"][usize::from(choice / 2 % 2)],
            );
            let image = ImageBuilder::new(u64::from(choice / 4 % 3)).build();
            node.client().push_image(&repository, Some(&format!("{prefix}{number}{age}")), &image).await;
        }
        let (newest, before) = (1 + choices[0] % 4, tags(&node, &repository).await);
        let run = |words: &[&str]| on(&node.data(), &[words, &["--json"]].concat()).expect(0).json();
        let planned = match ["", "keep_tags = 'v*'", "keep_pushed_within = '6 months'"]
            .get(usize::from(choices[1] % 4))
        {
            Some(more) => {
                apply(
                    &node,
                    &format!(
                        "[[gc.retention]]\nrepositories = '{repository}'\nkeep_newest = {newest}\n{more}"
                    ),
                )
                .expect(0);
                let plan = run(&["gc", "--dry-run", &repository]);
                run(&["gc"]);
                plan["manifests"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .flat_map(|one| names(&one["expired_tags"]))
                    .collect()
            }
            None => {
                let plan = run(&["prune", &repository, "--keep", &newest.to_string(), "--dry-run"]);
                run(&["prune", &repository, "--keep", &newest.to_string()]);
                names(&plan["removed"])
            }
        };
        assert_eq!(&before - &tags(&node, &repository).await, planned, "seed {seed}");
        deleted += planned.len();
    }
    assert!(deleted > 12, "{deleted}");
}

#[tokio::test]
async fn a_new_rule_replaces_none_and_says_what_it_keeps() {
    let node = Process::start(&Options::default());
    apply(&node, "access.accounts = true").expect(0);
    let added = on(&node.data(), &["user", "add", "root", "--administrator", "--json"]).expect(0).json();
    let releases = "[[gc.retention]]\nname = 'releases'\nrepositories = 'team/**'\nkeep_tags = 'v*'";
    apply(&node, &format!("access.accounts = true\n{releases}")).expect(0);
    let add = async |repositories: &str, time: &str, dry_run: bool| {
        let body = json!({ "value": { "repositories": repositories, "keep_pushed_within": time }, "dry_run": dry_run });
        let client = node.client().with_basic("root", added["password"].as_str().unwrap());
        let request =
            client.post("/api/v1/settings/rules/gc.retention").header("content-type", "application/json");
        String::from_utf8(request.body(body.to_string()).send().await.body.to_vec()).unwrap()
    };
    assert!(add("team/**", "1y", false).await.contains("called `releases`"));
    assert!(add("team/app", "6M", false).await.contains("minutes or months"));
    let preview = add("team/app", "6m", true).await;
    assert!(
        preview.contains("pushed within 6 minutes") && preview.contains("v* are no longer kept"),
        "{preview}"
    );
    add("team/app", "26 weeks", false).await;
    let stored = on(&node.data(), &["settings", "show"]).expect(0).stdout;
    assert!(stored.contains("v*") && stored.contains("26 weeks") && !stored.contains("6M"), "{stored}");
    on(&node.data(), &["prune", "team/app", "--older-than", "6M"])
        .expect(2)
        .assert_stderr("minutes or months");
}

/// A node with the tags `v0`, `build1` and so on in each of some repositories.
async fn with_tags(repositories: &[&str], settings: &str) -> Machine {
    let node = Machine::new(Kind::Swarm).started();
    node.apply_settings(settings);
    for repository in repositories {
        for (number, prefix) in ["v", "build", "v", "build"].iter().enumerate() {
            let image = ImageBuilder::new(number as u64).build();
            node.client().push_image(repository, Some(&format!("{prefix}{number}")), &image).await;
        }
    }
    node
}

/// All tags of some repositories, as `NAME:TAG`.
async fn all_tags(node: &Machine, repositories: &[&str]) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for repository in repositories {
        all.extend(tags(node.process(), repository).await.iter().map(|tag| format!("{repository}:{tag}")));
    }
    all
}

/// The tags whose deletion a plan announces.
fn announced(plan: &Value) -> BTreeSet<String> {
    let effects = plan["effects"].as_array().unwrap().iter().filter(|effect| effect["kind"] == "deleted");
    let lists = effects.map(|effect| effect["description"].as_str().unwrap().split_once(": ").unwrap().1);
    // Such as `team/a (v0, v2), other (v0)`.
    let repositories = lists.flat_map(|list| list.split(')')).filter_map(|one| one.split_once(" ("));
    repositories
        .flat_map(|(name, tags)| {
            tags.split(", ").map(move |tag| format!("{}:{tag}", name.trim_start_matches([',', ';', ' '])))
        })
        .collect()
}

/// Retention rules for different patterns, and perhaps one for immutable tags.
fn random_rules(seed: u64) -> String {
    let choices = random_bytes(seed, 4);
    let keeps = [
        "",
        "keep_newest = 1",
        "keep_newest = 3",
        "keep_tags = 'v*'",
        "keep_tags = 'build*'\nkeep_newest = 1",
    ];
    let mut text = ["", "[[tags.immutable]]\nrepositories = 'team/a'\ntags = 'v0'\n"]
        [usize::from(choices[3] % 2)]
    .to_owned();
    for (pattern, choice) in ["team/a", "team/**", "**"].iter().zip(choices.iter()) {
        let keep = keeps[usize::from(*choice) % keeps.len()];
        if !keep.is_empty() {
            text.extend(["[[gc.retention]]\nrepositories = '", pattern, "'\n", keep, "\n"]);
        }
    }
    format!("# rules\n{text}")
}

#[tokio::test]
async fn new_settings_delete_the_tags_that_their_plan_names() {
    let (repositories, mut deleted) = (["team/a", "team/b", "other"], 0);
    for seed in 0..8 {
        let node = with_tags(&repositories, &random_rules(100 + seed)).await;
        node.ok("gc");
        let (before, file) =
            (all_tags(&node, &repositories).await, node.write("new.toml", &random_rules(seed)));
        let planned = announced(&node.ok(&format!("settings diff {file}")));
        node.ok(&format!("settings apply {file}"));
        node.ok("gc");
        assert_eq!(&before - &all_tags(&node, &repositories).await, planned, "seed {seed}");
        deleted += planned.len();
    }
    assert!(deleted > 8, "{deleted}");
}

#[tokio::test]
async fn a_merge_deletes_the_tags_that_its_plan_names() {
    let (own, mut deleted) = ([["team/a", "first"], ["team/b", "second"]], 0);
    for seed in 0..4 {
        let nodes = [
            with_tags(&own[0], &random_rules(seed)).await,
            with_tags(&own[1], &random_rules(50 + seed)).await,
        ];
        let collect = async || {
            nodes.iter().for_each(|node| drop(node.ok("gc")));
            &all_tags(&nodes[0], &own[0]).await | &all_tags(&nodes[1], &own[1]).await
        };
        let before = collect().await;
        nodes[0].ok("swarm create");
        nodes[1].join(&nodes[0]);
        nodes[0].knows(1).await;
        let planned = announced(&nodes[1].ok("swarm merge --dry-run"));
        nodes[1].ok("swarm merge --yes");
        eventually(async || match &before - &collect().await {
            gone if gone == planned => Ok(()),
            gone => Err(format!("seed {seed}: planned {planned:?}, deleted {gone:?}")),
        })
        .await;
        deleted += planned.len();
    }
    assert!(deleted > 0);
}
