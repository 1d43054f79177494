//! The settings of the registry. The binary knows their syntax, and implements [`SettingsApi`].

use std::sync::Arc;

use dockless_common::body::response::ResponseBody;
use dockless_common::call::Call;
use dockless_common::error::ApiError;
use dockless_common::query::percent_decode;
use dockless_common::telemetry::details::Details;
use dockless_oci::ErrorCode;
use dockless_registry::Principal;
use dockless_rest::replication::{RequestedRun, RuleStatus, RunRule};
use dockless_rest::settings::{AppliedSettings, NewRule, NewSettings, SettingsHistory, StoredSettings, Undo};
use dockless_runtime::{BoxFuture, async_trait};
use http::{Method, Response, StatusCode};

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

/// A path below `settings`.
#[derive(Debug, PartialEq, Eq)]
pub enum SettingsPart {
    /// All settings.
    All,
    /// Their last changes.
    History,
    /// The undo of one of these.
    Undo,
    /// A list, by its key.
    List(String),
    /// An entry of a list, by its id or name.
    Rule(String, String),
}

impl SettingsPart {
    pub(super) fn parse(path: &str) -> Option<Self> {
        Some(match path.split('/').collect::<Vec<_>>()[..] {
            ["settings"] => Self::All,
            ["settings", "history"] => Self::History,
            ["settings", "undo"] => Self::Undo,
            ["settings", "rules", key] => Self::List(key.to_owned()),
            ["settings", "rules", key, id] => Self::Rule(key.to_owned(), percent_decode(id, false)?),
            _ => return None,
        })
    }

    pub(super) fn template(&self) -> &'static str {
        match self {
            Self::All => "/settings",
            Self::History => "/settings/history",
            Self::Undo => "/settings/undo",
            Self::List(_) => "/settings/rules/{key}",
            Self::Rule(..) => "/settings/rules/{key}/{rule}",
        }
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

    /// The last changes.
    fn past_changes(&self) -> Result<SettingsHistory, SettingsRefusal>;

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
    let edit = if new.partial { SettingsEdit::Partial(new.text) } else { SettingsEdit::Whole(new.text) };
    Box::pin(change(node, call, edit, new.version, new.dry_run))
}

async fn change(
    node: &Node<'_>,
    call: &Call<'_>,
    edit: SettingsEdit,
    version: Option<String>,
    dry_run: bool,
) -> Result<AppliedSettings, ApiError> {
    call.require_administrator()?;
    let settings = node.settings.ok_or_else(ApiError::no_such_endpoint)?.clone();
    let (user, is_operator) = (call.caller.subject().to_owned(), call.caller.principal() == Principal::Owner);
    Ok(settings.apply(SettingsRequest { edit, version, dry_run, user, is_operator }).await?)
}

/// Adds the changes to the entry of a response in the audit log.
pub fn audited<B>(mut response: Response<B>, applied: &AppliedSettings, dry_run: bool) -> Response<B> {
    let changes = applied.changes.iter().filter(|_| !dry_run).map(ToString::to_string).collect();
    response.extensions_mut().insert(Details::of_settings(&applied.version, changes));
    response
}

/// Answers a request below `settings`.
pub(super) async fn answer(
    node: &Node<'_>,
    call: &mut Call<'_>,
    part: SettingsPart,
) -> Result<Response<ResponseBody>, ApiError> {
    let (edit, version, dry_run) = match (part, call.method) {
        (SettingsPart::All, &Method::GET | &Method::HEAD) => return json(&show(node, call).await?),
        (SettingsPart::History, &Method::GET | &Method::HEAD) => {
            call.require_administrator()?;
            return json(&node.settings.ok_or_else(ApiError::no_such_endpoint)?.past_changes()?);
        }
        (SettingsPart::All, &Method::POST) => {
            let NewSettings { text, version, dry_run, partial } =
                parse_body(&call.body.collect(BODY_BYTES_MAX).await?)?;
            (if partial { SettingsEdit::Partial(text) } else { SettingsEdit::Whole(text) }, version, dry_run)
        }
        (SettingsPart::Undo, &Method::POST) => {
            let Undo { change, version, dry_run } = parse_body(&call.body.collect(BODY_BYTES_MAX).await?)?;
            (SettingsEdit::Undo(change), version, dry_run)
        }
        (SettingsPart::List(key), &Method::POST) => {
            let NewRule { value, version, dry_run } = parse_body(&call.body.collect(BODY_BYTES_MAX).await?)?;
            (SettingsEdit::Add { key, value }, version, dry_run)
        }
        (SettingsPart::Rule(key, id), &Method::POST) => {
            let NewRule { value, version, dry_run } = parse_body(&call.body.collect(BODY_BYTES_MAX).await?)?;
            (SettingsEdit::Rule { key, id, value: Some(value) }, version, dry_run)
        }
        (SettingsPart::Rule(key, id), &Method::DELETE) => {
            let dry_run = match call.query.get("dry_run") {
                None | Some("false") => false,
                Some("true") => true,
                Some(_) => {
                    return Err(ApiError::bad(ErrorCode::Unsupported, "`dry_run` must be `true` or `false`"));
                }
            };
            (
                SettingsEdit::Rule { key, id, value: None },
                call.query.get("version").map(str::to_owned),
                dry_run,
            )
        }
        (part, _) => return Err(ApiError::wrong_method(super::operation::allow(part.template()))),
    };
    let applied = change(node, call, edit, version, dry_run).await?;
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
