//! What is scanned, which results count, and how they are shown.

use std::fs;

use dockless_oci::{Algorithm, media_type};
use dockless_testkit::command::on;
use dockless_testkit::image::index;
use dockless_testkit::wait::until;
use dockless_testkit::{Content, ImageBuilder, Process};
use serde_json::{Value, json};

use super::{SCRIPTED, push, scan, scripted, start, start_in, trivy};

const RESULT: &str = "application/vnd.dockless.scan.v1";

async fn page(node: &Process, path: &str) -> String {
    String::from_utf8(node.client().get(path).send().await.expect(200).body.to_vec()).unwrap()
}

/// The manifests of the results of an image, own and other ones.
async fn stored(node: &Process, repository: &str, image: &Content) -> Vec<Value> {
    let path = format!("/v2/{repository}/referrers/{}?artifactType={RESULT}", image.digest);
    node.client().get(&path).send().await.expect(200).json()["manifests"].as_array().unwrap().clone()
}

async fn only_result(node: &Process, repository: &str, image: &Content) -> Content {
    let found = stored(node, repository, image).await;
    assert_eq!(found.len(), 1, "{found:?}");
    let path = format!("/v2/{repository}/manifests/{}", found[0]["digest"].as_str().unwrap());
    Content::new(
        Algorithm::Sha256,
        media_type::OCI_MANIFEST,
        node.client().get(&path).send().await.expect(200).body,
    )
}

#[tokio::test]
async fn an_index_has_the_worst_state_of_its_platforms() {
    let node = start(SCRIPTED);
    let grype = json!({ "descriptor": { "name": "grype" }, "matches": [{
        "vulnerability": { "id": "GHSA-1", "severity": "High", "dataSource": "javascript:alert(1)", "fix": { "versions": ["2.1"] } },
        "relatedVulnerabilities": [{ "id": "CVE-7" }],
        "artifact": { "name": "<left-pad>", "version": "2.0" },
    }] });
    let good = push(&node, "app:good", scripted(&trivy(&[("CVE-1", "LOW", ""), ("CVE-1", "LOW", "")]))).await;
    let bad = push(&node, "app:bad", scripted(&format!("echo '{grype}'; exit 1"))).await;
    let elsewhere = scripted("").build();
    for (tag, second) in [("both", &bad), ("sparse", &elsewhere)] {
        node.client()
            .push_manifest(
                "app",
                tag,
                &index(Algorithm::Sha256, &[&good.manifest, &second.manifest], &json!({})),
            )
            .await;
    }
    assert_eq!(scan(&node, "app:good --json").expect(0).json()["vulnerabilities"], json!({ "low": 1 }));
    assert_eq!(scan(&node, "app:sparse --json").expect(1).json()["state"], "unscanned");
    let both = scan(&node, "app:both --json").expect(1).json();
    assert_eq!(
        (&both["state"], &both["vulnerabilities"]),
        (&"failed".into(), &json!({ "low": 1, "high": 1 }))
    );
    let found = &both["report"]["vulnerabilities"][0];
    assert_eq!(
        ["id", "severity", "package", "fixed"].map(|name| &found[name]),
        ["GHSA-1", "high", "<left-pad>", "2.1"]
    );
    assert!(page(&node, "/images/app:both").await.contains(">failed<"));
    let report = page(&node, "/scans/app:both?q=cve-7").await;
    assert!(report.contains("&lt;left-pad&gt;") && !report.contains("javascript:"), "{report}");
    assert!(!page(&node, "/scans/app:both?severity=critical").await.contains("GHSA-1"));
}

#[tokio::test]
async fn all_that_can_run_is_scanned_and_nothing_else() {
    let node = start("");
    let before = push(&node, "app:before", scripted("exit 0")).await;
    let node = start_in(node.stop().1, SCRIPTED);
    let config = |kind: &str, value: Value| Content::json(Algorithm::Sha256, kind, &value);
    let layer = |kind: &str, bytes: &'static str| vec![Content::new(Algorithm::Sha256, kind, bytes)];
    let statement = "application/vnd.in-toto+json";
    let others = [
        scripted("")
            .with_config(config("application/vnd.cncf.helm.config.v1+json", json!({ "name": "chart" }))),
        scripted("").artifact("application/spdx+json").subject(&before.manifest),
        ImageBuilder::new(1).with_layers(layer(statement, "{}")),
    ];
    for (number, other) in others.into_iter().enumerate() {
        push(&node, &format!("app:other-{number}"), other).await;
    }
    let disguised = [
        scripted("exit 1").subject(&before.manifest).member("artifactType", RESULT.into()),
        scripted("exit 1")
            .with_config(config("application/vnd.cncf.helm.config.v1+json", json!({ "RootFS": {} }))),
        ImageBuilder::new(1).with_layers(layer(statement, "#script\nexit 1\n\0")),
    ];
    for (number, image) in disguised.into_iter().enumerate() {
        push(&node, &format!("app:image-{number}"), image).await;
    }
    scan(&node, "app:before").expect(0);
    for number in 0..3 {
        assert_eq!(scan(&node, &format!("app:image-{number} --json")).expect(1).json()["state"], "failed");
        scan(&node, &format!("app:other-{number}")).expect(1).assert_stderr("no scans");
        assert_eq!(
            on(&node.data(), &["inspect", &format!("app:other-{number}"), "--json"]).json()["referrers"],
            json!([])
        );
    }
    assert_eq!(
        on(&node.data(), &["pulls", "--json"]).expect(0).json()["pulls"],
        json!([]),
        "a scan is no pull"
    );
}

