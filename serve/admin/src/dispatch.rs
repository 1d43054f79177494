//! Passes each operation to the code that answers it.

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_oci::{Digest, ErrorCode, Reference};
use dockless_rest::declaration::Untyped;
use dockless_rest::operations::{self as op, Operation};
use dockless_rest::route::{Route, RouteError};
use dockless_runtime::BoxFuture;
use http::{Method, Response};

use super::{
    Node, accounts, audit, backup, bin, changes, digest, files, gc, inspect, jobs, json, nodes, openapi,
    overview, own_rules, page, prefetch, problems, pulls, repositories, repository, running, scans, settings,
    sources, status, stored, tag, uploads, volumes, vulnerable,
};

/// Finds the operation for a path below `/api/v1` or `/admin/v1`.
pub fn route(method: &Method, path: &str) -> Result<Route, ApiError> {
    Route::find(method.as_str(), path).map_err(|error| match error {
        RouteError::Unknown => ApiError::no_such_endpoint(),
        RouteError::Method(allowed) => ApiError::wrong_method(allowed),
    })
}

/// Answers a request of a caller with the permission for it ([`authorize`](super::permission::authorize)).
#[expect(clippy::too_many_lines, reason = "a table with one entry for each operation")]
pub fn answer<'a>(
    node: &'a Node<'_>,
    call: &'a mut Call<'_>,
    route: &'a Route,
) -> BoxFuture<'a, Result<Response<ResponseBody>, ApiError>> {
    Box::pin(async move {
        use Operation as O;
        let registry = node.registry;
        let name = || repository(route.part("repository"));
        let digest = || {
            let text = route.part("digest");
            Digest::parse(text).map_err(|error| ApiError::digest(text, error))
        };
        let reference = || {
            Reference::parse(route.part("reference"))
                .map_err(|error| ApiError::bad(ErrorCode::ManifestInvalid, error.to_string()))
        };
        match route.operation {
            O::Describe => json::<op::Describe>(&Untyped(openapi::document(&node.facts.version))),
            O::ListRepositories => repositories::list(call).await,
            O::DeleteRepository => gc::remove_repository(registry, &call.query).await,
            O::UnreserveName => repositories::unreserve(call).await,
            O::RenameRepository => repositories::rename(call).await,
            O::CancelRename => repositories::cancel_rename(call).await,
            O::ListBin => bin::answer_list(call).await,
            O::RestoreImages => bin::answer_restore(call).await,
            O::PurgeImages => bin::purge(call).await,
            O::ListTags => Box::pin(repositories::tags(call, &name()?)).await,
            O::SetTag => repositories::set_tag(call, &name()?).await,
            O::DeleteTag => {
                let tag = Reference::Tag(tag(route.part("tag"))?);
                json::<op::DeleteTag>(&repositories::remove(call, name()?, &tag).await?)
            }
            O::DeleteManifest => {
                let digest = Reference::Digest(digest()?);
                json::<op::DeleteManifest>(&repositories::remove(call, name()?, &digest).await?)
            }
            O::DeleteBlob => repositories::remove_blob(registry, name()?, &digest()?).await,
            O::AdoptBlob => repositories::take_over(registry, &name()?, &digest()?).await,
            O::Inspect => {
                let (details, completeness) = inspect::details(call, &name()?, &reference()?).await?;
                repositories::checked(json::<op::Inspect>(&details)?, completeness, false)
            }
            O::ListFiles => {
                let ((n, after), is_recursive) =
                    (page(&call.query)?, call.query.get("recursive") == Some("true"));
                let found = Box::pin(files::find(call, &name()?, &reference()?)).await?;
                json::<op::ListFiles>(&found.list(is_recursive, n, after)?)
            }
            O::DownloadFile => Box::pin(files::find(call, &name()?, &reference()?)).await?.download(call),
            O::ShowScans => {
                let (n, _) = page(&call.query)?;
                json::<op::ShowScans>(&Box::pin(scans::scans(call, &name()?, &reference()?, n)).await?)
            }
            O::RequestScans => {
                json::<op::RequestScans>(&Box::pin(scans::request(call, &name()?, &reference()?)).await?)
            }
            O::FindVulnerable => {
                json::<op::FindVulnerable>(&vulnerable::find(call, call.query.get("after")).await?)
            }
            O::ListRunning => json::<op::ListRunning>(&Box::pin(running::answer(call)).await?),
            O::ForgetMachine => json::<op::ForgetMachine>(&Box::pin(running::forget(call)).await?),
            O::ShowHistory => {
                json::<op::ShowHistory>(&changes::history(call, &name()?, &tag(route.part("tag"))?).await?)
            }
            O::ShowOverview => {
                let name = repository(call.query.get("repository").unwrap_or_default())?;
                let (overview, completeness) = overview::overview(call, &name).await?;
                repositories::checked(json::<op::ShowOverview>(&overview)?, completeness, false)
            }
            O::ShowDigest => json::<op::ShowDigest>(&digest::details(node, &digest()?).await?),
            O::ShowUsage => stored::usage(registry, &call.query),
            O::ShowDisk => stored::disk(registry).await,
            O::MoveBlobs => stored::settle(call).await,
            O::PlanCollection => gc::plan(registry, &call.query).await,
            O::Prune => gc::prune(call).await,
            O::ShowUnused => gc::outlook(registry).await,
            O::Collect => gc::collect(call).await,
            O::ListUploads => uploads::list(call).await,
            O::CancelUploads => uploads::cancel(call).await,
            O::ListJobs => json::<op::ListJobs>(&jobs::list(node.runtime)),
            O::ShowStatus => status::status(node).await,
            O::ListProblems => json::<op::ListProblems>(&problems::of_members(node).await?),
            O::ShowTrust => status::trust(node.tls),
            O::BeginBackup => Box::pin(backup::begin(node, call)).await,
            O::ListPurged => backup::purged_content(call),
            O::NoteBackup => backup::note_end(call).await,
            O::ListEngines => sources::engines(registry).await,
            O::ListPulls => pulls::pulls(node, &call.query).await,
            O::ListChanges => changes::changes(call).await,
            O::ListAuditEvents => audit::answer(node, call).await,
            O::FindImages => prefetch::find_images(call).await,
            O::PlanImage => prefetch::plan_image(call).await,
            O::FetchBlob => prefetch::fetch_blob(call).await,
            O::ShowSettings => json::<op::ShowSettings>(&settings::of(node)?.show().await?),
            O::ListRuleStates => json::<op::ListRuleStates>(&settings::of(node)?.states().await?),
            O::ListSettingsChanges => json::<op::ListSettingsChanges>(&settings::of(node)?.past_changes()?),
            O::RunReplication => settings::run_rule(node, call).await,
            O::ListOwnRules => {
                json::<op::ListOwnRules>(&own_rules::list(node, route.part("organisation")).await?)
            }
            O::ApplySettings
            | O::AddRule
            | O::ReplaceRule
            | O::RemoveRule
            | O::UndoSettings
            | O::AddOwnRule
            | O::ReplaceOwnRule
            | O::RemoveOwnRule => Box::pin(settings::answer(node, call, route)).await,
            O::ListVolumes => json::<op::ListVolumes>(&volumes::list(node, call).await?),
            O::ShowVolume
            | O::CreateVolume
            | O::RemoveVolume
            | O::ResizeVolume
            | O::ListSnapshots
            | O::TakeSnapshot
            | O::RestoreVolume
            | O::MountVolume
            | O::UnmountVolume => volumes::answer(node, call, route).await,
            O::ShowCaller => accounts::caller(call),
            O::ListUsers | O::ListOrganisations | O::ListTokens | O::ListIssuers | O::ListPublic => {
                accounts::list(node, call, route).await
            }
            O::RemoveUser
            | O::UnlinkUser
            | O::RemoveOrganisation
            | O::RemoveMember
            | O::RemoveTeam
            | O::RemoveTeamMember
            | O::RemoveToken => accounts::remove(node, call, route).await,
            O::AddUser
            | O::ChangeUser
            | O::LinkUser
            | O::AddOrganisation
            | O::SetMember
            | O::SetTeam
            | O::AddTeamMember
            | O::AddToken
            | O::ChangeRobot
            | O::SetPublic => accounts::change(node, call, route).await,
            O::ShowSwarm
            | O::ShowSwarmSafety
            | O::ListTransfers
            | O::CreateSwarm
            | O::JoinSwarm
            | O::LeaveSwarm
            | O::ShowSwarmToken
            | O::RotateSwarm
            | O::ForgetMember
            | O::MergeSwarm
            | O::ResolveConflicts
            | O::ListSwarmMembers
            | O::ReadMemberVolume
            | O::ShowRollout
            | O::ListSwarmRepositories
            | O::LocateRepository
            | O::LocateInSwarm
            | O::ListCaches
            | O::ShowGuestToken
            | O::ShowGuest
            | O::RefreshGuest
            | O::ShowCluster
            | O::CreateCluster
            | O::JoinCluster
            | O::ShowClusterToken
            | O::ShowAgentToken
            | O::RotateCluster
            | O::RecoverCluster
            | O::RemoveNode
            | O::LocateInCluster => nodes::administer(node, call, route).await,
        }
    })
}

