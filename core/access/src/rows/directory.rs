//! `Directory`: a snapshot of all accounts, with the permissions derived from them. Unrelated to an LDAP directory.
//!
//! A robot is a machine account that belongs to a user or an organisation, and that consists of one token. A grant
//! gives a permission in the repositories that match a pattern.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use super::record::{Grant, Organisation, Permission, Public, Role, Token, User, Withheld, decode};
use super::store::{AccountStore, RowError, Rows};
use crate::namespace::{Namespace, RuleKind};
use crate::pattern::Pattern;
use crate::policy::{AUTHENTICATED, Policy, Rule};
use crate::public::PublicRepositories;

pub(crate) const USER: &str = dockless_meta::RowKind::User.prefix();
pub(crate) const ORGANISATION: &str = dockless_meta::RowKind::Organisation.prefix();
pub(crate) const TOKEN: &str = dockless_meta::RowKind::Token.prefix();
pub(crate) const PUBLIC: &str = dockless_meta::RowKind::Public.prefix();
pub(crate) const FORMER_ACCOUNT: &str = dockless_meta::RowKind::FormerAccount.prefix();
pub(crate) const WITHHELD: &str = dockless_meta::RowKind::Withheld.prefix();

/// The maximum length of a chain of tokens in which each token was used to create the next. Each request checks the
/// whole chain.
pub(crate) const LINEAGE_MAX: usize = 8;

/// All accounts at one moment.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    pub(crate) rows: Rows,
    pub(crate) users: BTreeMap<String, User>,
    pub(crate) organisations: BTreeMap<String, Organisation>,
    pub(crate) tokens: BTreeMap<String, Arc<ReadToken>>,
    /// By user name, what each user may do in their own repositories and in those of their organisations.
    rights: HashMap<String, Arc<Policy>>,
    /// Like `rights`, plus the grants of the teams that a user belongs to through groups at the identity provider. Only
    /// users with such teams have an entry.
    group_rights: HashMap<String, Arc<Policy>>,
    /// Maps the user name of each robot to the id of its token.
    robots: HashMap<String, String>,
    pub(crate) public: Arc<PublicRepositories>,
}

/// A token with its grants as a policy.
#[derive(Debug)]
pub(crate) struct ReadToken {
    pub(crate) record: Token,
    /// `None` if the token has all permissions of its user.
    pub(crate) grants: Option<Arc<Policy>>,
}

impl Directory {
    /// Reads the accounts of a store. Blocks.
    pub(crate) fn load(store: &dyn AccountStore) -> Result<Self, RowError> {
        Self::read(store.rows()?)
    }

    /// Reads all rows.
    pub(crate) fn read(rows: Rows) -> Result<Self, RowError> {
        let mut directory = Self::default();
        let mut public = PublicRepositories::default();
        for (key, value) in &rows.rows {
            if let Some(name) = key.strip_prefix(USER) {
                directory.users.insert(name.to_owned(), decode(key, value)?);
            } else if let Some(name) = key.strip_prefix(ORGANISATION) {
                directory.organisations.insert(name.to_owned(), decode(key, value)?);
            } else if let Some(id) = key.strip_prefix(TOKEN) {
                let record: Token = decode(key, value)?;
                let grants = (record.robot || !record.grants.is_empty()).then(|| policy(&record.grants));
                directory.tokens.insert(id.to_owned(), Arc::new(ReadToken { record, grants }));
            } else if let Some(pattern) = key.strip_prefix(PUBLIC) {
                // The value has no fields. Decoding it only checks its format.
                decode::<Public>(key, value)?;
                let parsed =
                    Pattern::parse(pattern).map_err(|error| RowError::Pattern(key.clone(), error))?;
                if pattern.contains('*') {
                    public.patterns.push(parsed);
                } else {
                    public.names.insert(pattern.to_owned());
                }
            } else if key.starts_with(WITHHELD) {
                public.withheld.extend(decode::<Withheld>(key, value)?.repositories);
            }
        }
        directory.public = Arc::new(public);
        (directory.rights, directory.group_rights) = rights(&directory.users, &directory.organisations);
        let robots = directory.tokens.iter().filter(|(_, token)| token.record.robot);
        directory.robots = robots.map(|(id, token)| (token.record.user(), id.clone())).collect();
        directory.rows = rows;
        Ok(directory)
    }