#[tokio::test]
async fn a_pusher_cannot_supply_a_result() {
    let (node, other) = (start(SCRIPTED), start(SCRIPTED));
    let flag = node.directory().path().join("known");
    let script = format!("test ! -e {}", flag.display());
    let image = push(&node, "app:1", scripted(&script)).await;
    push(&other, "copy:1", scripted(&script)).await;
    scan(&node, "app:1").expect(0);
    scan(&other, "copy:1").expect(0);
    let own = only_result(&node, "app", &image.manifest).await;
    let foreign = only_result(&other, "copy", &image.manifest).await;
    fs::write(&flag, "").unwrap();

    // The results of another node and of another repository.
    for blob in ["{}", ""] {
        node.client().push_blob("copy", &Content::new(Algorithm::Sha256, "", blob)).await;
    }
    for result in [&own, &foreign] {
        node.client().push_manifest("copy", result.digest.as_str(), result).await;
    }
    push(&node, "copy:1", scripted(&script)).await;
    assert_eq!(scan(&node, "copy:1 --json").expect(1).json()["state"], "failed");
    assert!(!on(&node.data(), &["inspect", "copy:1"]).expect(0).stdout.contains("passed"));

    // An earlier result, in place of the current one.
    scan(&node, "app:1 --again").expect(1);
    let current = only_result(&node, "app", &image.manifest).await;
    node.client().push_manifest("app", own.digest.as_str(), &own).await;
    node.client().delete(&format!("/v2/app/manifests/{}", current.digest)).send().await;
    let is_replaced = async || {
        stored(&node, "app", &image.manifest).await.iter().all(|one| one["digest"] != own.digest.as_str())
    };
    until("the old result is still there", is_replaced).await;
    assert_eq!(scan(&node, "app:1 --json").expect(1).json()["state"], "failed");
}

#[tokio::test]
async fn an_error_of_the_scanner_is_a_state_with_its_output() {
    let node = start(&format!("{SCRIPTED}time_max = '2s'"));
    let cases = [
        ("echo no database >&2; exit 1", "exit code 1: no database"),
        ("echo partial; kill -9 $$", "SIGKILL"),
        ("echo started >&2; sleep 600 & wait", "did not end within 2s: started"),
        (r#"echo '{"SchemaVersion":3,"ArtifactName":"a"}'"#, "schema 3"),
    ];
    for (number, (script, _)) in cases.iter().enumerate() {
        push(&node, &format!("app:{number}"), scripted(script)).await;
    }
    for (number, (_, problem)) in cases.iter().enumerate() {
        let shown = scan(&node, &format!("app:{number}")).expect(1);
        shown.assert_stderr("could not examine");
        assert!(shown.stdout.contains(problem), "{}", shown.stdout);
        assert!(page(&node, &format!("/scans/app:{number}")).await.contains(problem));
    }
    node.client().push_mention("foreign", "1", &scripted("exit 0").build().manifest).await;
    assert!(scan(&node, "foreign:1").expect(1).stdout.contains("cannot be read"));
}

#[tokio::test]
async fn exit_code_1_without_a_report_is_an_error_of_grype_and_trivy() {
    let fatal = "echo 2026-01-01T00:00:00Z FATAL no database >&2; exit 1";
    for (script, name, state) in
        [("exit 1", "/usr/bin/grype", "error"), (fatal, "trivy", "error"), ("exit 1", "own", "failed")]
    {
        let command = format!("command = ['sh', '-c', '{script}', '{name}']");
        let node = start(&format!("[[scan]]\nname = 'a'\nrepositories = '**'\nfailure_code = 1\n{command}"));
        push(&node, "app:1", scripted("")).await;
        assert_eq!(scan(&node, "app:1 --json").expect(1).json()["state"], state, "{name}");
    }
}

#[tokio::test]
async fn a_schedule_replaces_results_and_a_backup_keeps_them() {
    let node = start(&format!("{SCRIPTED}rescan_every = '1s'"));
    let flag = node.directory().path().join("known");
    let image = push(&node, "app:1", scripted(&format!("test ! -e {}", flag.display()))).await;
    scan(&node, "app:1").expect(0);
    fs::write(&flag, "").unwrap();
    until("the image is not scanned again", async || scan(&node, "app:1").code == Some(1)).await;
    until("old results pile up", async || stored(&node, "app", &image.manifest).await.len() == 1).await;

    let (backup, restored) = (node.directory().path().join("backup"), tempfile::tempdir().unwrap());
    let (backup, data) = (backup.to_str().unwrap(), node.data());
    on(&data, &["backup", backup]).expect(0);
    on(&restored.path().join(data.file_name().unwrap()), &["restore", backup]).expect(0);
    assert_eq!(scan(&start_in(restored.into(), ""), "app:1 --json").expect(1).json()["state"], "failed");
}
