//! The latest pulls, listed one by one or grouped by image.

use dockless_common::body::response::ResponseBody;
use dockless_common::error::ApiError;
use dockless_common::query::Query;
use dockless_oci::Tag;
use dockless_oci::manifest::ReferenceKind;
use dockless_registry::{ClientInfo, Error, Principal, Pull, PulledContent, PulledImage, UnconfirmedAnswer};
use dockless_rest::activity::{ImagePull, PullClient, PullRow, Pulls, UnconfirmedRow};
use dockless_rest::operations as op;
use http::Response;

use super::sources::milliseconds;
use super::{Node, json, page};

/// `GET pulls?n=`, newest first.
pub(super) async fn pulls(node: &Node<'_>, query: &Query) -> Result<Response<ResponseBody>, ApiError> {
    let (n, _) = page(query)?;
    let registry = node.registry.clone();
    let images = node.runtime.blocking("pulled images", move || registry.pulled_images()).await;
    let images = images.map_err(Error::from)??;
    let pulls = node.registry.pulls();
    json::<op::ListPulls>(&Pulls {
        pulls: pulls.iter().take(n).map(pull_row).collect(),
        images: images.iter().take(n).map(image_pull).collect(),
        unconfirmed: node.registry.unconfirmed_answers().list(n).into_iter().map(unconfirmed_row).collect(),
    })
}

fn unconfirmed_row((at_ms, answer): (u64, UnconfirmedAnswer)) -> UnconfirmedRow {
    UnconfirmedRow {
        at_ms,
        client: client(&answer.principal, &answer.client),
        repository: answer.repository,
        tag: answer.tag,
        digest: answer.digest,
        reason: answer.doubt.name().to_owned(),
    }
}

fn pull_row(pull: &Pull) -> PullRow {
    let (kind, tag) = content(&pull.content);
    PullRow {
        at_ms: pull.at_ms,
        repository: pull.repository.clone(),
        kind,
        tag,
        digest: pull.digest.clone(),
        bytes: pull.bytes,
        from: pull.from.to_string(),
        took_ms: milliseconds(pull.took),
        ended_ms: pull.ended_ms,
        sent: pull.sent,
        saved: pull.saved,
        client: client(&pull.principal, &pull.client),
    }
}

fn image_pull(image: &PulledImage) -> ImagePull {
    let (kind, tag) = content(&image.first);
    ImagePull {
        began_ms: image.began_ms,
        ended_ms: image.ended_ms,
        repository: image.repository.clone(),
        kind,
        tag,
        digest: image.digest.clone(),
        sent: image.sent,
        saved: image.saved,
        from: image.from.iter().map(ToString::to_string).collect(),
        client: client(&image.principal, &image.client),
    }
}

fn content(content: &PulledContent) -> (ReferenceKind, Option<Tag>) {
    match content {
        PulledContent::Manifest(tag) => (ReferenceKind::Manifest, tag.clone()),
        PulledContent::Blob => (ReferenceKind::Blob, None),
    }
}

fn client(principal: &Principal, client: &ClientInfo) -> PullClient {
    let user = principal.user().map(str::to_owned);
    PullClient {
        user,
        address: client.address.map(|address| address.to_string()),
        agent: client.agent.as_deref().map(str::to_owned),
    }
}
