//! All cases of the two conformance suites of the OCI distribution specification, each as a test.
//!
//! The suites are separate programs. Their requests are repeated here in Rust, and nothing is skipped: where a suite
//! accepts "unsupported", these tests require the feature. Cases marked `dev` there (required after 1.1) are also
//! included. Each case runs on a node in memory and on one on disk, and in [`groups`] of three nodes.

mod blobs;
mod data_set;
mod errors;
mod groups;
mod sets;
mod steps;
mod workflow;

use dockless_testkit::{Client, Content, Response};
use futures_util::future::LocalBoxFuture;

/// The repository to which the cases push.
const REPO: &str = "conformance/repo1";
/// The repository from which blobs are mounted.
const OTHER_REPO: &str = "conformance/repo2";

/// A case with its name.
pub(crate) type Case = (&'static str, for<'a> fn(&'a Client) -> LocalBoxFuture<'a, ()>);

/// Creates a test from each `async fn case(client: &Client)` and backing, and lists the cases as `CASES`.
macro_rules! cases {
    ($($case:ident),+ $(,)?) => {
        pub(crate) const CASES: &[$crate::conformance::Case] =
            &[$((concat!(module_path!(), "::", stringify!($case)), |client| Box::pin($case(client)))),+];

        $(mod $case {
            $crate::conformance::on_backing!(memory Memory $case);
            $crate::conformance::on_backing!(disk Disk $case);
        })+
    };
    ($backing:ident only: $($case:ident),+ $(,)?) => {
        $($crate::conformance::on_backing!($case $backing $case);)+
    };
}
pub(crate) use cases;

/// A test with a new node, which is stopped gracefully.
macro_rules! on_backing {
    ($test:ident $backing:ident $case:ident) => {
        #[tokio::test]
        async fn $test() {
            use dockless_testkit::node::{Backing, TestNode};
            let node = TestNode::start(Backing::$backing).await;
            super::$case(&node.client()).await;
            node.stop().await;
        }
    };
}
pub(crate) use on_backing;

fn blob_path(repository: &str, digest: impl std::fmt::Display) -> String {
    format!("/v2/{repository}/blobs/{digest}")
}

fn manifest_path(repository: &str, reference: impl std::fmt::Display) -> String {
    format!("/v2/{repository}/manifests/{reference}")
}

/// The URL for starting uploads.
fn uploads_path(repository: &str) -> String {
    format!("/v2/{repository}/blobs/uploads/")
}

/// Checks the response to a pushed blob: 201, the requested digest, and a `Location` with the exact bytes.
#[track_caller]
fn check_blob_created<'a>(
    client: &'a Client,
    answer: Response,
    blob: &'a Content,
) -> impl Future<Output = ()> + 'a {
    let answer = answer.expect(201);
    assert_eq!(answer.header("docker-content-digest"), Some(blob.digest.as_str()), "{answer:?}");
    let location = answer.location();
    async move {
        let read = client.get(&location).send().await.expect(200);
        check_blob_read(&read, blob);
        assert_eq!(read.body, blob.bytes);
    }
}

/// Checks the common headers of HEAD and GET of a blob.
#[track_caller]
fn check_blob_read(answer: &Response, blob: &Content) {
    assert_eq!(answer.content_length(), Some(blob.bytes.len() as u64), "{answer:?}");
    assert_eq!(answer.header("docker-content-digest"), Some(blob.digest.as_str()), "{answer:?}");
    assert_eq!(answer.header("accept-ranges"), Some("bytes"), "{answer:?}");
    assert_eq!(answer.header("content-encoding"), None, "{answer:?}");
}
