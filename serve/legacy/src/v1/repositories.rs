//! Logins, lists and deletions of V1.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::{ErrorCode, Reference, RepositoryName, Tag};
use dockless_registry::access::{Action, Caller, Credentials};
use http::StatusCode;
use serde_json::{Value, json};

use super::{Answer, chains, json_reply, token};
use crate::formats::docker_v1::{ImageId, describe};
use crate::{Legacy, image};

/// How long one request deletes. The client repeats it if the repository is not empty then.
const DELETE_TIME_MAX: Duration = Duration::from_secs(30);

/// `GET users/`: `docker login` checks a password here.
pub(super) fn log_in(call: &Call<'_>) -> Answer {
    if call.access.required() && call.caller.user().is_none() {
        return Err(call.challenge());
    }
    Ok(json_reply(StatusCode::OK, &json!("OK")))
}

/// `POST users/`: `docker login` first tries to register. After these answers it checks the password instead.
pub(super) fn register(call: &Call<'_>) -> Answer {
    if call.access.required() && call.caller.user().is_none() {
        return Err(call.challenge());
    }
    Ok(json_reply(StatusCode::BAD_REQUEST, &json!("Username or email already exists.")))
}

/// `GET repositories/<name>/images`: every image of every tag.
pub(super) async fn images(legacy: &Legacy, call: &Call<'_>, repository: &RepositoryName) -> Answer {
    let tagged = chains::tagged(legacy, call, repository).await?;
    let ids: BTreeSet<ImageId> = tagged.iter().flat_map(|tagged| tagged.ids.iter().copied()).collect();
    let rows: Vec<Value> = ids.iter().map(|id| json!({ "id": id })).collect();
    token::grant(call, json_reply(StatusCode::OK, &json!(rows)), repository, "read")
}

/// `GET repositories/<name>/tags`
pub(super) async fn tags(legacy: &Legacy, call: &Call<'_>, repository: &RepositoryName) -> Answer {
    let tagged = chains::tagged(legacy, call, repository).await?;
    let tags: BTreeMap<&str, Option<&ImageId>> =
        tagged.iter().map(|tagged| (tagged.tag.as_str(), tagged.ids.last())).collect();
    Ok(json_reply(StatusCode::OK, &json!(tags)))
}

/// `GET repositories/<name>/tags/<tag>`
pub(super) async fn tag(call: &Call<'_>, repository: &RepositoryName, tag: &str) -> Answer {
    let found = image::find(call, repository, &Reference::Tag(parse(tag)?), &chains::PLATFORM).await?;
    let top = describe(&found.image).last().map(|image| image.id);
    Ok(json_reply(StatusCode::OK, &json!(top)))
}

/// `GET repositories/<name>/json` and `repositories/<name>/tags/<tag>/json`: what the image was made with.
pub(super) async fn details(call: &Call<'_>, repository: &RepositoryName, tag: &str) -> Answer {
    let found = image::find(call, repository, &Reference::Tag(parse(tag)?), &chains::PLATFORM).await?;
    let text = |name: &str| found.image.text(name);
    let details = json!({
        "last_update": text("created"),
        "docker_version": text("docker_version"),
        "docker_go_version": null,
        "arch": text("architecture"),
        "os": text("os"),
        "kernel": null,
    });
    Ok(json_reply(StatusCode::OK, &details))
}

/// `GET repositories/<name>/properties`: whether everybody may pull.
pub(super) async fn properties(call: &Call<'_>, repository: &RepositoryName) -> Answer {
    call.require(repository, Action::Pull)?;
    let nobody: Option<Caller> = call.access.authenticate(Credentials::None).await.ok();
    let public = nobody.is_some_and(|nobody| nobody.may(repository, Action::Pull));
    Ok(json_reply(StatusCode::OK, &json!({ "access": if public { "public" } else { "private" } })))
}

/// `DELETE repositories/<name>/`
pub(super) async fn delete(call: &Call<'_>, repository: &RepositoryName) -> Answer {
    call.require(repository, Action::Delete)?;
    let removed = call.registry.deleter().delete_repository(repository, DELETE_TIME_MAX).await?;
    if !removed.complete {
        let message = "the repository is large and was deleted only in part: repeat the request";
        return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Unavailable, message));
    }
    Ok(json_reply(StatusCode::OK, &json!(true)))
}

/// `DELETE repositories/<name>/tags/<tag>`
pub(super) async fn delete_tag(call: &Call<'_>, repository: &RepositoryName, tag: &str) -> Answer {
    call.require(repository, Action::Delete)?;
    call.registry.deleter().delete(&call.context(repository), &Reference::Tag(parse(tag)?), None).await?;
    Ok(json_reply(StatusCode::OK, &json!(true)))
}

/// `DELETE repositories/<name>/images`: only gives a token for what follows.
pub(super) fn may_delete(call: &Call<'_>, repository: &RepositoryName) -> Answer {
    call.require(repository, Action::Delete)?;
    token::grant(call, dockless_common::reply::empty(StatusCode::NO_CONTENT), repository, "delete")
}

/// `PUT repositories/<name>/auth`
pub(super) fn may_push(call: &Call<'_>, repository: &RepositoryName) -> Answer {
    call.require(repository, Action::Push)?;
    Ok(json_reply(StatusCode::OK, &json!("OK")))
}

/// The tag in a path.
pub(super) fn parse(tag: &str) -> Result<Tag, ApiError> {
    Tag::parse(tag).map_err(|error| ApiError::bad(ErrorCode::TagInvalid, error.to_string()))
}
