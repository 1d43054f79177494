//! Requests that exceed a limit get a status, an error body and a `Retry-After`. The number of metrics does not grow.

use dockless_testkit::command::on;
use dockless_testkit::process::Options;
use dockless_testkit::{ImageBuilder, Process};

/// The URL for starting uploads.
const UPLOADS: &str = "/v2/team/web/blobs/uploads/";

/// A node with one changed setting.
fn node_with(variable: &str, value: &str) -> Process {
    let environment = vec![(variable.to_owned(), value.to_owned())];
    Process::start(&Options { environment, ..Options::default() })
}

#[tokio::test]
async fn too_many_open_uploads_are_rejected_until_later() {
    let node = node_with("DOCKLESS_UPLOADS_OPEN_MAX", "1");
    let client = node.client();
    let open = client.post(UPLOADS).send().await.expect(202);
    let refused = client.post(UPLOADS).send().await;
    assert_eq!(refused.header("retry-after"), Some("5"), "{refused:?}");
    refused.expect_error(503, "UNAVAILABLE");
    let _ = client.delete(&open.location()).send().await.expect(204);
    let _ = client.post(UPLOADS).send().await.expect(202);
}

#[tokio::test]
async fn a_blob_over_the_limit_is_rejected_for_every_upload_method() {
    let node = node_with("DOCKLESS_UPLOADS_BYTES_MAX", "1KiB");
    let client = node.client();
    let digest = dockless_oci::Digest::sha256(&[7; 1025]);
    let at_once = client.post(&format!("{UPLOADS}?digest={digest}")).body(vec![7; 1025]).send().await;
    at_once.expect_error(413, "DENIED");
    let begun = client.post(UPLOADS).send().await.expect(202);
    client.patch(&begun.location()).body(vec![7; 1025]).send().await.expect_error(413, "DENIED");
    let begun = client.post(UPLOADS).send().await.expect(202);
    let pieces = vec![vec![7; 1024].into(), vec![7; 1].into()];
    client.patch(&begun.location()).stream(pieces).send().await.expect_error(413, "DENIED");
    let begun = client.post(UPLOADS).send().await.expect(202);
    let _ = client.patch(&begun.location()).body(vec![7; 1024]).send().await.expect(202);
}

#[tokio::test]
async fn a_nearly_full_disk_rejects_uploads_and_fails_readiness() {
    let node = node_with("DOCKLESS_LIMITS_DISK_FREE_MIN", "1000000TiB");
    let client = node.client();
    client.post(UPLOADS).send().await.expect_error(413, "DENIED");
    let ready = client.get("/readyz").send().await.expect(503).json();
    assert_eq!((&ready["ready"], &ready["reasons"][0]["code"]), (&false.into(), &"disk".into()));
    let _ = client.get("/healthz").send().await.expect(200);
    on(&node.data(), &["healthcheck"]).expect(0);
    on(&node.data(), &["healthcheck", "--ready"]).expect(1).assert_stderr("disk");
}

#[tokio::test]
async fn metrics_do_not_depend_on_the_repositories() {
    let node = Process::start(&Options::default());
    let client = node.client();
    let mut series = Vec::new();
    for number in 0..22 {
        client.push_image(&format!("hidden/{number}"), Some("v1"), &ImageBuilder::new(1).build()).await;
        let page = client.get("/metrics").send().await.expect(200);
        let page = String::from_utf8(page.body.to_vec()).unwrap();
        assert!(!page.contains("hidden"), "{page}");
        series.push(page.lines().filter(|line| !line.starts_with('#')).count());
    }
    // The first page does not yet contain its own request, and background work adds a few series when it first runs.
    assert!(series[21] < series[1] + 20, "{series:?}");
}
