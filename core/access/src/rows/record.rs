//! The key-value rows in which accounts are stored. Each value is JSON that includes the version of its format, so that
//! later releases can read it.
//!
//! | key | value |
//! | --- | --- |
//! | `user/NAME` | [`User`] |
//! | `organisation/NAME` | [`Organisation`] |
//! | `token/ID` | [`Token`] |
//! | `public/PATTERN` | [`Public`]: repositories that everybody may pull |
//! | `job/former-account/NAME` | [`FormerAccount`]: an account of this name was removed |
//! | `withheld/NAME` | [`Withheld`]: repositories that only administrators may access |
//!
//! A robot is a machine account that belongs to a user or an organisation, and that consists of one token. Clusters and
//! swarms are the two ways in which several nodes form one registry.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::store::RowError;
use crate::pattern::Pattern;
use crate::policy::Action;

/// The format version of all rows. Within one version, only optional fields may be added.
const VERSION: u32 = 1;

/// What somebody may do in repositories. Each level includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Permission {
    /// List and pull.
    Pull,
    /// Push as well.
    Push,
    /// Delete as well.
    Delete,
}

impl Permission {
    /// The name in responses and on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pull => "pull",
            Self::Push => "push",
            Self::Delete => "delete",
        }
    }

    /// The actions that it allows.
    pub fn actions(self) -> Vec<Action> {
        let mut actions = vec![Action::Catalog, Action::Pull];
        if self >= Self::Push {
            actions.push(Action::Push);
        }
        if self >= Self::Delete {
            actions.push(Action::Delete);
        }
        actions
    }
}

/// A permission in some repositories.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    /// The repositories.
    pub repositories: Pattern,
    /// What is allowed there.
    pub permission: Permission,
}

impl Grant {
    /// A warning if the pattern is a bare name such as `acme`, because that pattern covers nothing below `acme/`.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let name = self.repositories.as_str();
        if name.contains(['/', '*']) {
            return None;
        }
        Some(format!("this covers only a repository called {name}; for all below it, write '{name}/**'"))
    }
}

/// A user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The bcrypt hash of the password; `None` for a user who logs in at an OpenID provider or LDAP directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// Whether the user may do everything.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub administrator: bool,
    /// Whether the user is blocked from logging in.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disabled: bool,
    /// In milliseconds since 1970.
    pub created_ms: u64,
    /// The identity at an OpenID provider or in the LDAP directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Identity>,
    /// A random value that changes whenever an administrator links or unlinks an identity, so that sessions end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link_id: Option<String>,
    /// The node can also read users from a password file. This flag is set if an administrator has declared that
    /// `identity` is the same person as the file's user with the same name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub file_user: bool,
    /// The user's groups. Those of an OpenID provider date from the last login, and those of the LDAP directory from
    /// the last check.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub groups: BTreeSet<String>,
    /// When `groups` was stored, in milliseconds since 1970: for an OpenID user, the time of the last login or link.
    /// `None` while the LDAP directory has not confirmed the user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub groups_ms: Option<u64>,
}

impl User {
    /// Whether an administrator created the account for somebody who has not logged in yet.
    pub(crate) fn is_prepared(&self) -> bool {
        self.password.is_none() && self.identity.is_none() && self.link_id.is_none()
    }

    /// Whether the user has a password, in the account or in the password file.
    pub(crate) fn has_own_login(&self) -> bool {
        self.password.is_some() || self.file_user
    }

    /// Whether the password file has a different person under this account's name. The account and its tokens are then
    /// unusable.
    pub(crate) fn is_shadowed(&self, name_is_in_file: bool) -> bool {
        // Only an account that has or had an external identity can belong to a different person.
        name_is_in_file && !self.file_user && (self.identity.is_some() || self.link_id.is_some())
    }
}

/// A user of an OpenID provider (OpenID Connect Core, section 2), or of the LDAP directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Identity {
    /// The provider, or `ldap`.
    pub issuer: String,
    /// The provider's id for the user. The provider never reuses an id for another user.
    pub subject: String,
    /// An LDAP entry can be deleted and created again under the same name. If `subject` is only that name, this field
    /// distinguishes the two entries.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entry: Option<String>,
}

/// The place of a user in an organisation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// May do everything in the organisation's repositories and manage its members, teams and robots.
    Owner,
    /// A member may pull, and also has the permissions of the member's teams.
    Member,
}

/// An organisation. Its repositories begin with its name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Organisation {
    /// In milliseconds since 1970.
    pub created_ms: u64,
    /// The members by name.
    #[serde(default)]
    pub members: BTreeMap<String, Role>,
    /// The teams by name.
    #[serde(default)]
    pub teams: BTreeMap<String, Team>,
    /// Maps a team's name to the OpenID groups whose users belong to the team. This is not a field of `Team`, because
    /// older releases refuse unknown fields there.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub groups: BTreeMap<String, BTreeSet<String>>,
}

/// Members of an organisation with the same permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Team {
    /// The members by name.
    #[serde(default)]
    pub members: BTreeSet<String>,
    /// What they may do in the organisation's repositories.
    #[serde(default)]
    pub grants: Vec<Grant>,
}

/// A token that a user or a robot uses as a password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The user or organisation that owns the token.
    pub owner: String,
    /// The name that the owner gave the token; for a robot, the part of its user name after the `+`.
    pub name: String,
    /// Whether the token is the password of a robot, which has only the rights of the token.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub robot: bool,
    /// The SHA-256 of the whole secret, in hexadecimal. A slow hash would add no protection, because the secret is
    /// random.
    ///
    /// If the token authenticates with a key pair instead of a secret, this field holds the public key.
    pub hash: String,
    /// The permissions of the token. If empty, a personal token may do everything that its user may.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub grants: Vec<Grant>,
    /// In milliseconds since 1970.
    pub created_ms: u64,
    /// When the token expires, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    /// The id of the token that was used to create this token. This token is valid only as long as its parent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    /// The workloads, such as CI jobs, that log in as this robot. If this is set, nobody knows the robot's secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workload: Option<Workload>,
    /// The token's secret key for the S3 API. Usually the node derives it from its own signing key. It is stored only
    /// if the nodes of a swarm or cluster have different signing keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signing_secret: Option<String>,
}

