//! The trust policy refuses images by their scans.

use std::fs;

use dockless_oci::Algorithm;
use dockless_testkit::command::on;
use dockless_testkit::image::index;
use dockless_testkit::machine::swarm::member;
use dockless_testkit::{ImageBuilder, Process};
use serde_json::json;

use super::{SCRIPTED, push, scan, scripted, start, trivy};

const RULES: &str = r#"
[[trust.policy]]
repositories = "strict/**"
require_scans = true

[[trust.policy]]
repositories = "**"
refuse_severity = "high"
ignore_unfixed = true
exceptions = [
    { id = "CVE-ACCEPTED", until = "2999-01-01" },
    { id = "CVE-EXPIRED", until = "2020-01-01" },
    { id = "CVE-ELSEWHERE", package = "curl" },
]
"#;

/// Checks that a pull is refused for a reason, or served if that is empty.
async fn check(node: &Process, path: &str, reason: &str) {
    let response = node.client().get(&format!("/v2/{path}")).send().await;
    let expected = if reason.is_empty() { 200 } else { 403 };
    assert!(
        response.status == expected && String::from_utf8_lossy(&response.body).contains(reason),
        "{path}: {response:?}"
    );
}

#[tokio::test]
async fn images_are_refused_by_severity_with_exceptions() {
    let node = start(&format!("{SCRIPTED}{RULES}"));
    let cases = [
        (
            "app",
            trivy(&[("CVE-1", "MEDIUM", "2"), ("CVE-2", "CRITICAL", ""), ("CVE-ACCEPTED", "HIGH", "2")]),
            "",
        ),
        ("app", trivy(&[("CVE-3", "CRITICAL", "2")]), "CVE-3 in zlib"),
        ("app", trivy(&[("CVE-EXPIRED", "HIGH", "2")]), "CVE-EXPIRED"),
        ("app", trivy(&[("CVE-ELSEWHERE", "HIGH", "2")]), "CVE-ELSEWHERE"),
        ("app", "echo fine".to_owned(), "no scan lists"),
        ("app", "exit 127".to_owned(), "could not examine"),
        ("strict/app", "echo fine".to_owned(), ""),
        ("strict/app", "exit 1".to_owned(), "failed the scan"),
    ];
    let mut images = Vec::new();
    for (tag, (repository, script, _)) in cases.iter().enumerate() {
        images.push(push(&node, &format!("{repository}:{tag}"), scripted(script)).await);
    }
    for (tag, ((repository, _, reason), image)) in cases.iter().zip(&images).enumerate() {
        scan(&node, &format!("{repository}:{tag}"));
        check(&node, &format!("{repository}/manifests/{tag}"), reason).await;
        check(&node, &format!("{repository}/manifests/{}", image.manifest.digest), reason).await;
        check(&node, &format!("{repository}/blobs/{}", image.layers[0].digest), reason).await;
    }
    let both = index(Algorithm::Sha256, &[&images[0].manifest, &images[1].manifest], &json!({}));
    node.client().push_manifest("app", "both", &both).await;
    check(&node, "app/manifests/both", "CVE-3").await;
    assert_eq!(on(&node.data(), &["inspect", "app:1", "--json"]).json()["trust"]["verdict"], "refused");
    push(&node, "app:sbom", ImageBuilder::new(1).artifact("application/spdx+json")).await;
    check(&node, "app/manifests/sbom", "").await;
}

#[tokio::test]
async fn a_result_stays_in_force_while_the_scanner_is_broken() {
    let node = start(&format!("{SCRIPTED}{RULES}"));
    let script = node.directory().path().join("script");
    let waiting =
        format!("for _ in $(seq 600); do test -e {0} && exec sh {0}; sleep 0.1; done", script.display());
    push(&node, "app:1", scripted(&waiting)).await;
    check(&node, "app/manifests/1", "has not examined it yet").await;
    let (broken, found) = ("echo no database >&2; exit 1".to_owned(), trivy(&[("CVE-1", "HIGH", "2")]));
    for (text, reason) in [(&trivy(&[]), ""), (&broken, ""), (&found, "CVE-1"), (&broken, "CVE-1")] {
        fs::write(script.with_extension("new"), text).unwrap();
        fs::rename(script.with_extension("new"), &script).unwrap();
        scan(&node, "app:1 --again").expect(i32::from(*text == broken || *text == found));
        check(&node, "app/manifests/1", reason).await;
    }
    for silent in ["exit 1", "exit 0", r#"echo '{"SchemaVersion":2,"ArtifactName":"a","Results":['"#] {
        fs::write(&script, silent).unwrap();
        scan(&node, "app:1 --again").expect(1).assert_stderr("could not examine");
        check(&node, "app/manifests/1", "CVE-1").await;
    }
}

#[tokio::test]
async fn a_mirror_scans_for_itself() {
    let upstream = start(&SCRIPTED.replace("exec sh", &format!("{}; true", trivy(&[]).replace('"', "\\\""))));
    let bad = push(&upstream, "library/app:bad", scripted(&trivy(&[("CVE-1", "HIGH", "2")]))).await;
    push(&upstream, "library/app:good", scripted(&trivy(&[]))).await;
    assert_eq!(scan(&upstream, "library/app:bad --json").expect(0).json()["vulnerabilities"], json!({}));
    let node =
        start(&format!("{SCRIPTED}{RULES}[[upstream]]\naddress = 'docker.io=http://{}'", upstream.address()));
    node.client()
        .get(&format!("/v2/docker.io/library/app/referrers/{}", bad.manifest.digest))
        .send()
        .await
        .expect(200);
    for (tag, reason) in [("bad", "CVE-1"), ("good", "")] {
        let first = node.client().get(&format!("/v2/library/app/manifests/{tag}")).send().await;
        assert!(first.status == 403 || reason.is_empty(), "the first pull is checked too");
        scan(&node, &format!("docker.io/library/app:{tag}")).expect(i32::from(!reason.is_empty()));
        check(&node, &format!("library/app/manifests/{tag}"), reason).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_member_of_a_swarm_scans_what_it_serves() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("node.toml");
    fs::write(&path, format!("{SCRIPTED}{RULES}")).unwrap();
    let arguments = ["--config", path.to_str().unwrap()];
    let first = member(140, None, &[], &arguments);
    let second = member(140, Some(first.port()), &[], &arguments);
    second.knows(1).await;
    for (tag, findings, reason) in [("bad", &[("CVE-1", "HIGH", "2")][..], "CVE-1"), ("good", &[], "")] {
        push(first.process(), &format!("app:{tag}"), scripted(&trivy(findings))).await;
        for node in [first.process(), second.process()] {
            scan(node, &format!("app:{tag}")).expect(i32::from(!reason.is_empty()));
            check(node, &format!("app/manifests/{tag}"), reason).await;
        }
    }
}
