//! Disk space: removed content is deleted from the disk, and the commands report when.

use std::path::Path;

use dockless_oci::Algorithm;
use dockless_runtime::clock::real::RealClock;
use dockless_runtime::disk::{RealDisk, write_file_durable};
use dockless_runtime::{Clock as _, Disk as _};
use dockless_testkit::command::on;
use dockless_testkit::image::{index, random_bytes};
use dockless_testkit::process::Options;
use dockless_testkit::{Image, ImageBuilder, Process};
use serde_json::json;

/// The total size of the stored blobs.
fn stored(data: &Path) -> u64 {
    let blobs = data.join("store/blobs/sha256");
    let shards = RealDisk.list(&blobs).unwrap();
    let files = shards.iter().flat_map(|shard| {
        let shard = blobs.join(&shard.name);
        RealDisk.list(&shard).unwrap().into_iter().map(move |file| shard.join(file.name))
    });
    files.map(|file| RealDisk.stat(&file).unwrap().size).sum()
}

#[tokio::test]
async fn gc_deletes_removed_content_from_the_disk() {
    let node = Process::start(&Options::default());
    let (data, client) = (node.data(), node.client());
    let (image, kept) = (ImageBuilder::new(1).layers(2, 100_000).build(), ImageBuilder::new(2).build());
    client.push_image("you/app", Some("1"), &image).await;
    client.push_image("you/app", Some("2"), &kept).await;
    let size = |image: &Image| image.blobs().map(|blob| blob.bytes.len() as u64).sum::<u64>();
    assert_eq!(stored(&data), size(&image) + size(&kept));
    assert!(!on(&data, &["du"]).expect(0).stdout.contains("unused"));

    on(&data, &["rm", "you/app:1"]).expect(0);
    assert!(on(&data, &["du"]).expect(0).stdout.contains("unused, will be freed: 195 KiB on 20"));
    let unused = on(&data, &["du", "--json"]).expect(0).json();
    assert_eq!(unused["unused"]["bytes"], size(&image));
    let early = on(&data, &["gc"]).expect(0).stdout;
    assert!(
        early.starts_with("freed 0 B: 0 manifests, 0 blobs\nunused, will be freed: 195 KiB on "),
        "{early}"
    );
    assert_eq!(on(&data, &["gc", "--now"]).expect(0).stdout, "freed 195 KiB: 1 manifest, 3 blobs\n");
    assert_eq!(stored(&data), size(&kept));
    let again = on(&data, &["gc", "--now", "--json"]).expect(0).json();
    assert_eq!((&again["files"], &again["unused"]["files"]), (&0.into(), &0.into()));
    let _ = client.get("/v2/you/app/manifests/2").send().await.expect(200);
}

