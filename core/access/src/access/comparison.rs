//! Computes who would gain or lose which permissions if the rules and accounts were changed.
//!
//! Accounts are stored as rows (keys with text values), and `Directory` is a snapshot of them. A robot is a token with
//! a user name of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arc_swap::ArcSwap;
use dockless_meta::RowKind;

use super::Access;
use crate::accounts::Accounts;
use crate::caller::{AccountRights, Caller};
use crate::guard::Guard;
use crate::htpasswd::Htpasswd;
use crate::policy::{ANONYMOUS, AUTHENTICATED, Action};
use crate::rows::directory::Directory;
use crate::rows::record::{Role, Token, User, decode, encode};
use crate::rows::store::{RowError, Rows};
use crate::rules::AccessRules;

/// Maximum number of (user, repository) pairs to compare. Comparing this many pairs takes about a second.
const PAIRS_MAX: usize = 1_000_000;

/// A change in the permissions of one user, robot or class of callers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessChange {
    /// A user or robot, [`ANONYMOUS`] for everybody, or [`AUTHENTICATED`] for all users.
    pub who: String,
    /// `true` for a gain, `false` for a loss.
    pub is_gain: bool,
    /// What is gained or lost.
    pub difference: Difference,
}

/// What somebody gains or loses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Difference {
    /// Being an administrator.
    Administrator,
    /// Being an owner of this organisation.
    Owner(String),
    /// These actions in these repositories.
    Actions(Vec<Action>, Vec<String>),
}

/// The result of [`Access::compare`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// A change that applies to everybody, or to all users, is not repeated for each user.
    pub changes: Vec<AccessChange>,
    /// The number of users whose grants changed, but who were skipped because `PAIRS_MAX` was exceeded.
    pub unchecked: usize,
}

/// One side of the comparison: the rules and accounts before or after the change.
struct Side {
    rules: Arc<AccessRules>,
    accounts: Accounts,
    directory: Directory,
}

impl Side {
    fn new(guard: &Guard, rules: Arc<AccessRules>, rows: Rows) -> Result<Self, RowError> {
        let directory = if rules.settings.accounts { Directory::read(rows)? } else { Directory::default() };
        let accounts = Accounts::new(guard.runtime.clone(), Arc::new(ArcSwap::new(rules.clone())), None);
        Ok(Self { rules, accounts, directory })
    }

    /// The caller for `name`. A name that cannot log in gets the permissions of an anonymous caller.
    fn caller(&self, file: &Htpasswd, name: &str) -> Caller {
        let Self { rules, accounts, directory } = self;
        let known = match name {
            _ if !rules.required => return Caller::anonymous(),
            ANONYMOUS => None,
            AUTHENTICATED => {
                let rights = AccountRights { public: directory.public(), ..AccountRights::default() };
                Some(Caller::with_account(Some(name.into()), rules.account_policy.clone(), rights))
            }
            _ => match directory.robot(name, accounts.now_ms()) {
                Some(token) => Some(accounts.robot_caller(directory, &token, None)),
                None => accounts.user_caller(file, directory, name),
            },
        };
        known.unwrap_or_else(|| accounts.anonymous_caller(directory))
    }

    /// The names of all users with an account and of all robots.
    fn names(&self) -> impl Iterator<Item = String> {
        let robots = self.directory.tokens.values().filter(|token| token.record.robot);
        self.directory.users.keys().cloned().chain(robots.map(|token| token.record.user()))
    }

    /// All owners of organisations, as (owner, organisation) pairs.
    fn owners(&self) -> BTreeSet<(&String, &String)> {
        let members = self.directory.organisations.iter().flat_map(|(name, organisation)| {
            organisation.members.iter().map(move |(member, role)| (*role, (member, name)))
        });
        members.filter(|(role, _)| *role == Role::Owner).map(|(_, owner)| owner).collect()
    }
}

