//! Volumes and their snapshots. The permissions are those for the repository of the volume.

use std::sync::Arc;

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::{ErrorCode, RepositoryName, Tag};
use dockless_registry::access::Action;
use dockless_rest::operations::{self as op, Operation};
use dockless_rest::route::Route;
use dockless_rest::volumes::{NewVolume, RemovedVolume, SnapshotRow, Snapshots, Unmount, VolumeList};
use dockless_runtime::BoxFuture;
use dockless_volumes::{
    CreateRequest, Error, Snapshot, Source, Status, VolumeName, VolumeService, parse_image, parse_snapshot,
};
use http::{Response, StatusCode};

use super::{Node, json, page, page_or_all, read};

/// The volume in the path of a request.
pub(super) fn named(route: &Route) -> Result<VolumeName, ApiError> {
    VolumeName::parse(route.part("volume")).map_err(|error| refusal(error.into()))
}

/// `GET volumes?n=&after=`
pub fn list<'a>(node: &'a Node<'_>, call: &'a Call<'_>) -> BoxFuture<'a, Result<VolumeList, ApiError>> {
    Box::pin(async move {
        let (n, after) = page(&call.query)?;
        let all = service(node)?.list().await.map_err(refusal)?.into_iter();
        let mut rest = all.filter(|one| {
            after.is_none_or(|after| one.volume.name.as_str() > after)
                && call.caller.sees(&one.volume.name.repository())
        });
        let volumes: Vec<_> = rest.by_ref().take(n).map(|one| visible(call, one)).collect();
        let next = rest.next().and(volumes.last()).map(|last| last.volume.name.to_string());
        Ok(VolumeList { volumes, next })
    })
}

pub(super) async fn answer(
    node: &Node<'_>,
    call: &mut Call<'_>,
    route: &Route,
) -> Result<Response<ResponseBody>, ApiError> {
    let (name, service) = (&named(route)?, service(node)?);
    let status = match route.operation {
        Operation::ShowVolume => service.inspect(name).await,
        Operation::CreateVolume => create(service, name, request(call).await?).await,
        Operation::RemoveVolume => {
            service.remove(name, call.query.get("force") == Some("true")).await.map_err(refusal)?;
            return json::<op::RemoveVolume>(&RemovedVolume { name: name.clone(), removed: true });
        }
        Operation::ListSnapshots => {
            let (n, after) = page_or_all(&call.query)?;
            let found = service.snapshot_page(name, after, n).await.map_err(refusal)?;
            let snapshots = found.items.into_iter().map(snapshot_row).collect();
            return json::<op::ListSnapshots>(&Snapshots { snapshots, next: found.next });
        }
        Operation::TakeSnapshot => {
            let tag = read::<op::TakeSnapshot>(call).await?.tag.map_or_else(|| tag_of_now(call), Ok)?;
            return json::<op::TakeSnapshot>(&snapshot_row(
                service.snapshot(name, &tag).await.map_err(refusal)?,
            ));
        }
        Operation::ResizeVolume => service.resize(name, read::<op::ResizeVolume>(call).await?.size).await,
        Operation::RestoreVolume => {
            let snapshot =
                parse_snapshot(&read::<op::RestoreVolume>(call).await?.snapshot).map_err(refusal)?;
            require_pull(call, &snapshot.repository)?;
            service.restore(name, &snapshot).await
        }
        Operation::MountVolume => {
            service.mount(name, read::<op::MountVolume>(call).await?).await.map_err(refusal)?;
            service.inspect(name).await
        }
        Operation::UnmountVolume => {
            let Unmount { directory, force } = read::<op::UnmountVolume>(call).await?;
            service.unmount(name, directory.as_deref(), force).await.map_err(refusal)?;
            service.inspect(name).await
        }
        _ => return Err(ApiError::no_such_endpoint()),
    };
    json::<op::ShowVolume>(&visible(call, status.map_err(refusal)?))
}

