//! The REST API's requests and responses for the settings that all nodes (*members*) of a registry share.
//!
//! These settings are kept in the *ledger*, the replicated metadata database. A *rule* is one entry of a setting that
//! is a list, such as `gc.retention`. In responses, the placeholder `(secret)` replaces the value of each secret.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The version of the settings schema that this release understands. Each member announces its level. Settings can be
/// changed only while no member has a lower level than this.
pub const LEVEL: u8 = 4;

/// The maximum number of names that the description of an effect lists.
const NAMED_MAX: usize = 20;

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
    /// The entries of all lists and the login providers, with their ids.
    pub rules: Vec<StoredRule>,
}

/// An entry of a list of the settings.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StoredRule {
    /// The list, such as `gc.retention`.
    pub key: String,
    /// It stays the same when the rule is edited.
    pub id: String,
    /// As in the configuration file.
    pub value: serde_json::Value,
}

/// One entry of a list of the settings.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewRule {
    /// As in the configuration file, without paths. `(secret)` keeps a stored secret.
    pub value: serde_json::Value,
    /// The version that the stored settings must have. If it is missing, any will do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Only validate and compare.
    #[serde(default)]
    pub dry_run: bool,
    /// Connect to the addresses in it first. If one fails, nothing is changed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub test: bool,
}

/// A request to undo a change of the settings.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Undo {
    /// The id of the change. If it is missing, the latest one that is not undone, and is no undo itself.
    pub change: Option<String>,
    /// The version that the stored settings must have. If it is missing, any will do.
    pub version: Option<String>,
    /// Only validate and compare.
    pub dry_run: bool,
}

/// The last changes of the settings.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SettingsHistory {
    /// The latest first.
    pub history: Vec<PastChange>,
}

/// One request that has changed the settings.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct PastChange {
    /// Names it for an undo.
    pub id: String,
    /// In milliseconds since 1970.
    pub time_ms: u64,
    /// Who sent it; `administrator` on the admin socket.
    pub user: String,
    /// Its first changes.
    pub changes: Vec<Change>,
    /// The number of further ones.
    pub more: usize,
    /// The id of the change that it has undone.
    pub undoes: Option<String>,
}

/// Settings that replace all those in the ledger, or some.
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
    /// Keep what the text does not mention. A rule is added, or replaces the one with its name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
    /// Connect to the addresses in it first. If one fails, nothing is changed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub test: bool,
}

/// What new settings have changed, or would change.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AppliedSettings {
    /// The version of the stored settings now.
    pub version: String,
    /// Empty if they were the same.
    pub changes: Vec<Change>,
    /// What follows from them.
    pub effects: Vec<Effect>,
    /// The results of `test`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub connections: Vec<ConnectionTest>,
}

/// The result of connecting to an address of the settings.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ConnectionTest {
    /// The key, such as `upstream`.
    pub key: String,
    /// The address, without secrets.
    pub address: String,
    /// Why it failed; null if it worked.
    pub problem: Option<String>,
}

impl std::fmt::Display for ConnectionTest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { key, address, problem } = self;
        match problem {
            None => write!(f, "the connection to {address} (`{key}`) works"),
            Some(problem) => write!(f, "the connection to {address} (`{key}`) fails: {problem}"),
        }
    }
}

/// The rules that the owners of an organisation have set.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OwnRules {
    /// The version of the settings.
    pub version: String,
    /// Their `key` is `retention`, `immutable` or `policy`.
    pub rules: Vec<StoredRule>,
    /// The state of each.
    pub states: Vec<RuleState>,
}

/// How the rules in the ledger are doing.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RuleStates {
    /// One for each rule.
    pub states: Vec<RuleState>,
}

/// How a rule is doing.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RuleState {
    /// The list of the rule.
    pub key: String,
    /// The id of the rule.
    pub id: String,
    /// When retention was applied, a webhook delivered or a replication rule compared, in milliseconds since 1970.
    pub last_run_ms: Option<u64>,
    /// The last error, unless it has worked since.
    pub problem: Option<String>,
    /// The bytes that count against a quota on this node.
    pub used_bytes: Option<u64>,
    /// What else is known, in words.
    pub note: Option<String>,
}

/// What a change of settings or accounts means for the repositories that exist, and for their users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Effect {
    /// What happens.
    pub kind: EffectKind,
    /// A sentence with the names.
    pub description: String,
}

/// The kinds of effects, the most dangerous first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum EffectKind {
    /// Clients without a login gain permissions.
    Public,
    /// Retention removes tags.
    Deleted,
    /// Tags get other images.
    Replaced,
    /// A protection is removed or changed, or a secret is removed.
    Unprotected,
    /// Users gain permissions.
    Gained,
    /// Somebody loses permissions.
    Lost,
    /// Pushes, pulls or deletions are refused.
    Restricted,
    /// The node sends requests to another address.
    Connected,
    /// There may be further effects.
    #[serde(other)]
    Unknown,
}

impl Effect {
    /// Creates an effect. `description` is a sentence for users.
    pub fn new(kind: EffectKind, description: impl Into<String>) -> Self {
        Self { kind, description: description.into() }
    }

    /// Joins names with commas. A long list is cut off, and ends with "and N more".
    #[must_use]
    pub fn listed(names: &[String]) -> String {
        if names.len() <= NAMED_MAX {
            return names.join(", ");
        }
        let (shown, omitted) = names.split_at(NAMED_MAX);
        format!("{} and {} more", shown.join(", "), omitted.len())
    }
}

/// The change of one setting, or of one entry of a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
    /// The list is settled, after several members had changed it at the same time.
    Confirmed,
}

impl std::fmt::Display for Change {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { key, kind, before, after } = self;
        let before = before.as_deref().unwrap_or_default();
        let after = after.as_deref().unwrap_or_default();
        match kind {
            ChangeKind::Added => write!(f, "+ {key} = {after}"),
            ChangeKind::Removed => write!(f, "- {key} = {before}"),
            ChangeKind::Changed if before == after => write!(f, "~ {key} = {after} (another secret)"),
            ChangeKind::Changed => write!(f, "- {key} = {before}\n+ {key} = {after}"),
            ChangeKind::Moved => write!(f, "~ {key} = {after} (moved down)"),
            ChangeKind::Confirmed => write!(f, "~ {key} (confirmed after concurrent changes)"),
        }
    }
}
