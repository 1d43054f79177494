//! The latest pulls, listed one by one or grouped by image.

use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_registry::{ClientInfo, Error, Principal, Pull, PulledContent, PulledImage};
use http::Response;
use serde::Serialize;
use serde_json::json;

use super::sources::milliseconds;
use super::{Node, json, page};

/// One pull of a manifest or blob.
#[derive(Serialize)]
struct PullRow<'a> {
    at_ms: u64,
    repository: &'a str,
    kind: &'static str,
    tag: Option<&'a str>,
    digest: &'a str,
    bytes: u64,
    from: &'a str,
    user: Option<&'a str>,
    /// Until the first byte could be sent.
    took_ms: f64,
    /// When the response ended; absent while it is being sent.
    ended_ms: Option<u64>,
    sent: u64,
    #[serde(flatten)]
    client: ClientFields<'a>,
}

/// The pulls of one image by one client.
#[derive(Serialize)]
struct ImageRow<'a> {
    began_ms: u64,
    /// Absent while a part is being sent.
    ended_ms: Option<u64>,
    repository: &'a str,
    /// Whether `digest` is that of a manifest or of a blob. Clients that have the manifest pull only blobs.
    kind: &'static str,
    tag: Option<&'a str>,
    digest: &'a str,
    sent: u64,
    from: Vec<&'a str>,
    user: Option<&'a str>,
    #[serde(flatten)]
    client: ClientFields<'a>,
}

#[derive(Serialize)]
struct ClientFields<'a> {
    address: Option<String>,
    agent: Option<&'a str>,
}

/// `GET pulls?n=`, newest first.
pub(super) async fn pulls(node: &Node<'_>, query: &Query) -> Result<Response<ResponseBody>, ApiError> {
    let (n, _) = page(query)?;
    let registry = node.registry.clone();
    let images = node.runtime.blocking("pulled images", move || registry.pulled_images()).await;
    let images = images.map_err(Error::from)??;
    let pulls = node.registry.pulls();
    json(&json!({
        "pulls": pulls.iter().take(n).map(pull_row).collect::<Vec<_>>(),
        "images": images.iter().take(n).map(image_row).collect::<Vec<_>>(),
    }))
}

fn pull_row(pull: &Pull) -> PullRow<'_> {
    let (kind, tag) = content(&pull.content);
    PullRow {
        at_ms: pull.at_ms,
        repository: pull.repository.as_str(),
        kind,
        tag,
        digest: pull.digest.as_str(),
        bytes: pull.bytes,
        from: &pull.from,
        user: user(&pull.principal),
        took_ms: milliseconds(pull.took),
        ended_ms: pull.ended_ms,
        sent: pull.sent,
        client: client(&pull.client),
    }
}

fn image_row(image: &PulledImage) -> ImageRow<'_> {
    let (kind, tag) = content(&image.first);
    ImageRow {
        began_ms: image.began_ms,
        ended_ms: image.ended_ms,
        repository: image.repository.as_str(),
        kind,
        tag,
        digest: image.digest.as_str(),
        sent: image.sent,
        from: image.from.iter().map(|from| &**from).collect(),
        user: user(&image.principal),
        client: client(&image.client),
    }
}

fn content(content: &PulledContent) -> (&'static str, Option<&str>) {
    match content {
        PulledContent::Manifest(tag) => ("manifest", tag.as_ref().map(dockless_oci::Tag::as_str)),
        PulledContent::Blob => ("blob", None),
    }
}

fn user(principal: &Principal) -> Option<&str> {
    match principal {
        Principal::User(name) => Some(name),
        Principal::Anonymous | Principal::Owner => None,
    }
}

fn client(client: &ClientInfo) -> ClientFields<'_> {
    ClientFields {
        address: client.address.map(|address| address.to_string()),
        agent: client.agent.as_deref(),
    }
}
