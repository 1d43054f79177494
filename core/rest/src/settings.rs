//! The settings of the registry: those that are kept in the ledger, and are the same on all members.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Which settings this release understands. Members announce it, and settings are changed only while none has a lower one.
pub const LEVEL: u8 = 3;

/// The settings in the ledger. Each secret is `(secret)`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StoredSettings {
    /// Changes with every change of the settings.
    pub version: String,
    /// The settings in the syntax of the configuration file.
    pub text: String,
    /// The same as an object.
    pub settings: serde_json::Value,
    /// The settings of the registry in this node's own configuration, in the same syntax. They apply too.
    pub file: String,
    /// What the operator should correct.
    pub problems: Vec<String>,
}

/// Settings that replace all those in the ledger.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewSettings {
    /// The settings in the syntax of the configuration file, without paths. `(secret)` keeps a stored secret.
    pub text: String,
    /// The version that the stored settings must have. If it is missing, any will do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Only validate and compare.
    #[serde(default)]
    pub dry_run: bool,
}

/// What new settings have changed, or would change.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AppliedSettings {
    /// The version of the stored settings now.
    pub version: String,
    /// Empty if they were the same.
    pub changes: Vec<Change>,
}

/// The change of one setting, or of one entry of a list.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SettingChange")]
pub struct Change {
    /// The key, such as `tags.immutable`.
    pub key: String,
    /// What happens to it.
    pub kind: ChangeKind,
    /// A summary of the previous value, without secrets.
    pub before: Option<String>,
    /// A summary of the new value, without secrets.
    pub after: Option<String>,
}

/// What happens to a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "SettingChangeKind")]
pub enum ChangeKind {
    /// It is new.
    Added,
    /// It is removed.
    Removed,
    /// It gets another value or secret.
    Changed,
    /// It moves behind an entry that came after it.
    Moved,
}

impl std::fmt::Display for Change {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { key, kind, before, after } = self;
        let (before, after) = (before.as_deref().unwrap_or_default(), after.as_deref().unwrap_or_default());
        match kind {
            ChangeKind::Added => write!(f, "+ {key} = {after}"),
            ChangeKind::Removed => write!(f, "- {key} = {before}"),
            ChangeKind::Changed if before == after => write!(f, "~ {key} = {after} (another secret)"),
            ChangeKind::Changed => write!(f, "- {key} = {before}\n+ {key} = {after}"),
            ChangeKind::Moved => write!(f, "~ {key} = {after} (moved down)"),
        }
    }
}
