//! The volume API of Dockyard below `/volume`. Each node is both its manager and its agent.
//!
//! It knows only the volumes that were added through it, and mounts them only in the configured directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_runtime::BoxFuture;
use dockless_runtime::entropy::hex_id;
use dockless_volumes::{CreateRequest, Error, Status, User, VolumeName, VolumeService, parse_size};
use http::{Method, Response};
use serde::{Deserialize, Serialize};

use super::read_any as read;
use super::volumes::{refusal, service};
use super::{Node, PAGE_MAX, any_json};

/// The labels with what the request to add a volume said about its device. The first marks the volumes of this API.
const LABELS: [&str; 3] = ["dockyard/host", "dockyard/path", "dockyard/paras"];

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Description {
    host: String,
    device: Device,
    /// The specification spells it both ways.
    #[serde(alias = "capbility")]
    capability: Capability,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Device {
    path: String,
    #[serde(rename = "type")]
    kind: String,
    paras: String,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Capability {
    whole: Option<String>,
    /// Ignored in requests: the node measures it.
    used: String,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Arguments {
    path: Option<PathBuf>,
    force: bool,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Answer {
    Done {},
    Created {
        #[serde(rename = "ID")]
        id: VolumeName,
    },
    Mounted {
        #[serde(rename = "ID")]
        id: VolumeName,
        path: PathBuf,
    },
    One(VolumeRow),
    List(Vec<VolumeRow>),
}

#[derive(Serialize)]
struct VolumeRow {
    #[serde(rename = "ID")]
    id: VolumeName,
    host: String,
    capability: Capability,
    device: Device,
    #[serde(rename = "Status")]
    status: &'static str,
}

/// Answers a request for `/volume` followed by `path`. `root` is the directory for mount points.
pub fn answer<'a>(
    node: &'a Node<'_>,
    call: &'a mut Call<'_>,
    root: &'a Path,
    path: &'a str,
) -> BoxFuture<'a, Result<Response<ResponseBody>, ApiError>> {
    Box::pin(async move {
        call.require_administrator()?;
        let (service, parts) =
            (service(node)?, Vec::from_iter(path.split('/').filter(|part| !part.is_empty())));
        let done = |()| Answer::Done {};
        let answer = match (call.method, &parts[..]) {
            (&Method::PUT, []) => {
                let name = VolumeName::parse(&hex_id(&*call.runtime.entropy, 8))
                    .map_err(|error| refusal(error.into()))?;
                let request = request(read(call).await?).map_err(refusal)?;
                service.create(&name, request).await.map(|_| Answer::Created { id: name })
            }
            (&Method::GET, []) => list(service, call).await,
            (&Method::GET, [id]) => find(service, id).await.map(|found| Answer::One(described(&found))),
            (&Method::POST, ["apply"]) => apply_any(service, root, read(call).await?).await,
            (&Method::POST, ["gc"] | [_, "gc"]) => service.forget_unmounted().await.map(done),
            (&Method::POST, [id]) => update(service, id, read(call).await?).await.map(done),
            (&Method::POST, [id, "apply"]) => {
                let (found, arguments) =
                    (find(service, id).await.map_err(refusal)?, read::<Arguments>(call).await?);
                apply(service, &found, root, arguments.path.as_deref()).await
            }
            (&Method::POST, [id, "free"]) => {
                let (found, arguments) =
                    (find(service, id).await.map_err(refusal)?, read::<Arguments>(call).await?);
                service
                    .unmount(&found.volume.name, arguments.path.as_deref(), arguments.force)
                    .await
                    .map(done)
            }
            (&Method::DELETE, [id]) => {
                let (found, arguments) =
                    (find(service, id).await.map_err(refusal)?, read::<Arguments>(call).await?);
                service.remove(&found.volume.name, arguments.force).await.map(done)
            }
            _ => return Err(ApiError::no_such_endpoint()),
        };
        any_json(&answer.map_err(refusal)?)
    })
}

fn request(Description { host, device, capability }: Description) -> Result<CreateRequest, Error> {
    if !["", "ext4"].contains(&device.kind.as_str()) || !["", "rw", "ro"].contains(&device.paras.as_str()) {
        return Err(Error::Invalid(
            "the `type` of a device is `ext4`, and its `paras` are `rw` or `ro`".to_owned(),
        ));
    }
    let size = capability.whole.as_deref().map(parse_size).transpose()?;
    let labels =
        BTreeMap::from_iter(LABELS.map(str::to_owned).into_iter().zip([host, device.path, device.paras]));
    Ok(CreateRequest { size, labels, ..CreateRequest::default() })
}

async fn update(service: &VolumeService, id: &str, description: Description) -> Result<(), Error> {
    let volume = find(service, id).await?.volume;
    let CreateRequest { size, labels, .. } = request(description)?;
    if labels.iter().any(|(name, value)| !value.is_empty() && volume.labels.get(name) != Some(value)) {
        return Err(Error::Invalid("only `capability` can be changed".to_owned()));
    }
    match size.filter(|size| *size != volume.size) {
        Some(size) => service.resize(&volume.name, size).await.map(drop),
        None => Ok(()),
    }
}

async fn all(service: &VolumeService) -> Result<impl Iterator<Item = Status>, Error> {
    Ok(service.list().await?.into_iter().filter(|one| one.volume.labels.contains_key(LABELS[0])))
}

async fn find(service: &VolumeService, id: &str) -> Result<Status, Error> {
    let name = VolumeName::parse(id)?;
    let found = service.inspect(&name).await?;
    if found.volume.labels.contains_key(LABELS[0]) { Ok(found) } else { Err(Error::Unknown(name)) }
}

async fn list(service: &VolumeService, call: &Call<'_>) -> Result<Answer, Error> {
    let number = |name: &str, default: usize| match call.query.get(name).map(str::parse) {
        None => Ok(default),
        Some(Ok(number @ 1..)) => Ok(number),
        Some(_) => Err(Error::Invalid(format!("`{name}` must be a positive number"))),
    };
    let (page, size, wanted) =
        (number("page", 1)?, number("pagesize", PAGE_MAX)?.min(PAGE_MAX), call.query.get("status"));
    if wanted.is_some_and(|wanted| !["free", "in used", "locked"].contains(&wanted)) {
        return Err(Error::Invalid("`status` is `free`, `in used` or `locked`".to_owned()));
    }
    let matching = all(service).await?.filter(|one| wanted.is_none_or(|wanted| wanted == state(one)));
    let rows = matching.skip((page - 1).saturating_mul(size)).take(size).map(|one| described(&one));
    Ok(Answer::List(rows.collect()))
}

async fn apply(
    service: &VolumeService,
    found: &Status,
    root: &Path,
    path: Option<&Path>,
) -> Result<Answer, Error> {
    let directory = path.map_or_else(|| root.join(found.volume.name.as_str()), Path::to_owned);
    // Below that, the path could lead through a link in another volume.
    if directory.parent() != Some(root) || directory.file_name().is_none() {
        return Err(Error::Invalid(format!(
            "the path must be directly in {} (`volumes.dockyard`)",
            root.display()
        )));
    }
    let read_only = found.volume.labels.get(LABELS[2]).is_some_and(|paras| paras == "ro");
    let path = service.mount(&found.volume.name, User::Directory { directory, read_only }).await?;
    Ok(Answer::Mounted { id: found.volume.name.clone(), path })
}

async fn apply_any(
    service: &VolumeService,
    root: &Path,
    Arguments { path, .. }: Arguments,
) -> Result<Answer, Error> {
    // Two callers must not get the same volume. Among hosts, the lease sees to that.
    let _choosing = service.choosing.lock().await;
    for free in all(service).await?.filter(|one| state(one) == "free") {
        match apply(service, &free, root, path.as_deref()).await {
            Err(Error::Held { .. } | Error::Unknown(_)) => {}
            other => return other,
        }
    }
    Err(Error::Full("no volume is free: add one, or free one".to_owned()))
}

/// A volume that is in use on this host can be applied again here. One that another host has is locked.
fn state(status: &Status) -> &'static str {
    match (status.mounts.is_empty(), &status.volume.holder) {
        (false, _) => "in used",
        (true, Some(_)) => "locked",
        (true, None) => "free",
    }
}

fn described(status: &Status) -> VolumeRow {
    let volume = &status.volume;
    let [host, path, paras] = LABELS.map(|label| volume.labels.get(label).cloned().unwrap_or_default());
    let size = |bytes: u64| match bytes.div_ceil(1 << 20) {
        mebibytes if mebibytes.is_multiple_of(1024) => format!("{}G", mebibytes / 1024),
        mebibytes => format!("{mebibytes}M"),
    };
    VolumeRow {
        id: volume.name.clone(),
        host,
        capability: Capability { whole: Some(size(volume.size)), used: size(volume.used) },
        device: Device { path, kind: "ext4".to_owned(), paras },
        status: state(status),
    }
}