impl Access {
    /// Computes how permissions in `repositories` would change under `rules`, after the account rows in `changed` are
    /// written (`Some`) or deleted (`None`). Blocks.
    pub fn compare(
        &self,
        rules: AccessRules,
        changed: &BTreeMap<String, Option<String>>,
        repositories: &[String],
    ) -> Result<Comparison, RowError> {
        let Some(guard) = &self.prepared_guard else { return Ok(Comparison::default()) };
        let mut rows = guard.accounts.store.get().map(|store| store.rows()).transpose()?.unwrap_or_default();
        let before = Side::new(guard, self.rules.load_full(), rows.clone())?;
        for (key, text) in changed {
            match text {
                Some(text) => rows.rows.insert(key.clone(), text.clone()),
                None => rows.rows.remove(key),
            };
        }
        let after = Side::new(guard, Arc::new(rules), rows)?;
        let file = guard.passwords.as_ref().map_or_else(|| guard.no_file.clone(), |file| file.loaded());
        Ok(compare(&before, &after, &file, repositories))
    }
}

fn compare(before: &Side, after: &Side, file: &Htpasswd, repositories: &[String]) -> Comparison {
    let mut comparison = Comparison::default();
    let names: BTreeSet<_> =
        before.names().chain(after.names()).chain(file.users().map(str::to_owned)).collect();
    // The changes that were reported for everybody or for all users.
    let mut common_changes = BTreeSet::new();
    let mut pairs = 0;
    for name in [ANONYMOUS, AUTHENTICATED].into_iter().chain(names.iter().map(String::as_str)) {
        let old = before.caller(file, name);
        let new = after.caller(file, name);
        let change = |is_gain, difference| AccessChange { who: name.to_owned(), is_gain, difference };
        if old.is_administrator() != new.is_administrator() {
            comparison.changes.push(change(new.is_administrator(), Difference::Administrator));
            continue;
        }
        // A class of callers is either everybody or all users.
        let is_class = [ANONYMOUS, AUTHENTICATED].contains(&name);
        let has_same_grants = || {
            old.user() == new.user()
                && old.own_grants(&before.rules.account_policy) == new.own_grants(&after.rules.account_policy)
        };
        if !is_class && has_same_grants() {
            continue;
        }
        if !is_class && pairs > PAIRS_MAX {
            comparison.unchecked += 1;
            continue;
        }
        pairs += repositories.len();
        let mut repositories_by_change: BTreeMap<(bool, Vec<Action>), Vec<String>> = BTreeMap::new();
        for repository in repositories {
            let mut lost = Vec::new();
            let mut gained = Vec::new();
            for action in [Action::Pull, Action::Push, Action::Delete] {
                let is_gain = new.is_entitled_by_name(repository, action);
                if is_gain == old.is_entitled_by_name(repository, action) {
                    continue;
                }
                let fact = (repository, action, is_gain);
                let is_unreported =
                    if is_class { common_changes.insert(fact) } else { !common_changes.contains(&fact) };
                if !is_unreported {
                    continue;
                }
                if is_gain {
                    gained.push(action);
                } else {
                    lost.push(action);
                }
            }
            for (is_gain, actions) in [(false, lost), (true, gained)] {
                if !actions.is_empty() {
                    repositories_by_change.entry((is_gain, actions)).or_default().push(repository.clone());
                }
            }
        }
        for ((is_gain, actions), affected) in repositories_by_change {
            comparison.changes.push(change(is_gain, Difference::Actions(actions, affected)));
        }
    }

    let old_owners = before.owners();
    let new_owners = after.owners();
    for ownership in old_owners.symmetric_difference(&new_owners) {
        let (owner, organisation) = *ownership;
        comparison.changes.push(AccessChange {
            who: owner.clone(),
            is_gain: new_owners.contains(ownership),
            difference: Difference::Owner(organisation.clone()),
        });
    }
    comparison
}

/// Strips hashes and secrets from a row for [`Access::compare`]; `None` if the comparison does not need the row.
pub fn without_secrets(key: &str, text: &str) -> Option<String> {
    match RowKind::of(key)? {
        RowKind::User => {
            let user: User = decode(key, text).ok()?;
            // Replace the hash with an empty string, so that the row still shows that the user has a password.
            Some(encode(User { password: user.password.as_ref().map(|_| String::new()), ..user }))
        }
        RowKind::Token => {
            let token = decode::<Token>(key, text).ok().filter(|token| token.robot)?;
            Some(encode(Token { hash: String::new(), signing_secret: None, parent: None, ..token }))
        }
        kind => RowKind::ACCOUNTS.contains(&kind).then(|| text.to_owned()),
    }
}
