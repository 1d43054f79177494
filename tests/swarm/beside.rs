//! A registry without the referrers API beside a member.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use dockless_oci::Algorithm;
use dockless_runtime::Runtime;
use dockless_testkit::image::index;
use dockless_testkit::machine::swarm::member;
use dockless_testkit::{Content, Image, ImageBuilder, Machine, pull};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

/// The content of the repository `team/app`, by the rest of its path. Without any, each request gets the 404 of a
/// gateway whose registry is down.
type Files = Arc<Mutex<HashMap<String, Content>>>;

async fn serve(files: Files) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    Runtime::real().spawn("registry beside", async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut stream, mut head) = (BufReader::new(stream), String::new());
            while stream.read_line(&mut head).await.is_ok_and(|length| length > 2) {}
            // The node may have cancelled the request.
            let _ = stream.write_all(&respond(&head, &files)).await;
        }
    });
    address
}

fn respond(head: &str, files: &Files) -> Vec<u8> {
    let (files, path) = (files.lock().unwrap(), head.split(' ').nth(1).unwrap_or_default());
    let path = path.split('?').next().unwrap_or_default();
    let (status, media_type, body) = match files.get(path.trim_start_matches("/v2/team/app/")) {
        Some(file) => (200, &*file.media_type, &file.bytes[..]),
        None if path == "/v2/" && !files.is_empty() => (200, "application/json", &b"{}"[..]),
        None => (404, "text/plain", &b"404 page not found"[..]),
    };
    let headers = format!(
        "HTTP/1.1 {status} X\r\ncontent-type: {media_type}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        body.len()
    );
    [headers.as_bytes(), if head.starts_with("HEAD") { b"" } else { body }].concat()
}

fn add(files: &Files, reference: &str, image: &Image) {
    let mut files = files.lock().unwrap();
    files.extend(image.blobs().map(|blob| (format!("blobs/{}", blob.digest), blob.clone())));
    for reference in [reference, image.manifest.digest.as_str()] {
        files.insert(format!("manifests/{reference}"), image.manifest.clone());
    }
}

/// The digests of the referrers of an image, or the status of the error.
async fn referrers(member: &Machine, image: &Image) -> Result<Vec<String>, u16> {
    let path = format!("/v2/team/app/referrers/{}", image.manifest.digest);
    let response = member.client().get(&path).send().await;
    if response.status != 200 {
        return Err(response.status);
    }
    let list = response.json();
    Ok(list["manifests"]
        .as_array()
        .unwrap()
        .iter()
        .map(|one| one["digest"].as_str().unwrap().into())
        .collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn signatures_under_the_fallback_tag_are_referrers_on_all_members() {
    let (files, image, unsigned) =
        (Files::default(), ImageBuilder::new(1).build(), ImageBuilder::new(2).build());
    let signature = ImageBuilder::new(3).artifact("application/vnd.example.signature");
    let signature = signature.subject(&image.manifest).build();
    add(&files, "1", &image);
    add(&files, "2", &unsigned);
    add(&files, signature.manifest.digest.as_str(), &signature);
    let tag = format!("manifests/sha256-{}", image.manifest.digest.hex());
    let list = index(Algorithm::Sha256, &[&signature.manifest], &json!({}));
    files.lock().unwrap().insert(tag.clone(), list.clone());
    let address = format!("http://{}", serve(files.clone()).await);
    let one_replica = ("DOCKLESS_SWARM_COPIES", "1");
    let first = member(141, None, &[("DOCKLESS_SWARM_BESIDE", &address), one_replica], &[]);
    let signed = Ok(vec![signature.manifest.digest.to_string()]);
    assert_eq!(referrers(&first, &image).await, signed);

    // Nothing is stored, so a withdrawn signature is gone at once.
    files.lock().unwrap().remove(&tag);
    assert_eq!(referrers(&first, &image).await, Ok(Vec::new()));
    files.lock().unwrap().insert(tag, list);

    let second = member(141, Some(first.port()), &[one_replica], &[]);
    second.knows(1).await;
    pull(&second.client(), "team/app", "1", &image).await;
    pull(&second.client(), "team/app", "2", &unsigned).await;
    assert_eq!(referrers(&second, &image).await, signed);

    // During an outage, an image does not look unsigned. Pushed ones do not depend on that registry.
    let pushed = ImageBuilder::new(4).build();
    first.client().push_image("team/app", Some("own"), &pushed).await;
    files.lock().unwrap().clear();
    assert_eq!(referrers(&first, &unsigned).await, Err(503));
    assert_eq!(referrers(&first, &pushed).await, Ok(Vec::new()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tag_is_not_unknown_while_the_registry_is_down() {
    let (files, image) = (Files::default(), ImageBuilder::new(1).build());
    add(&files, "1", &image);
    let catalog =
        Content::json(Algorithm::Sha256, "application/json", &json!({ "repositories": ["team/app"] }));
    files.lock().unwrap().insert("/v2/_catalog".to_owned(), catalog);
    let address = format!("http://{}", serve(files.clone()).await);
    let first = member(142, None, &[("DOCKLESS_SWARM_BESIDE", &address)], &[]);
    let second = member(142, Some(first.port()), &[], &[]);
    second.knows(1).await;
    pull(&first.client(), "team/app", "1", &image).await;
    pull(&second.client(), "team/app", "1", &image).await;
    files.lock().unwrap().clear();
    for member in [&first, &second] {
        member.answers("/v2/team/app/manifests/1", 503).await;
        member.answers("/v2/other/manifests/1", 404).await;
    }
}