/// Selects the workloads, such as CI jobs, that may log in as a robot. A workload proves its identity with an OpenID
/// Connect token from its platform.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Workload {
    /// The name of the issuer in the configuration.
    pub issuer: String,
    /// The claims that a token must all have. In a value, `*` matches any text.
    pub claims: BTreeMap<String, String>,
}

impl Token {
    /// The user name of a login with this token.
    pub fn user(&self) -> String {
        if self.robot { format!("{}+{}", self.owner, self.name) } else { self.owner.clone() }
    }
}

/// Marks repositories that everybody may list and pull. The pattern is in the key of the row, so the value is empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Public {}

/// Marks the name of a removed account. The name is in the key of the row, so the value is empty.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct FormerAccount {}

/// Repositories that only administrators may access. When accounts in a swarm have the same name, one keeps the name,
/// and the repositories of the others are withheld.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Withheld {
    /// Their names, or `NAME/**`.
    pub(crate) repositories: BTreeSet<String>,
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: u32,
    #[serde(flatten)]
    record: T,
}

/// Serialises a record as the JSON of a row, with the format version.
pub(crate) fn encode(record: impl Serialize) -> String {
    serde_json::to_string(&Versioned { version: VERSION, record }).expect("records have only string keys")
}

/// Parses the JSON of a row. Refuses an unknown format version.
pub(crate) fn decode<T: DeserializeOwned>(key: &str, value: &str) -> Result<T, RowError> {
    #[derive(Deserialize)]
    struct OnlyVersion {
        version: u32,
    }
    let damaged = |error: serde_json::Error| RowError::Damaged(key.to_owned(), error);
    let OnlyVersion { version } = serde_json::from_str(value).map_err(damaged)?;
    if version != VERSION {
        return Err(RowError::LaterFormat { key: key.to_owned(), version });
    }
    let Versioned { record, .. } = serde_json::from_str(value).map_err(damaged)?;
    Ok(record)
}

/// The namespaces in which a robot has grants, such as `acme` for a grant on `acme/**`.
pub(crate) fn reached_by(token: &Token) -> impl Iterator<Item = &str> {
    // A personal token yields no namespaces.
    let grants = if token.robot { &token.grants[..] } else { &[] };
    grants.iter().map(|grant| namespace_of(grant.repositories.as_str()))
}

/// The first path component of a pattern. Empty if the pattern has only one component, or if the first component
/// contains a star.
pub(crate) fn namespace_of(pattern: &str) -> &str {
    pattern.split_once('/').map(|(first, _)| first).filter(|first| !first.contains('*')).unwrap_or_default()
}

/// The issuer of LDAP identities. The issuer of an OpenID identity is a URL, so the two cannot collide.
pub(crate) const LDAP_ISSUER: &str = "ldap";

impl Identity {
    /// Whether the identity belongs to a person in the LDAP directory.
    pub fn is_of_ldap(&self) -> bool {
        self.issuer == LDAP_ISSUER
    }
}

impl User {
    /// The id in the LDAP directory, if the user logs in there.
    pub(crate) fn ldap_subject(&self) -> Option<&str> {
        self.identity
            .as_ref()
            .filter(|identity| identity.is_of_ldap())
            .map(|identity| identity.subject.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These texts are in ledgers: a change here needs a new version.
    #[test]
    fn records_are_what_they_always_were() {
        let user =
            User { password: Some("$2b$".to_owned()), administrator: true, created_ms: 5, ..User::default() };
        let grant = Grant { repositories: "a/**".parse().unwrap(), permission: Permission::Push };
        let team = Team { members: ["b".to_owned()].into(), grants: vec![grant.clone()] };
        let organisation = Organisation {
            created_ms: 5,
            members: [("a".to_owned(), Role::Owner), ("b".to_owned(), Role::Member)].into(),
            teams: [("t".to_owned(), team)].into(),
            groups: BTreeMap::new(),
        };
        let token = Token {
            owner: "a".to_owned(),
            name: "ci".to_owned(),
            robot: true,
            hash: "00".to_owned(),
            grants: vec![grant],
            created_ms: 5,
            expires_ms: Some(6),
            parent: None,
            workload: None,
            signing_secret: None,
        };
        fn check<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(record: T, expected: &str) {
            assert_eq!(encode(&record), expected);
            assert_eq!(decode::<T>("x", expected).unwrap(), record);
        }
        check(user, r#"{"version":1,"password":"$2b$","administrator":true,"created_ms":5}"#);
        check(
            organisation,
            r#"{"version":1,"created_ms":5,"members":{"a":"owner","b":"member"},"teams":{"t":{"members":["b"],"grants":[{"repositories":"a/**","permission":"push"}]}}}"#,
        );
        check(
            token,
            r#"{"version":1,"owner":"a","name":"ci","robot":true,"hash":"00","grants":[{"repositories":"a/**","permission":"push"}],"created_ms":5,"expires_ms":6}"#,
        );
        check(Public {}, r#"{"version":1}"#);
        assert!(
            decode::<Public>("public/a", r#"{"version":2}"#)
                .unwrap_err()
                .to_string()
                .contains("later release")
        );
        assert!(decode::<User>("user/a", "{}").is_err());
    }
}
