//! The settings of the registry. The binary knows their syntax, and implements [`SettingsApi`].

use std::sync::Arc;

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::telemetry::audit::Preview;
use dockless_common::telemetry::details::Details;
use dockless_oci::ErrorCode;
use dockless_registry::Principal;
use dockless_rest::operations::{self as op, Operation};
use dockless_rest::replication::{RequestedRun, RuleStatus, RunRule};
use dockless_rest::route::Route;
use dockless_rest::settings::{
    AppliedSettings, NewRule, NewSettings, OwnRules, RuleStates, SettingsHistory, StoredSettings, Undo,
};
use dockless_runtime::{BoxFuture, async_trait};
use http::{Response, StatusCode};

use super::permission::permit;
use super::{Node, json, own_rules, parse_body, read};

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
    /// The rule or change does not exist.
    #[error("{0}")]
    Unknown(String),
    /// The ledger failed.
    #[error("{0}")]
    Unavailable(String),
}

impl From<SettingsRefusal> for ApiError {
    fn from(refusal: SettingsRefusal) -> Self {
        let (status, code) = match refusal {
            SettingsRefusal::Invalid(_) => (StatusCode::BAD_REQUEST, ErrorCode::Unsupported),
            SettingsRefusal::Conflict(_) => (StatusCode::CONFLICT, ErrorCode::Unsupported),
            SettingsRefusal::Unknown(_) => (StatusCode::NOT_FOUND, ErrorCode::NameUnknown),
            SettingsRefusal::Unavailable(_) => (StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Unavailable),
        };
        Self::new(status, code, refusal.to_string())
    }
}

/// What a request does to the settings.
pub enum SettingsEdit {
    /// Replaces all by this text.
    Whole(String),
    /// Keeps what this text does not mention.
    Partial(String),
    /// Adds an entry to a list.
    Add {
        /// The list.
        key: String,
        /// The entry.
        value: serde_json::Value,
    },
    /// Replaces or removes an entry.
    Rule {
        /// The list.
        key: String,
        /// The id or name of the entry.
        id: String,
        /// `None` removes it.
        value: Option<serde_json::Value>,
    },
    /// Adds, replaces or removes a rule of an organisation.
    Own {
        organisation: String,
        /// `retention`, `immutable` or `policy`.
        kind: String,
        /// The id or name of the rule; `None` adds one.
        id: Option<String>,
        /// `None` removes it.
        value: Option<serde_json::Value>,
    },
    /// Undoes the change with this id, or the latest one.
    Undo(Option<String>),
}

/// A request to change the settings.
pub struct SettingsRequest {
    /// The change.
    pub edit: SettingsEdit,
    /// The version that the stored settings must have.
    pub version: Option<String>,
    /// Only validate and compare.
    pub dry_run: bool,
    /// Connect to the addresses that it names.
    pub test: bool,
    /// Who sends it.
    pub user: String,
    /// Only the operator may lock out all administrators.
    pub is_operator: bool,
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

    /// Validates, stores and applies a change.
    async fn apply(self: Arc<Self>, request: SettingsRequest) -> Result<AppliedSettings, SettingsRefusal>;

    /// How the rules are doing.
    async fn states(&self) -> Result<RuleStates, SettingsRefusal>;

    /// The rules of an organisation.
    async fn own_rules(&self, organisation: &str) -> Result<OwnRules, SettingsRefusal>;

    /// The last changes.
    fn past_changes(&self) -> Result<SettingsHistory, SettingsRefusal>;

    /// The state of the replication rules.
    fn replication(&self) -> Vec<RuleStatus>;

    /// Has all tags of a replication rule compared. Returns the number of the request; `None` without such a rule.
    async fn run_rule(&self, run: &RunRule) -> Result<Option<u64>, SettingsRefusal>;

    /// What the operator should correct, also on other members.
    async fn problems(&self) -> Vec<String>;
}

/// The settings of a node. The caller has checked the permission.
pub fn of<'a>(node: &Node<'a>) -> Result<&'a Arc<dyn SettingsApi>, ApiError> {
    node.settings.ok_or_else(ApiError::no_such_endpoint)
}

