//! The REST API's requests and responses for users, organisations, tokens and public repositories.
//!
//! A *robot* is an account for automation, and a token is its password. A *workload*, such as a CI job, logs in as a
//! robot with an OIDC token instead of a secret. A personal token without grants has all permissions of its user. A
//! "member that answers" is a reachable node of the registry, not a member of an organisation.

use std::collections::BTreeSet;

use dockless_registry::access::{Grant, Identity, Organisation, Pattern, Role, Workload};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The caller.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Caller")]
pub struct CurrentUser {
    /// The user name; null without a login.
    pub user: Option<String>,
    /// Whether the caller may do everything.
    pub administrator: bool,
}

/// The users that the caller may see.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Users {
    /// Sorted by name.
    pub users: Vec<UserRow>,
    /// If the list continues, the `after` of the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A user without the password.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct UserRow {
    /// The user name.
    pub name: String,
    /// Whether the user may do everything.
    pub administrator: bool,
    /// Whether logins are refused.
    pub disabled: bool,
    /// Whether logins are refused until the user logs in at the OpenID provider again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// When the user was added, in milliseconds since 1970.
    pub created_ms: u64,
    /// Whether the user can log in with a password.
    pub password: bool,
    /// The identity at the OpenID provider or in the LDAP directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
    /// The groups at the provider that count now.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub groups: BTreeSet<String>,
    /// Whether one of these groups makes the user an administrator.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub administrator_by_group: bool,
    /// The latest login or request at any member that answers, in milliseconds since 1970; null if none is recorded.
    pub last_used_ms: Option<u64>,
}

/// A request to add a user.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewUser {
    /// The user name.
    pub name: String,
    /// Absent for a user who logs in at the OpenID provider or LDAP directory.
    pub password: Option<String>,
    /// Whether the user may do everything.
    #[serde(default)]
    pub administrator: bool,
    /// Whether the account gets the name although it is reserved, with its repositories and the rules that name it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub take_over: bool,
}

/// A request to change a user. Absent fields stay as they are.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangedUser {
    /// The new password.
    pub password: Option<String>,
    /// Whether the user may do everything.
    pub administrator: Option<bool>,
    /// Whether logins are refused.
    pub disabled: Option<bool>,
}

/// A request to link a user to an identity at the OpenID provider or in the LDAP directory.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewIdentity {
    /// The `sub` claim of that identity, or `ldap:NAME`.
    pub subject: String,
}

/// The organisations that the caller may see.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Organisations {
    /// Sorted by name.
    pub organisations: Vec<OrganisationRow>,
    /// If the list continues, the `after` of the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// An organisation.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OrganisationRow {
    /// Its name, which is also the namespace of its repositories.
    pub name: String,
    /// Its members and teams.
    #[serde(flatten)]
    pub organisation: Organisation,
}

/// A request to add an organisation.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewOrganisation {
    /// Its name.
    pub name: String,
    /// Its first owner, who must exist.
    pub owner: Option<String>,
    /// Whether the account gets the name although it is reserved, with its repositories and the rules that name it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub take_over: bool,
}

/// A request to add a member to an organisation, or to change the role.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewMember {
    /// The role.
    pub role: Role,
}

/// A request to add or replace a team.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "Team")]
pub struct NewTeam {
    /// Its members.
    pub members: BTreeSet<String>,
    /// Groups of the OpenID provider or LDAP directory whose users are in it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub groups: BTreeSet<String>,
    /// Its permissions.
    pub grants: Vec<Grant>,
}

/// The tokens that the caller may see.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Tokens {
    /// Without their secrets.
    pub tokens: Vec<TokenRow>,
    /// If the list continues, the `after` of the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A token without its secret.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TokenRow {
    /// Its id.
    pub id: String,
    /// The user name of a login with it.
    pub user: String,
    /// The user or organisation to which it belongs.
    pub owner: String,
    /// Its name.
    pub name: String,
    /// Whether it is the password of a robot.
    pub robot: bool,
    /// Its permissions; empty for all of its user.
    pub grants: Vec<Grant>,
    /// When it was created, in milliseconds since 1970.
    pub created_ms: u64,
    /// When it expires, in milliseconds since 1970.
    pub expires_ms: Option<u64>,
    /// The id of the token with which it was created, and with which it ends.
    pub parent: Option<String>,
    /// The workloads that log in as this robot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workload: Option<Workload>,
    /// Its latest use at any member that answers, in milliseconds since 1970; null if none is recorded.
    pub last_used_ms: Option<u64>,
}

/// A request to change a robot.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangedRobot {
    /// All its permissions from now on.
    pub grants: Vec<Grant>,
}

/// A request to create a token or robot.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NewToken {
    /// The user or organisation to which it belongs; by default the caller.
    pub owner: Option<String>,
    /// Its name.
    pub name: String,
    /// Whether it is the password of a robot.
    #[serde(default)]
    pub robot: bool,
    /// Its permissions; empty for all of its user.
    #[serde(default)]
    pub grants: Vec<Grant>,
    /// When it expires, in milliseconds since 1970.
    pub expires_ms: Option<u64>,
    /// The workloads that log in as this robot, instead of a secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workload: Option<Workload>,
    /// The public key with which ollama logs in, instead of a secret: `ssh-ed25519 ...`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Replace the robot with this name, and keep its permissions. Without `expires_ms`, it keeps its lifetime too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub renew: bool,
}

/// A new token. No other response has its secrets.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct MadeToken {
    /// Its id, which is also the access key id for object storage.
    pub id: String,
    /// The user name of a login with it.
    pub user: String,
    /// The password; null for a token with a key, and for the robot of a workload.
    pub token: Option<String>,
    /// The secret access key for object storage.
    pub signing_secret: Option<String>,
    /// Whether this node serves object storage.
    pub object_storage: bool,
    /// When it expires, in milliseconds since 1970.
    pub expires_ms: Option<u64>,
    /// The id of the token with which it was created, and with which it ends.
    pub parent: Option<String>,
}

/// The issuers whose OIDC tokens a robot can accept.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Issuers {
    /// Those of `access.issuers`.
    pub issuers: Vec<Issuer>,
}

/// An issuer of OIDC tokens.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Issuer {
    /// Its name in the configuration.
    pub name: String,
    /// The `iss` claim of its tokens.
    pub url: String,
    /// The `aud` claim that its tokens must have.
    pub audience: String,
}

/// The public repositories that the caller may change.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Public")]
pub struct PublicRepositories {
    /// Names and patterns.
    pub repositories: Vec<String>,
    /// If the list continues, the `after` of the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A request to make repositories public, or private again.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Visibility")]
pub struct NewVisibility {
    /// A name or pattern.
    pub repositories: Pattern,
    /// Whether everybody may list and pull them.
    pub public: bool,
}

/// The confirmation of a change of accounts.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Changed {
    /// Always true.
    pub changed: bool,
    /// The settings that refer to the name of an added or removed account.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// The confirmation of a removal from accounts.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RemovedAccount {
    /// Always true.
    pub removed: bool,
    /// The settings that refer to the name of an added or removed account.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}