    /// A user, even a disabled one.
    pub(crate) fn account(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// A user, unless disabled.
    pub(crate) fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name).filter(|user| !user.disabled)
    }

    pub(crate) fn rights(&self, name: &str) -> Option<Arc<Policy>> {
        self.rights.get(name).cloned()
    }

    /// Like [`Directory::rights`], but includes the permissions that the user has through groups.
    pub(crate) fn rights_with_groups(&self, name: &str) -> Option<Arc<Policy>> {
        self.group_rights.get(name).cloned().or_else(|| self.rights(name))
    }

    pub(crate) fn public(&self) -> Arc<PublicRepositories> {
        self.public.clone()
    }

    /// A token by its id; `None` if the token or any of its parents has expired, was deleted or has a disabled owner.
    pub(crate) fn token(&self, id: &str, now_ms: u64) -> Option<Arc<ReadToken>> {
        let mut valid_chain = self.lineage(id).take_while(|token| self.is_valid_by_itself(token, now_ms));
        let reaches_root = valid_chain.any(|token| token.parent.is_none());
        if reaches_root { self.tokens.get(id).cloned() } else { None }
    }

    /// Whether a token is valid, regardless of its parents.
    fn is_valid_by_itself(&self, token: &Token, now_ms: u64) -> bool {
        if token.expires_ms.is_some_and(|end_ms| end_ms <= now_ms) {
            return false;
        }
        // An owner without a user record, such as an organisation, cannot be disabled.
        let Some(owner) = self.users.get(&token.owner) else { return true };
        // A user's robot has grants only in the user's namespace, so the robot is invalid if the user does not own that
        // namespace.
        let lacks_namespace = token.robot && !gets_namespace(&token.owner);
        !owner.disabled && !lacks_namespace
    }

    /// A token, its parent, its parent's parent and so on, as far as they exist.
    pub(crate) fn lineage(&self, id: &str) -> impl Iterator<Item = &Token> {
        let chain = std::iter::successors(self.tokens.get(id), |token| {
            self.tokens.get(token.record.parent.as_ref()?)
        });
        chain.take(LINEAGE_MAX).map(|token| &token.record)
    }

    /// The token of a robot with this user name.
    pub(crate) fn robot(&self, user: &str, now_ms: u64) -> Option<Arc<ReadToken>> {
        self.token(self.robots.get(user)?, now_ms)
    }

    /// The id of a robot's token.
    pub(crate) fn robot_id(&self, user: &str) -> Option<&str> {
        self.robots.get(user).map(String::as_str)
    }

    /// Whether `user` may manage the namespace `name`. It must be the user's own namespace, or that of an organisation
    /// that the user owns.
    pub(crate) fn owns(&self, user: &str, name: &str) -> bool {
        let role = self.organisations.get(name).and_then(|organisation| organisation.members.get(user));
        role == Some(&Role::Owner) || (user == name && self.users.contains_key(user) && gets_namespace(user))
    }
}

/// Whether a user owns the repositories below their name. This is false for some reserved names, which earlier releases
/// allowed as user names.
fn gets_namespace(user: &str) -> bool {
    Namespace::named(user).is_none_or(|namespace| !namespace.must_be_named(RuleKind::UserAccess))
}

/// Converts grants to a policy whose rules match any authenticated user.
fn policy(grants: &[Grant]) -> Arc<Policy> {
    Arc::new(Policy::of_rules(
        grants.iter().map(|grant| rule(grant.repositories.clone(), grant.permission)).collect(),
    ))
}

fn rule(repositories: Pattern, permission: Permission) -> Rule {
    Rule {
        users: vec![AUTHENTICATED.to_owned()],
        repositories: vec![repositories],
        actions: permission.actions(),
    }
}

/// `name/**`: the repositories of a user or organisation.
pub(crate) fn namespace(name: &str) -> Pattern {
    Pattern::parse(&format!("{name}/**")).expect("account names can begin the names of repositories")
}

type Rights = HashMap<String, Arc<Policy>>;

/// Computes the two maps of `Directory`: `rights` and `group_rights`.
fn rights(
    users: &BTreeMap<String, User>,
    organisations: &BTreeMap<String, Organisation>,
) -> (Rights, Rights) {
    let mut rules: HashMap<&str, Vec<Rule>> = HashMap::new();
    for name in users.keys() {
        let user_rules = rules.entry(name).or_default();
        if gets_namespace(name) {
            user_rules.push(rule(namespace(name), Permission::Delete));
        }
    }
    for (name, organisation) in organisations {
        for (member, role) in &organisation.members {
            let permission = if *role == Role::Owner { Permission::Delete } else { Permission::Pull };
            rules.entry(member).or_default().push(rule(namespace(name), permission));
        }
        for team in organisation.teams.values() {
            for member in team.members.iter().filter(|member| organisation.members.contains_key(*member)) {
                let granted =
                    team.grants.iter().map(|grant| rule(grant.repositories.clone(), grant.permission));
                rules.entry(member).or_default().extend(granted);
            }
        }
    }
    let mut with_groups: HashMap<&str, Vec<Rule>> = HashMap::new();
    for (name, organisation) in
        organisations.iter().filter(|(_, organisation)| !organisation.groups.is_empty())
    {
        for (member, user) in users {
            for team in organisation.teams_of(&user.groups, super::groups::Case::of(user)) {
                let member_rules =
                    with_groups.entry(member).or_insert_with(|| rules[member.as_str()].clone());
                member_rules.push(rule(namespace(name), Permission::Pull));
                member_rules.extend(
                    team.grants.iter().map(|grant| rule(grant.repositories.clone(), grant.permission)),
                );
            }
        }
    }
    let policies = |rules: HashMap<&str, Vec<Rule>>| -> Rights {
        rules.into_iter().map(|(name, rules)| (name.to_owned(), Arc::new(Policy::of_rules(rules)))).collect()
    };
    (policies(rules), policies(with_groups))
}
