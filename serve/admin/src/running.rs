//! Lists the images that run. A user gets those that they may pull, and only administrators get machines.

use std::collections::BTreeMap;

use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::{Digest, ErrorCode, Reference, RepositoryName};
use dockless_registry::access::Action;
use dockless_registry::{Error, RunningList, machine_names};
use dockless_rest::running::{ForgottenMachines, Place, Running, RunningImage, RunsOn};
use http::StatusCode;

/// A page ends with the image that brings it to this many places, which take about 2 MB.
const PLACES_MAX: usize = 10_000;

/// A machine reports every two minutes.
const SILENT_AFTER_MS: u64 = 5 * 60_000;

/// `GET running?repository=&reference=&after=`
pub(super) async fn answer(call: &Call<'_>) -> Result<Running, ApiError> {
    let given = |name| call.query.get(name).filter(|text| !text.is_empty());
    let repository = given("repository").map(crate::repository).transpose()?;
    let reference = given("reference").map(Reference::parse).transpose();
    let reference =
        reference.map_err(|error| ApiError::bad(ErrorCode::ManifestInvalid, error.to_string()))?;
    match &repository {
        Some(repository) => call.require(repository, Action::Pull)?,
        None if reference.is_some() => {
            return Err(ApiError::bad(ErrorCode::Unsupported, "`reference` needs `repository`"));
        }
        None => {}
    }
    let mut list = visible(call, repository.as_ref()).await?;
    if let Some((repository, reference)) = repository.zip(reference) {
        keep_only(call, &mut list, &repository, &reference).await?;
    }

    let sorted =
        BTreeMap::from_iter(list.images.iter().map(|(image, places)| (cursor(image), (image, places))));
    let after = given("after").unwrap_or_default();
    let mut page = Running { gaps: list.gaps.clone(), ..Running::default() };
    let mut place_count = 0;
    for (cursor, (image, places)) in sorted.into_iter().filter(|(cursor, _)| cursor.as_str() > after) {
        page.images.push(row(call, image, places));
        place_count += places.len();
        if place_count >= PLACES_MAX {
            page.next = Some(cursor);
            break;
        }
    }
    Ok(page)
}

/// The running images that the caller may see, of one repository or of all.
pub(super) async fn visible(call: &Call<'_>, only: Option<&RepositoryName>) -> Result<RunningList, Error> {
    let caller = &call.caller;
    let is_visible =
        |name: &RepositoryName| only.is_none_or(|only| only == name) && caller.may(name, Action::Pull);
    let mut list = call.registry.running().list(&is_visible).await?;
    if only.is_some() || !call.may_see_state() {
        list.images.retain(|image, _| image.repository.is_some());
    }
    Ok(list)
}

/// Keeps the image of a reference, and the earlier ones that were started by its tag.
async fn keep_only(
    call: &Call<'_>,
    list: &mut RunningList,
    repository: &RepositoryName,
    reference: &Reference,
) -> Result<(), Error> {
    let (tag, image) = match reference {
        Reference::Tag(tag) => {
            let (view, _) = call.registry.contents().repository(repository).await?.complete()?;
            (Some(tag), view.tag(tag)?)
        }
        Reference::Digest(digest) => (None, Some(digest.clone())),
    };
    let digests = image.map(|image| call.registry.running().digests_of(repository, &image)).transpose()?;
    let digests = digests.unwrap_or_default();
    list.images.retain(|image, places| {
        let mut reported = places.iter().flat_map(|place| &place.containers().digests);
        (tag.is_some() && image.tag.as_ref() == tag) || reported.any(|digest| digests.contains(digest))
    });
    Ok(())
}

fn name(image: &dockless_registry::RunningImage) -> String {
    match (&image.repository, &image.tag) {
        (Some(repository), Some(tag)) => format!("{repository}:{tag}"),
        (Some(repository), None) => repository.to_string(),
        (None, _) => image.name.as_deref().unwrap_or_default().to_owned(),
    }
}

/// Sorts the images of other registries last.
fn cursor(image: &dockless_registry::RunningImage) -> String {
    format!("{} {:.400} {}", u8::from(image.repository.is_none()), name(image), image.digest)
}

fn row(
    call: &Call<'_>,
    image: &dockless_registry::RunningImage,
    places: &[dockless_registry::Place],
) -> RunningImage {
    let groups = || places.iter().map(dockless_registry::Place::containers);
    RunningImage {
        name: name(image),
        repository: image.repository.clone(),
        tag: image.tag.clone(),
        digest: image.digest.clone(),
        tag_has_moved: image.has_moved,
        machine_count: machine_names(places).len(),
        running: groups().map(|group| u64::from(group.running)).sum(),
        stopped: groups().map(|group| u64::from(group.stopped)).sum(),
        since_ms: groups().map(|group| group.since_ms).min().unwrap_or(0),
        places: shown_places(call, places),
    }
}

/// The places by machine; none unless the caller may see machines.
pub fn shown_places(call: &Call<'_>, places: &[dockless_registry::Place]) -> Vec<Place> {
    if !call.may_see_state() {
        return Vec::new();
    }
    let now_ms = call.runtime.clock.unix_ms();
    let mut shown = Vec::new();
    for place in places {
        let group = place.containers();
        let heard_ms = place.reported.heard_ms;
        shown.push(Place {
            machine: place.reported.machine.name.to_string(),
            namespace: group.namespace.as_deref().map(str::to_owned),
            workload: group.workload.as_deref().map(str::to_owned),
            running: group.running.into(),
            stopped: group.stopped.into(),
            since_ms: group.since_ms,
            silent_since_ms: (now_ms.saturating_sub(heard_ms) > SILENT_AFTER_MS).then_some(heard_ms),
        });
    }
    shown.sort_by_cached_key(|place| (place.machine.clone(), place.owner()));
    shown
}

/// Counts machines, and names them if the caller may see them.
pub(super) fn runs_on(call: &Call<'_>, mut machines: Vec<String>) -> RunsOn {
    let machine_count = machines.len();
    machines.sort();
    RunsOn { machine_count, machines: if call.may_see_state() { machines } else { Vec::new() } }
}

/// The machines on which an image runs, for a caller who may pull it.
pub async fn machines_of(
    call: &Call<'_>,
    repository: &RepositoryName,
    image: &Digest,
) -> Result<RunsOn, Error> {
    Ok(runs_on(call, machine_names(&call.registry.running().places_of(repository, image).await?)))
}

/// `DELETE running?machine=`
pub(super) async fn forget(call: &Call<'_>) -> Result<ForgottenMachines, ApiError> {
    let name = call.query.get("machine").unwrap_or_default();
    match call.registry.running().fleet().forget(name).await? {
        0 => {
            let message = format!(
                "no machine with containers is called `{name}`: `dockless running --machines` lists them"
            );
            Err(ApiError::new(StatusCode::NOT_FOUND, ErrorCode::NameUnknown, message))
        }
        machines => Ok(ForgottenMachines { machines }),
    }
}
