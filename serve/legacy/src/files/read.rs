//! Lists, files and keys.

use dockless_common::body::response::{StreamSender, stream};
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::lists::warn_if_partial;
use dockless_common::reply;
use dockless_oci::{Digest, RepositoryName};
use dockless_registry::access::Action;
use dockless_registry::{Error, SearchTerms};
use dockless_v2 as v2;
use http::{Response, StatusCode, header};
use serde_json::{Value, json};

use super::{Answer, Kind, artifact, keys, told, unknown};
use crate::Legacy;
use crate::formats::files::{Decryptor, Item, Method, decrypted_size};
use crate::input::LayerInput;

/// Repositories that one search looks into.
const REPOSITORIES_MAX: usize = 1_000;

/// `GET search`: the files of all repositories that the caller may see and pull from.
pub(super) async fn search(call: &Call<'_>, kind: Kind) -> Answer {
    call.require_list()?;
    let wanted = |name: &str| call.query.get(name).unwrap_or_default().to_owned();
    let (namespace, repository) = (wanted("namespace"), wanted("repository"));
    let terms = SearchTerms::new(&format!("{namespace} {repository}"));
    let (found, completeness) =
        call.registry.contents().search(&call.caller, &terms, Some(REPOSITORIES_MAX), None).await?.with_gap();
    let mut names: Vec<String> = Vec::new();
    for name in found.items.iter().filter(|name| call.caller.may(name, Action::Pull)) {
        let Some((own_namespace, own_name)) = name.as_str().split_once('/') else { continue };
        let fits = |wanted: &str, own: &str| wanted.is_empty() || wanted == own;
        if fits(&namespace, own_namespace) && fits(&repository, own_name) {
            // Repositories whose tag belongs to something else have no files.
            let files = match artifact::read(call, &call.context(name), kind).await {
                Err(error) if error.status.is_client_error() => continue,
                files => files?,
            };
            names.extend(files.meta.items.iter().map(|item| format!("{name}/{}", item.name)));
        }
    }
    let mut response = told("Search files success", &json!(names));
    warn_if_partial(response.headers_mut(), &completeness);
    Ok(response)
}

/// `GET <namespace>/pubkey`
pub(super) async fn public_key(legacy: &Legacy, call: &Call<'_>, namespace: &str) -> Answer {
    RepositoryName::parse(namespace).map_err(|_| unknown())?;
    let key = keys::all(legacy, call, namespace).await?.into_iter().next().ok_or_else(|| {
        let message = "the namespace has no key yet: it is made with its first file";
        ApiError::new(StatusCode::NOT_FOUND, dockless_oci::ErrorCode::NameUnknown, message)
    })?;
    Ok(reply::content(StatusCode::OK, "application/x-pem-file", key.public().into()))
}

/// `GET <namespace>/<repository>/list`
pub(super) async fn list(call: &Call<'_>, kind: Kind, repository: &RepositoryName) -> Answer {
    call.require(repository, Action::Pull)?;
    let files = artifact::read(call, &call.context(repository), kind).await?;
    let names: Vec<&str> = files.meta.items.iter().map(|item| item.name.as_str()).collect();
    Ok(told("List files success", &json!(names)))
}

/// The list or its signature, as they were signed.
pub(super) async fn part(
    call: &Call<'_>,
    kind: Kind,
    repository: &RepositoryName,
    position: usize,
) -> Answer {
    call.require(repository, Action::Pull)?;
    let files = artifact::read(call, &call.context(repository), kind).await?;
    let part = files.layers.get(position).ok_or_else(unknown)?;
    let mut response = v2::blob(call, repository, part.digest.as_str()).await?;
    reply::set(response.headers_mut(), header::CACHE_CONTROL, "no-cache");
    Ok(response)
}