#[tokio::test]
async fn one_prune_frees_a_build_cache_at_its_quota() {
    let directory = tempfile::tempdir().unwrap();
    let quota = directory.path().join("dockless.toml");
    let text = "[[storage.quotas]]\nrepositories = 'cache'\nbytes = '350KiB'\n";
    write_file_durable(&RealDisk, &quota, text.as_bytes(), false).unwrap();
    let environment = vec![("DOCKLESS_CONFIG".to_owned(), quota.display().to_string())];
    let node = Process::start(&Options { environment, ..Options::default() });
    let (data, client) = (node.data(), node.client());
    let build = |seed| ImageBuilder::new(seed).layers(1, 100_000).build();
    let signature = |seed, of: &Image| ImageBuilder::new(seed).layers(1, 10).subject(&of.manifest).build();
    let (old, current, platform, unfinished) =
        (build(1), build(2), build(3), ImageBuilder::new(4).layers(1, 10).build());
    let (of_old, of_current) = (signature(5, &old), signature(6, &current));
    for (image, signature) in [(&old, &of_old), (&current, &of_current)] {
        client.push_image("cache", Some("latest"), image).await;
        client.push_image("cache", None, signature).await;
    }
    for image in [&platform, &unfinished] {
        client.push_image("cache", None, image).await;
    }
    client
        .push_manifest("cache", "multi", &index(Algorithm::Sha256, &[&platform.manifest], &json!({})))
        .await;
    let next = build(7);
    let upload = format!("/v2/cache/blobs/uploads/?digest={}", next.layers[0].digest);
    let _ = client.post(&upload).body(next.layers[0].bytes.clone()).send().await.expect(403);

    let listed = format!("cache@{}\n", old.manifest.digest);
    let prune = |more: &[&str]| on(&data, &[&["prune", "cache"], more].concat()).expect(0).stdout;
    assert_eq!(prune(&["--untagged=1h"]), "removed 0 untagged manifests, freed 0 B\n");
    assert_eq!(
        prune(&["--untagged", "--dry-run"]),
        format!("would remove {listed}would remove 1 untagged manifest\n")
    );
    let before = stored(&data);
    assert!(
        prune(&["--untagged"]).starts_with(&format!("removed {listed}removed 1 untagged manifest, freed 9"))
    );
    assert!(before - stored(&data) > 100_000);
    for (image, status) in [
        (&old, 404),
        (&of_old, 404),
        (&current, 200),
        (&of_current, 200),
        (&platform, 200),
        (&unfinished, 200),
    ] {
        let _ =
            client.get(&format!("/v2/cache/manifests/{}", image.manifest.digest)).send().await.expect(status);
    }
    client.push_image("cache", Some("latest"), &next).await;
}

#[tokio::test]
async fn du_accounts_for_every_file_of_the_data_directory() {
    let node = Process::start(&Options::default());
    node.client().push_image("app", Some("1"), &ImageBuilder::new(1).layers(1, 1 << 20).build()).await;
    write_file_durable(&RealDisk, &node.data().join("notes"), &random_bytes(1, 2 << 20), false).unwrap();
    let disk = on(&node.data(), &["du", "--json"]).expect(0).json()["disk"].clone();
    let kinds = disk["kinds"].as_array().unwrap();
    let mib =
        |kind: &str| kinds.iter().find(|one| one["kind"] == kind).unwrap()["bytes"].as_u64().unwrap() >> 20;
    assert!(mib("images") == 1 && mib("other") >= 2, "{disk}");
    assert_eq!(disk["bytes"], kinds.iter().map(|one| one["bytes"].as_u64().unwrap()).sum::<u64>());
    assert!(on(&node.data(), &["du"]).expect(0).stdout.contains("pushed images and replicas"));
}

#[tokio::test]
async fn a_rule_sets_how_long_untagged_manifests_stay() {
    let directory = tempfile::tempdir().unwrap();
    let rules = directory.path().join("dockless.toml");
    let rule = |name, time| format!("[[gc.retention]]\nrepositories = '{name}'\nuntagged_after = '{time}'\n");
    write_file_durable(&RealDisk, &rules, (rule("cache", "2h") + &rule("kept", "never")).as_bytes(), false)
        .unwrap();
    let environment = vec![("DOCKLESS_CONFIG".to_owned(), rules.display().to_string())];
    let node = Process::start(&Options { environment, ..Options::default() });
    for (repository, hours) in [("cache", vec![2]), ("kept", vec![]), ("other", vec![])] {
        for seed in [1, 2] {
            node.client().push_image(repository, Some("latest"), &ImageBuilder::new(seed).build()).await;
        }
        let plan = node
            .client()
            .get(&format!("/api/v1/gc/plan?repository={repository}"))
            .send()
            .await
            .expect(200)
            .json();
        let times = plan["manifests"].as_array().unwrap().iter().filter_map(|one| one["goes_at_ms"].as_u64());
        let hours_until = |at_ms: u64| (at_ms - RealClock::new().unix_ms()).div_ceil(3_600_000);
        assert_eq!(times.map(hours_until).collect::<Vec<_>>(), hours, "{plan}");
    }
}