/// Reads the request for a new volume, and checks that the caller may read its source.
async fn request(call: &mut Call<'_>) -> Result<CreateRequest, ApiError> {
    let NewVolume { size, access, labels, image, snapshot, volume } = read::<op::CreateVolume>(call).await?;
    let source = match (image, snapshot, volume) {
        (None, None, None) => Source::Empty,
        (Some(image), None, None) => {
            let (repository, reference) = parse_image(&image).map_err(refusal)?;
            require_pull(call, &repository)?;
            Source::Image(Box::new(call.caller.clone()), call.context(&repository), reference)
        }
        (None, Some(snapshot), None) => {
            let snapshot = parse_snapshot(&snapshot).map_err(refusal)?;
            require_pull(call, &snapshot.repository)?;
            Source::Snapshot(snapshot)
        }
        (None, None, Some(volume)) => {
            require_pull(call, &volume.repository())?;
            Source::Volume(volume)
        }
        _ => {
            return Err(ApiError::bad(
                ErrorCode::Unsupported,
                "give only one of `image`, `snapshot` and `volume`",
            ));
        }
    };
    Ok(CreateRequest { size, access, source, labels })
}

/// Requires the permission to pull, and adds its scope to the authentication challenge.
fn require_pull(call: &mut Call<'_>, repository: &RepositoryName) -> Result<(), ApiError> {
    let scope = dockless_common::auth::challenge::RequiredScope {
        repository: Some(repository.clone()),
        actions: vec![Action::Pull],
    };
    call.wanted.push(scope);
    call.require(repository, Action::Pull)
}

async fn create(
    service: &Arc<VolumeService>,
    name: &VolumeName,
    request: CreateRequest,
) -> Result<Status, Error> {
    let created = service.create(name, request).await?;
    if let Err(error) = service.fill(&created.volume).await {
        service.remove(name, false).await?;
        return Err(error);
    }
    service.inspect(name).await
}

/// Such as `20261225-221500`, in UTC.
fn tag_of_now(call: &Call<'_>) -> Result<Tag, ApiError> {
    let now_ms = call.runtime.clock.unix_ms();
    let minute = dockless_common::readable::date(now_ms).replace(['-', ':'], "").replace(' ', "-");
    super::tag(&format!("{minute}{:02}", now_ms / 1000 % 60))
}

/// Paths and containers of the node's machine are part of its state.
fn visible(call: &Call<'_>, status: Status) -> Status {
    if call.may_see_state() { status } else { Status { mounts: [].into(), mountpoint: None, ..status } }
}

fn snapshot_row(Snapshot { name, digest, volume, size, used, created_ms }: Snapshot) -> SnapshotRow {
    let tag = name.reference.as_str().to_owned();
    SnapshotRow { name: name.to_string(), tag, digest, volume, size, used, created_ms }
}

pub(super) fn service<'a>(node: &Node<'a>) -> Result<&'a Arc<VolumeService>, ApiError> {
    node.volumes.ok_or_else(ApiError::no_such_endpoint)
}

pub(super) fn refusal(error: Error) -> ApiError {
    let (status, code) = match error {
        Error::Invalid(_) | Error::Untrusted(_) => (StatusCode::BAD_REQUEST, ErrorCode::Unsupported),
        Error::Unknown(_) => (StatusCode::NOT_FOUND, ErrorCode::NameUnknown),
        Error::SnapshotUnknown(_) => (StatusCode::NOT_FOUND, ErrorCode::ManifestUnknown),
        Error::Exists(_) | Error::SnapshotExists(_) | Error::Held { .. } | Error::LeaseLost(_) => {
            (StatusCode::CONFLICT, ErrorCode::Denied)
        }
        Error::Unsupported(_) => (StatusCode::CONFLICT, ErrorCode::Unsupported),
        Error::Full(_) => (StatusCode::INSUFFICIENT_STORAGE, ErrorCode::Denied),
        Error::Unavailable(_) => (StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Unsupported),
        Error::Failed(_) => (StatusCode::INTERNAL_SERVER_ERROR, ErrorCode::Unsupported),
    };
    ApiError::new(status, code, error.to_string())
}
