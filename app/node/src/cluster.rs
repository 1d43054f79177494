//! Connects the cluster with the other parts of the node.

use std::sync::Arc;
use std::time::Duration;

use dockless_api::SwarmAnswer;
use dockless_cluster::{Cluster, ClusterError};
use dockless_config::Settings;
use dockless_config::failure::Failure;
use dockless_oci::error_code::ErrorBody;
use dockless_oci::{Digest, ErrorCode};
use dockless_registry::Registry;
use dockless_registry::access::Access;
use dockless_rest::agents::AgentTokens;
use dockless_rest::nodes::{JoinToken, Providers, RemoveNode};
use dockless_rest::operations::Operation;
use dockless_rest::route::Route;
use dockless_runtime::Runtime;
use dockless_store::DataDirectory;
use http::StatusCode;
use serde::Serialize;

use super::settings::LiveSettings;

/// An upload that gets no bytes for this time does not delay the stop. Clients send their requests without a pause.
const UPLOAD_PAUSE_MAX: Duration = Duration::from_secs(10);

/// The polling interval while the stop waits for uploads.
const UPLOADS_CHECKED_EVERY: Duration = Duration::from_millis(200);

/// Opens the ledger, which is that of a cluster if the node is in one.
pub(super) async fn open(
    runtime: &Runtime,
    settings: &Settings,
    directory: &DataDirectory,
) -> Result<Arc<Cluster>, Failure> {
    let tables = settings.ledger();
    let settings = settings.cluster(&*runtime.disk, directory.path())?;
    let opened =
        Box::pin(Cluster::open(runtime.clone(), settings, directory.ledger(), tables, directory.raft()));
    opened.await.map_err(|error| match error {
        ClusterError::Open(error) => Failure::failed(format!("cannot open the ledger: {error}")),
        error => Failure::failed(format!("cannot resume as a member of the cluster: {error}")),
    })
}

/// Makes the login tokens of each member valid on all of them, unless the operator has chosen a key.
pub(super) fn share_logins(settings: &Settings, cluster: &Cluster, access: Arc<Access>) {
    if settings.access.token_key.is_none() && settings.access.token_key_file.is_none() {
        cluster.on_login_key(move |key| access.set_cluster_key(key.as_ref()));
    }
}

/// Lets an empty node join the cluster from the settings.
pub(super) async fn join(
    runtime: &Runtime,
    settings: &Settings,
    cluster: &Arc<Cluster>,
    live: &Arc<LiveSettings>,
) -> Result<(), Failure> {
    let Some(token) = settings.cluster_token(&*runtime.disk)?.filter(|_| !cluster.is_joined()) else {
        return Ok(());
    };
    let joined = match settings.cluster.founders.as_slice() {
        [] => cluster.join_once_reachable(token).await,
        _ => cluster.found(token).await,
    };
    joined.map_err(|error| Failure::failed(error.to_string()))?;
    // The first founder leads. The others have its settings.
    if !settings.cluster.founders.is_empty()
        && cluster.delivers()
        && let Err(error) = live.share_accounts().await
    {
        tracing::warn!(%error, "cannot store `access.accounts` for the other members; set it with `dockless settings apply`");
    }
    Ok(())
}

/// Waits for uploads that began on this node and continue through other members, at most for `limit`.
pub(super) async fn finish_uploads(runtime: &Runtime, registry: &Registry, limit: Duration) {
    let clock = &runtime.clock;
    let until = clock.monotonic() + limit;
    let is_recent =
        |at_ms: u64| Duration::from_millis(clock.unix_ms().saturating_sub(at_ms)) < UPLOAD_PAUSE_MAX;
    while clock.monotonic() < until
        && registry.stored().last_upload_ms().await.is_ok_and(|at| at.is_some_and(is_recent))
    {
        clock.sleep(UPLOADS_CHECKED_EVERY).await;
    }
}

/// Answers a request of the node's owner below `/admin/v1/cluster`.
pub(super) async fn administer(
    cluster: &Arc<Cluster>,
    agents: Option<AgentTokens>,
    route: &Route,
    body: &[u8],
) -> SwarmAnswer {
    match answer(cluster, agents, route, body).await {
        Ok(Some(response)) => response,
        Ok(None) => refusal(StatusCode::NOT_FOUND, "no such endpoint"),
        Err(error) => {
            let status = match &error {
                ClusterError::Token(_) | ClusterError::NoSuchNode(_) => StatusCode::BAD_REQUEST,
                ClusterError::Member
                | ClusterError::Alone
                | ClusterError::Swarm
                | ClusterError::NotEmpty
                | ClusterError::HasVolumes
                | ClusterError::Unreachable(_)
                | ClusterError::NotRemoved(_)
                | ClusterError::NotRotated(_)
                | ClusterError::NotRecovered(_)
                | ClusterError::RecoveryInterrupted(_)
                | ClusterError::Refused(_)
                | ClusterError::Listen { .. } => StatusCode::CONFLICT,
                _ => StatusCode::INTERNAL_SERVER_ERROR,
            };
            refusal(status, &error.to_string())
        }
    }
}

/// An error as the admin API writes it.
pub(super) fn refusal(status: StatusCode, message: &str) -> SwarmAnswer {
    SwarmAnswer::Json(status, ErrorBody::one(ErrorCode::Denied, message).to_json())
}

pub(super) fn invalid_body(error: &serde_json::Error) -> SwarmAnswer {
    refusal(StatusCode::BAD_REQUEST, &format!("invalid request body: {error}"))
}

pub(super) fn json(response: &impl Serialize) -> SwarmAnswer {
    match serde_json::to_vec(response) {
        Ok(body) => SwarmAnswer::Json(StatusCode::OK, body),
        Err(error) => {
            refusal(StatusCode::INTERNAL_SERVER_ERROR, &format!("cannot encode the response: {error}"))
        }
    }
}

async fn answer(
    cluster: &Arc<Cluster>,
    agents: Option<AgentTokens>,
    route: &Route,
    body: &[u8],
) -> Result<Option<SwarmAnswer>, ClusterError> {
    Ok(Some(match route.operation {
        Operation::ShowCluster => json(&cluster.status().await),
        Operation::ShowClusterToken => json(&JoinToken { token: cluster.token()?.to_string() }),
        Operation::ShowAgentToken => json(&agents.ok_or(ClusterError::Alone)?),
        Operation::LocateInCluster => {
            let Ok(digest) = Digest::parse(route.part("digest")) else { return Ok(None) };
            json(&Providers { providers: cluster.providers(&digest).await? })
        }
        Operation::CreateCluster => json(&JoinToken { token: cluster.create().await?.to_string() }),
        Operation::JoinCluster => {
            let JoinToken { token } = match serde_json::from_slice(body) {
                Ok(body) => body,
                Err(error) => return Ok(Some(invalid_body(&error))),
            };
            cluster.join_with_state(token.parse()?).await?;
            json(&cluster.status().await)
        }
        Operation::RotateCluster => json(&JoinToken { token: cluster.rotate().await?.to_string() }),
        Operation::RecoverCluster => {
            cluster.recover().await?;
            json(&cluster.status().await)
        }
        Operation::RemoveNode => {
            let RemoveNode { node, force } = match serde_json::from_slice(body) {
                Ok(body) => body,
                Err(error) => return Ok(Some(invalid_body(&error))),
            };
            cluster.remove(&node, force).await?;
            json(&cluster.status().await)
        }
        _ => return Ok(None),
    }))
}
