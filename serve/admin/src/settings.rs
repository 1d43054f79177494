//! The settings of the registry. The binary knows their syntax, and implements [`SettingsApi`].

use std::sync::Arc;

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::telemetry::details::Details;
use dockless_oci::ErrorCode;
use dockless_registry::Principal;
use dockless_rest::replication::{RequestedRun, RuleStatus, RunRule};
use dockless_rest::settings::{AppliedSettings, NewSettings, StoredSettings};
use dockless_runtime::{BoxFuture, async_trait};
use http::{Response, StatusCode};

use super::{Node, json, parse_body};

/// The largest request: settings of 1 MiB, each byte of which a form or JSON may escape.
pub const BODY_BYTES_MAX: usize = 4 << 20;

/// Why settings were not read or changed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum SettingsRefusal {
    /// The new settings have a mistake.
    #[error("{0}")]
    Invalid(String),
    /// They are valid, but not now: the version is outdated, a member is, or nobody could administer the registry.
    #[error("{0}")]
    Conflict(String),
    /// The ledger failed.
    #[error("{0}")]
    Unavailable(String),
}

impl From<SettingsRefusal> for ApiError {
    fn from(refusal: SettingsRefusal) -> Self {
        let (status, code) = match refusal {
            SettingsRefusal::Invalid(_) => (StatusCode::BAD_REQUEST, ErrorCode::Unsupported),
            SettingsRefusal::Conflict(_) => (StatusCode::CONFLICT, ErrorCode::Unsupported),
            SettingsRefusal::Unavailable(_) => (StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Unavailable),
        };
        Self::new(status, code, refusal.to_string())
    }
}

/// The settings of a running node.
#[async_trait]
pub trait SettingsApi: Send + Sync {
    /// Whether the node is known to apply what the ledger has now. Asked for each request.
    fn is_current(&self) -> bool;

    /// Applies what the ledger has now.
    async fn refresh(self: Arc<Self>) -> Result<(), SettingsRefusal>;

    /// The settings in the ledger.
    async fn show(&self) -> Result<StoredSettings, SettingsRefusal>;

    /// Validates, stores and applies new settings. Only the operator may lock out all administrators.
    async fn apply(
        self: Arc<Self>,
        new: NewSettings,
        is_operator: bool,
    ) -> Result<AppliedSettings, SettingsRefusal>;

    /// The state of the replication rules.
    fn replication(&self) -> Vec<RuleStatus>;

    /// Has all tags of a replication rule compared. Returns the number of the request; `None` without such a rule.
    async fn run_rule(&self, name: &str) -> Result<Option<u64>, SettingsRefusal>;

    /// What the operator should correct, also on other members.
    async fn problems(&self) -> Vec<String>;
}

/// The settings in the ledger, for administrators.
pub fn show<'a>(node: &'a Node<'_>, call: &'a Call<'_>) -> BoxFuture<'a, Result<StoredSettings, ApiError>> {
    Box::pin(async move {
        call.require_administrator()?;
        Ok(node.settings.ok_or_else(ApiError::no_such_endpoint)?.show().await?)
    })
}

/// Applies new settings, for administrators.
pub fn apply<'a>(
    node: &'a Node<'_>,
    call: &'a Call<'_>,
    new: NewSettings,
) -> BoxFuture<'a, Result<AppliedSettings, ApiError>> {
    Box::pin(async move {
        call.require_administrator()?;
        let settings = node.settings.ok_or_else(ApiError::no_such_endpoint)?.clone();
        Ok(settings.apply(new, call.caller.principal() == Principal::Owner).await?)
    })
}

/// Adds the changes to the entry of a response in the audit log.
pub fn audited<B>(mut response: Response<B>, applied: &AppliedSettings, dry_run: bool) -> Response<B> {
    let changes = applied.changes.iter().filter(|_| !dry_run).map(ToString::to_string).collect();
    response.extensions_mut().insert(Details::of_settings(&applied.version, changes));
    response
}

/// `POST settings`
pub(super) async fn post(node: &Node<'_>, call: &mut Call<'_>) -> Result<Response<ResponseBody>, ApiError> {
    let new: NewSettings = parse_body(&call.body.collect(BODY_BYTES_MAX).await?)?;
    let dry_run = new.dry_run;
    let applied = apply(node, call, new).await?;
    Ok(audited(json(&applied)?, &applied, dry_run))
}

/// `POST replication`
pub(super) async fn run_rule(
    node: &Node<'_>,
    call: &mut Call<'_>,
) -> Result<Response<ResponseBody>, ApiError> {
    let RunRule { name } = parse_body(&call.body.collect(BODY_BYTES_MAX).await?)?;
    let request = node.settings.ok_or_else(ApiError::no_such_endpoint)?.run_rule(&name).await?;
    let message = format!("there is no replication rule `{name}`; `dockless status` lists them");
    let request =
        request.ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, ErrorCode::NameUnknown, message))?;
    json(&RequestedRun { request })
}
