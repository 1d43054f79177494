//! Finding the images that have a vulnerability or package.

use dockless_testkit::command::on;
use serde_json::{Value, json};

use super::{SCRIPTED, push, scan, scripted, start, trivy};

fn repositories(found: &Value) -> Vec<&str> {
    found["findings"].as_array().unwrap().iter().map(|one| one["repository"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn a_vulnerability_is_found_where_the_reader_may_pull() {
    let node = start(SCRIPTED);
    for (name, script) in [
        ("open/app:1", trivy(&[("CVE-2024-3094", "CRITICAL", "=2")])),
        ("open/clean:1", trivy(&[("CVE-2024-309", "LOW", "")])),
        ("open/unknown:1", "exit 126".to_owned()),
        ("secret/app:1", trivy(&[("CVE-2024-3094", "HIGH", "")])),
    ] {
        push(&node, name, scripted(&script)).await;
        scan(&node, name);
    }
    let run = |words: &str| on(&node.data(), &Vec::from_iter(words.split(' '))).expect(0);
    let found = run("vulnerable cve-2024-3094 --json").json();
    assert_eq!(repositories(&found), ["open/app", "secret/app"]);
    assert_eq!((&found["searched"], &found["unscanned"]), (&json!(3), &json!(1)));
    assert_eq!(repositories(&run("vulnerable CVE-2024-309 --json").json()), ["open/clean"]);
    assert_eq!(repositories(&run("vulnerable zli --severity critical --json").json()), ["open/app"]);
    run("vulnerable CVE-1999-1").assert_stderr("1 further image are unknown");
    let table = run("vulnerable CVE-2024-3094 --csv").stdout;
    assert!(table.lines().count() == 3 && table.contains("'=2"), "a spreadsheet gets no formula: {table}");

    let directory = node.directory();
    drop(node);
    let node = super::start_in(directory, &format!("[access]\naccounts = true\n{SCRIPTED}"));
    on(&node.data(), &["public", "add", "open/**"]).expect(0);
    let reader = node.client().with_basic(
        "bob",
        on(&node.data(), &["user", "add", "bob", "--json"]).json()["password"].as_str().unwrap(),
    );
    let found = reader.get("/api/v1/vulnerabilities?q=CVE-2024-3094").send().await.expect(200).json();
    assert_eq!((repositories(&found), &found["searched"]), (vec!["open/app"], &json!(2)));
    for path in ["/vulnerabilities?q=zlib", "/vulnerabilities?q=zlib&format=csv"] {
        let page = String::from_utf8(reader.get(path).send().await.expect(200).body.to_vec()).unwrap();
        assert!(page.contains("open/app") && !page.contains("secret/app"), "{page}");
    }
    reader.get("/?q=CVE-2024-3094").header("accept", "text/html").send().await.expect(303);
}

#[tokio::test]
async fn a_vulnerability_is_found_in_a_running_image_whose_tag_has_moved() {
    let node = start(SCRIPTED);
    let mut images = Vec::new();
    for (name, severity) in [("idle:1", "LOW"), ("app:1", "HIGH")] {
        images.push(push(&node, name, scripted(&trivy(&[("CVE-2024-3094", severity, "")]))).await);
        scan(&node, name);
    }
    push(&node, "app:1", scripted(&trivy(&[]))).await;
    let running = &images[1].manifest.digest;
    let group =
        json!({ "image": "r.lan/app:1", "digests": [running], "running": 1, "stopped": 0, "since_ms": 1 });
    let report = json!({ "id": "1", "name": "edge-1", "groups": [group] });
    node.client().post("/agent/v1/containers").body(report.to_string()).send().await.expect(200);

    let found = on(&node.data(), &["vulnerable", "CVE-2024-3094", "--running", "--json"]).expect(0).json();
    assert_eq!(repositories(&found), ["app"]);
    assert_eq!(
        (&found["findings"][0]["digest"], &found["findings"][0]["machines"]),
        (&json!(running), &json!(["edge-1"]))
    );
    let table = on(&node.data(), &["vulnerable", "CVE-2024-3094", "--running"]).expect(0).stdout;
    let page = node.client().get("/vulnerabilities?q=CVE-2024-3094&running=true").send().await.expect(200);
    for text in [table, String::from_utf8(page.body.to_vec()).unwrap()] {
        assert!(text.contains("runs on 1 machine: edge-1") && !text.contains("idle"), "{text}");
    }
}