/// How a change is made.
#[derive(Clone, Default)]
pub struct Options {
    /// The version that the stored settings must have.
    pub version: Option<String>,
    /// Only validate and compare.
    pub dry_run: bool,
    /// Connect to the addresses that it names.
    pub test: bool,
}

/// Changes the settings, if the caller may use the operation that makes such a change.
pub fn change<'a>(
    node: &'a Node<'_>,
    call: &'a Call<'_>,
    edit: SettingsEdit,
    Options { version, dry_run, test }: Options,
) -> BoxFuture<'a, Result<AppliedSettings, ApiError>> {
    Box::pin(async move {
        match &edit {
            SettingsEdit::Own { organisation, kind, value, .. } => {
                permit(call, op::AddOwnRule::at(organisation, kind)).await?;
                if value.is_some() {
                    own_rules::check_exists(call, organisation).await?;
                }
            }
            _ => permit(call, op::ApplySettings::at()).await?,
        }
        let (user, is_operator) =
            (call.caller.subject().to_owned(), call.caller.principal() == Principal::Owner);
        Ok(of(node)?
            .clone()
            .apply(SettingsRequest { edit, version, dry_run, test, user, is_operator })
            .await?)
    })
}

/// Adds the changes to the entry of a response in the audit log.
pub fn audited<B>(mut response: Response<B>, applied: &AppliedSettings, dry_run: bool) -> Response<B> {
    let changes = applied.changes.iter().map(ToString::to_string).collect();
    response.extensions_mut().insert(Details::of_settings(&applied.version, changes));
    Preview::mark(response, dry_run)
}

/// Answers a request that changes the settings.
pub(super) async fn answer(
    node: &Node<'_>,
    call: &mut Call<'_>,
    route: &Route,
) -> Result<Response<ResponseBody>, ApiError> {
    let body = call.body.collect(BODY_BYTES_MAX).await?;
    let (edit, options) = match route.operation {
        Operation::ApplySettings => {
            let NewSettings { text, version, dry_run, partial, test } = parse_body(&body)?;
            let edit = if partial { SettingsEdit::Partial(text) } else { SettingsEdit::Whole(text) };
            (edit, Options { version, dry_run, test })
        }
        Operation::UndoSettings => {
            let Undo { change, version, dry_run } = parse_body(&body)?;
            (SettingsEdit::Undo(change), Options { version, dry_run, test: false })
        }
        Operation::RemoveRule | Operation::RemoveOwnRule => {
            let dry_run = match call.query.get("dry_run") {
                None | Some("false") => false,
                Some("true") => true,
                Some(_) => {
                    return Err(ApiError::bad(ErrorCode::Unsupported, "`dry_run` must be `true` or `false`"));
                }
            };
            let version = call.query.get("version").map(str::to_owned);
            (edit_of_rule(route, None), Options { version, dry_run, test: false })
        }
        _ => {
            let NewRule { value, version, dry_run, test } = parse_body(&body)?;
            (edit_of_rule(route, Some(value)), Options { version, dry_run, test })
        }
    };
    let dry_run = options.dry_run;
    let applied = change(node, call, edit, options).await?;
    Ok(audited(json::<op::ApplySettings>(&applied)?, &applied, dry_run))
}

/// The change of the rule that a path names.
fn edit_of_rule(route: &Route, value: Option<serde_json::Value>) -> SettingsEdit {
    let id = route.get("rule").map(str::to_owned);
    if let Some(organisation) = route.get("organisation").map(str::to_owned) {
        return SettingsEdit::Own { organisation, kind: route.part("kind").to_owned(), id, value };
    }
    let key = route.part("key").to_owned();
    match id {
        Some(id) => SettingsEdit::Rule { key, id, value },
        None => SettingsEdit::Add { key, value: value.unwrap_or_default() },
    }
}

/// `POST replication`
pub(super) async fn run_rule(
    node: &Node<'_>,
    call: &mut Call<'_>,
) -> Result<Response<ResponseBody>, ApiError> {
    let run: RunRule = read::<op::RunReplication>(call).await?;
    let (name, request) = (&run.name, of(node)?.run_rule(&run).await?);
    let message = format!("there is no replication rule `{name}`; `dockless status` lists them");
    let request =
        request.ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, ErrorCode::NameUnknown, message))?;
    json::<op::RunReplication>(&RequestedRun { request })
}