#[cfg(test)]
mod tests {
    use dockless_rest::declaration::Declaration;

    use super::*;

    #[test]
    fn a_repository_may_be_called_like_a_part_of_the_path() {
        for (method, path, request) in [
            ("GET", "/repositories/a/tags/tags", op::ListTags::at("a/tags").route()),
            ("DELETE", "/repositories/a/b/tags/v1", op::DeleteTag::at("a/b", "v1").route()),
            ("HEAD", "/repositories/inspect/inspect/latest", op::Inspect::at("inspect", "latest").route()),
        ] {
            assert_eq!(Route::find(method, path), Ok(request));
        }
    }

    #[test]
    fn each_operation_is_found_by_its_own_path() {
        for operation in Operation::ALL {
            let Declaration { method, path, .. } = operation.declaration();
            assert_eq!(Route::find(method.as_str(), path).map(|route| route.operation), Ok(*operation));
        }
    }

    #[test]
    fn unknown_paths_and_methods_are_refused() {
        for path in [
            "/",
            "/x",
            "/repositories/",
            "/repositories/a",
            "/repositories/a/other/b",
            "/repositories/inspect/x",
        ] {
            assert_eq!(Route::find("GET", path), Err(RouteError::Unknown), "{path}");
        }
        assert_eq!(Route::find("PUT", "/repositories"), Err(RouteError::Method("GET, HEAD, DELETE")));
    }
}