/// `GET metasign`: the signature of the list by the key that `pubkey` returns, whichever member has written the list.
pub(super) async fn signature(
    legacy: &Legacy,
    call: &Call<'_>,
    kind: Kind,
    repository: &RepositoryName,
) -> Answer {
    call.require(repository, Action::Pull)?;
    let keys = keys::all(legacy, call, keys::namespace(repository)).await?;
    if let [wanted, others @ ..] = &keys[..]
        && !others.is_empty()
    {
        let (list, stored) = artifact::signed_list(call, repository, kind).await?;
        // A list that a pusher wrote over `/v2` gets no signature.
        if others.iter().any(|key| key.has_signed(&list, &stored)) {
            let signature = wanted.sign(&list).map_err(|error| ApiError::internal(&error.to_string()))?;
            let mut response = reply::content(StatusCode::OK, "application/octet-stream", signature.into());
            reply::set(response.headers_mut(), header::CACHE_CONTROL, "no-cache");
            return Ok(response);
        }
    }
    part(call, kind, repository, 1).await
}

async fn find(
    call: &Call<'_>,
    kind: Kind,
    repository: &RepositoryName,
    name: &str,
) -> Result<Item, ApiError> {
    call.require(repository, Action::Pull)?;
    let files = artifact::read(call, &call.context(repository), kind).await?;
    files.meta.items.into_iter().find(|item| item.name == name).ok_or_else(unknown)
}

/// `GET <file>/manifests`: what the list says about a file.
pub(super) async fn item(call: &Call<'_>, kind: Kind, repository: &RepositoryName, name: &str) -> Answer {
    let item = find(call, kind, repository, name).await?;
    Ok(told("Get manifest success", &serde_json::to_value(item).unwrap_or(Value::Null)))
}

/// `GET <file>`: the stored bytes, or with `?decrypt=1` those that were pushed.
pub(super) async fn file(
    legacy: &Legacy,
    call: &Call<'_>,
    kind: Kind,
    repository: &RepositoryName,
    name: &str,
) -> Answer {
    let item = find(call, kind, repository, name).await?;
    let digest = Digest::parse(&format!("sha256:{}", item.sha256)).map_err(|_| unknown())?;
    if call.query.get("decrypt") != Some("1") || item.method == Method::None {
        let mut response = v2::blob(call, repository, digest.as_str()).await?;
        // The name can get another file.
        reply::set(response.headers_mut(), header::CACHE_CONTROL, "no-cache");
        return Ok(response);
    }
    let namespace = keys::namespace(repository);
    let keys = keys::all(legacy, call, namespace).await?;
    if keys.is_empty() {
        let message =
            format!("this node does not have the key of {namespace}: ask the node that received the file");
        return Err(Error::Unavailable(message).into());
    }
    let decryptor = Decryptor::new(&keys).map_err(|error| ApiError::internal(&error.to_string()))?;
    let input = LayerInput::open(call.gate(), &call.context(repository), &digest).await?;
    let size = decrypted_size(item.size);
    let (sender, body) = stream(size);
    let runtime = call.runtime.clone();
    call.runtime.spawn("decrypt a file", async move {
        if let Err(reason) = decrypt(&runtime, decryptor, input, &sender).await {
            sender.fail(&reason.to_string()).await;
        }
    });
    let mut response = Response::new(body);
    response.headers_mut().insert(header::CONTENT_LENGTH, size.into());
    reply::set(response.headers_mut(), header::CONTENT_TYPE, "application/octet-stream");
    reply::set(response.headers_mut(), header::CACHE_CONTROL, "no-store");
    Ok(response)
}

async fn decrypt(
    runtime: &dockless_runtime::Runtime,
    mut decryptor: Decryptor,
    mut input: LayerInput,
    sender: &StreamSender,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    while let Some(bytes) = input.next().await? {
        let work = move || decryptor.update(&bytes).map(|content| (decryptor, content));
        let decrypted = runtime.blocking("decrypt a part of a file", work).await?;
        let content;
        (decryptor, content) = decrypted?;
        if !content.is_empty() && sender.send(content.into()).await.is_err() {
            return Ok(());
        }
    }
    let rest = decryptor.finish()?;
    if !rest.is_empty() {
        // The client may be gone.
        let _ = sender.send(rest.into()).await;
    }
    Ok(())
}
