//! Who can pull from a repository.
//!
//! The namespace of a repository is the first component of its name. The user or organisation of that name owns the
//! repository. A robot is a token with a user name of its own. `Directory` is a snapshot of all accounts.

use dockless_oci::RepositoryName;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Access;
use crate::accounts::require_owner;
use crate::caller::Caller;
use crate::guard::Guard;
use crate::namespace::RuleKind;
use crate::policy::{ANONYMOUS, AUTHENTICATED, Action};
use crate::rows::directory::Directory;
use crate::rows::record::{Role, namespace_of};

/// Maximum number of readers that are listed.
const READERS_MAX: usize = 200;

/// How widely a repository can be pulled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Default)]
#[serde(rename_all = "lowercase")]
pub enum Visibility {
    /// By everybody who reaches the node.
    Public,
    /// By all users of the node, or all of its password file.
    Internal,
    /// By those who were granted it.
    #[default]
    Private,
}

/// Somebody who can pull from a repository.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Reader {
    /// A user, a robot, or a group of the identity provider.
    pub name: String,
    /// Why: `owner`, `member`, `group`, `robot` or `rule`.
    pub by: String,
}

/// Who can pull from a repository, besides administrators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Default)]
pub struct Audience {
    /// How widely.
    pub visibility: Visibility,
    /// Whether the configuration makes it public, so that accounts cannot make it private.
    pub by_configuration: bool,
    /// The first 200 with a permission of their own. Only for a caller who manages the repository.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub readers: Option<Vec<Reader>>,
}

impl Access {
    /// Who can pull from a repository, as far as the caller may know.
    pub async fn audience(&self, caller: &Caller, repository: &RepositoryName) -> Audience {
        let Some(guard) = self.guard() else {
            let is_public = Caller::anonymous().is_entitled(repository, Action::Pull);
            let visibility = if is_public { Visibility::Public } else { Visibility::Private };
            return Audience { visibility, by_configuration: is_public, readers: None };
        };
        let directory = guard.accounts.current().await;
        let name = repository.as_str();
        let rules = self.rules.load();
        // The user `None` is an anonymous caller.
        let is_public = guard.anonymous_caller(&directory).is_entitled(repository, Action::Pull);
        let by_configuration = is_public && rules.policy.allows(None, name, Action::Pull);
        // `policy` applies to the users of the password file, and `account_policy` to all other users.
        let for_users = if guard.passwords.is_some() { &rules.policy } else { &rules.account_policy };
        let visibility = if is_public {
            Visibility::Public
        } else if for_users.allows_login(AUTHENTICATED, name, Action::Pull) {
            Visibility::Internal
        } else {
            Visibility::Private
        };
        let manages = require_owner(&directory, caller, namespace_of(name)).is_ok();
        Audience { visibility, by_configuration, readers: manages.then(|| readers(guard, &directory, name)) }
    }
}

/// The users, groups and robots that have a pull permission of their own, each with the source of that permission.
fn readers(guard: &Guard, directory: &Directory, repository: &str) -> Vec<Reader> {
    let namespace = namespace_of(repository);
    let now_ms = guard.accounts.now_ms();
    let mut found = Vec::new();
    // Check whether the namespace belongs to an enabled user of the same name.
    if directory.owns(namespace, namespace) && directory.user(namespace).is_some() {
        found.push((namespace.to_owned(), "owner"));
    }
    if let Some(organisation) = directory.organisations.get(namespace) {
        let is_enabled = |name: &str| directory.account(name).is_none_or(|user| !user.disabled);
        for (member, role) in organisation.members.iter().filter(|(member, _)| is_enabled(member)) {
            found.push((member.clone(), if *role == Role::Owner { "owner" } else { "member" }));
        }
        let groups: std::collections::BTreeSet<_> = organisation.groups.values().flatten().collect();
        found.extend(groups.into_iter().map(|group| (group.clone(), "group")));
    }
    for (id, token) in directory.tokens.iter().filter(|(_, token)| token.record.robot) {
        let mut grants = token.record.grants.iter();
        let can_pull = grants.any(|grant| grant.repositories.applies_to(repository, RuleKind::UserAccess));
        if can_pull && directory.token(id, now_ms).is_some() {
            found.push((token.record.user(), "robot"));
        }
    }
    let rules = guard.rules.load();
    let named = rules.account_policy.users(repository, Action::Pull);
    found.extend(
        named.filter(|user| ![ANONYMOUS, AUTHENTICATED].contains(user)).map(|user| (user.to_owned(), "rule")),
    );
    found.into_iter().take(READERS_MAX).map(|(name, by)| Reader { name, by: by.to_owned() }).collect()
}
