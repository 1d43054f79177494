//! Access rules: an action is allowed if any rule allows it.

use serde::{Deserialize, Serialize};

use super::namespace::{Namespace, RuleKind};
use super::pattern::Pattern;
use super::private_caches::CacheCheck;

/// The maximum number of rules. Each request checks all rules, and a thousand take about ten microseconds.
pub const RULES_MAX: usize = 1_000;

/// The user name that stands for callers without credentials. A rule with this name applies to everybody.
pub const ANONYMOUS: &str = "anonymous";

/// The user name that stands for all callers with valid credentials.
pub const AUTHENTICATED: &str = "*";

/// An action in a repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    /// Read manifests, blobs, tags and referrers.
    Pull,
    /// Upload blobs, put manifests and tags, cancel one's own uploads.
    Push,
    /// Delete manifests, tags and blobs.
    Delete,
    /// List the repository.
    Catalog,
}

impl Action {
    /// All actions, in the order of their bits.
    pub const ALL: [Self; 4] = [Self::Pull, Self::Push, Self::Delete, Self::Catalog];

    /// The name in scopes and settings.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Pull => "pull",
            Self::Push => "push",
            Self::Delete => "delete",
            Self::Catalog => "catalog",
        }
    }
}

/// A rule: these users may do these actions in these repositories.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// User names. `*` means all authenticated users, `anonymous` everybody.
    pub users: Vec<String>,
    /// The repositories. `**` matches all of them, except in some reserved namespaces, such as that of volumes. A
    /// pattern must spell out such a namespace ([`Pattern::applies_to`]).
    pub repositories: Vec<Pattern>,
    /// The allowed actions.
    pub actions: Vec<Action>,
}

impl Rule {
    /// A rule that grants nothing, because no user has a colon in the name. With it, the users of a password file need
    /// rules too.
    pub fn for_nobody() -> Self {
        let repositories = vec![Pattern::parse("none").expect("a name is a pattern")];
        Self { users: vec![":".to_owned()], repositories, actions: vec![Action::Pull] }
    }

    /// Whether the rule applies to this user; `None` is a caller without credentials.
    fn includes(&self, user: Option<&str>) -> bool {
        self.users.iter().any(|name| match (name.as_str(), user) {
            (ANONYMOUS, _) => true,
            (AUTHENTICATED, user) => user.is_some(),
            (name, Some(user)) => name == user,
            (_, None) => false,
        })
    }

    /// Whether the rule names `user` or all authenticated users. `anonymous` does not count.
    fn names_login(&self, user: &str) -> bool {
        self.users.iter().any(|name| name == user || name == AUTHENTICATED)
    }

    /// Whether the rule applies to a repository, given that it applies to `user`.
    fn covers(&self, user: Option<&str>, repository: &str) -> bool {
        // Access through `anonymous` counts as public, and fewer reserved namespaces are open to it.
        let is_by_login = user.is_some_and(|user| self.names_login(user));
        let kind = if is_by_login { RuleKind::UserAccess } else { RuleKind::PublicAccess };
        self.repositories.iter().any(|pattern| pattern.applies_to(repository, kind))
    }

    /// Public access if the rule applies to callers without credentials, and user access otherwise.
    pub(super) fn kind(&self) -> RuleKind {
        if self.includes(None) { RuleKind::PublicAccess } else { RuleKind::UserAccess }
    }
}

/// Why a list of rules is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    /// More than [`RULES_MAX`] rules.
    #[error("{0} access rules are given, at most {RULES_MAX} are possible: combine them with patterns")]
    TooMany(usize),
    /// A rule without users, repositories or actions never allows anything.
    #[error("access rule {number} allows nothing: its list of {member} is empty")]
    Empty {
        /// The rule, counted from 1.
        number: usize,
        /// The name of the rule's field that is empty.
        member: &'static str,
    },
}

/// A list of valid rules.
#[derive(Clone, Debug)]
pub struct Policy {
    rules: Vec<Rule>,
    caches: Option<CacheCheck>,
}

impl Policy {
    /// Everybody may do everything: no access control.
    pub fn open() -> Self {
        Self::of_all(ANONYMOUS, &Action::ALL)
    }

    /// Everybody may do everything, except with volumes: their files belong to the users of containers.
    pub(super) fn without_logins() -> Self {
        let mut policy = Self::open();
        policy.rules[0].repositories.retain(|pattern| *pattern != Namespace::Volumes.pattern());
        policy
    }

    /// Everybody may pull everything, and do nothing else.
    pub(super) fn pull_only() -> Self {
        Self::of_all(ANONYMOUS, &[Action::Pull])
    }

    /// Every authenticated user may do everything, and other callers may do nothing. This is the policy for a password
    /// file without rules.
    pub fn authenticated() -> Self {
        Self::of_all(AUTHENTICATED, &Action::ALL)
    }

    /// A policy that allows `user` these actions in all repositories, including those in reserved namespaces.
    fn of_all(user: &str, actions: &[Action]) -> Self {
        let everything = Pattern::parse("**").expect("two stars are a pattern");
        let repositories =
            std::iter::once(everything).chain(Namespace::ALL.map(Namespace::pattern)).collect();
        let rule = Rule { users: vec![user.to_owned()], repositories, actions: actions.to_vec() };
        Self::of_rules(vec![rule])
    }

    /// Creates a policy from internally generated rules, without validating them.
    pub(super) fn of_rules(rules: Vec<Rule>) -> Self {
        Self { rules, caches: None }
    }

    /// The same rules, whose wildcards publish no private cache.
    pub(super) fn with_caches(&self, caches: CacheCheck) -> Self {
        Self { rules: self.rules.clone(), caches: Some(caches) }
    }

    /// Whether a repository is a private cache, and no rule for `anonymous` spells out its name.
    pub(super) fn keeps_private(&self, repository: &str, action: Action) -> bool {
        let Some(caches) = &self.caches else { return false };
        let is_named = self.patterns(None, action).any(|pattern| pattern.as_str() == repository);
        !is_named && caches.upgrade().is_none_or(|caches| caches.is_private(repository))
    }

    /// Creates a policy. Without rules, nobody may do anything.
    pub fn new(rules: Vec<Rule>) -> Result<Self, PolicyError> {
        if rules.len() > RULES_MAX {
            return Err(PolicyError::TooMany(rules.len()));
        }
        for (number, rule) in (1..).zip(&rules) {
            let lists = [
                ("users", rule.users.is_empty()),
                ("repositories", rule.repositories.is_empty()),
                ("actions", rule.actions.is_empty()),
            ];
            if let Some((member, _)) = lists.iter().find(|(_, empty)| *empty) {
                return Err(PolicyError::Empty { number, member });
            }
        }
        Ok(Self::of_rules(rules))
    }

    /// Whether `user` (`None`: no credentials) may do `action` in `repository`.
    pub fn allows(&self, user: Option<&str>, repository: &str, action: Action) -> bool {
        self.rules_for(user, action).any(|rule| rule.covers(user, repository))
    }

    /// Like [`Policy::allows`], but counts only the rules that name `user` or all authenticated users.
    pub(super) fn allows_login(&self, user: &str, repository: &str, action: Action) -> bool {
        self.rules_for(Some(user), action)
            .any(|rule| rule.names_login(user) && rule.covers(Some(user), repository))
    }

    /// Whether `user` may do `action` in any repository.
    pub fn allows_somewhere(&self, user: Option<&str>, action: Action) -> bool {
        self.rules_for(user, action).next().is_some()
    }

    /// The user names of all rules that allow `action` in `repository`.
    pub(super) fn users<'a>(&'a self, repository: &'a str, action: Action) -> impl Iterator<Item = &'a str> {
        let rules = self.rules.iter().filter(move |rule| {
            rule.actions.contains(&action)
                && rule
                    .repositories
                    .iter()
                    .any(|pattern| pattern.applies_to(repository, RuleKind::UserAccess))
        });
        rules.flat_map(|rule| &rule.users).map(String::as_str)
    }

    pub(super) fn rules(&self) -> &[Rule] {
        &self.rules
    }

    /// Whether any rule has `name` among its users, or has a pattern that begins with `name/`.
    pub(super) fn mentions(&self, name: &str) -> bool {
        let namespace = format!("{name}/");
        self.rules.iter().any(|rule| {
            rule.users.iter().any(|user| user == name)
                || rule.repositories.iter().any(|pattern| pattern.as_str().starts_with(&namespace))
        })
    }

    /// The patterns of repositories in which `user` may do `action`.
    pub fn patterns<'a>(
        &'a self,
        user: Option<&'a str>,
        action: Action,
    ) -> impl Iterator<Item = &'a Pattern> {
        self.rules_for(user, action).flat_map(|rule| &rule.repositories)
    }

    fn rules_for<'a>(&'a self, user: Option<&'a str>, action: Action) -> impl Iterator<Item = &'a Rule> {
        self.rules.iter().filter(move |rule| rule.actions.contains(&action) && rule.includes(user))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(users: &[&str], repositories: &[&str], actions: &[Action]) -> Rule {
        Rule {
            users: users.iter().map(|user| (*user).to_owned()).collect(),
            repositories: repositories.iter().map(|text| Pattern::parse(text).unwrap()).collect(),
            actions: actions.to_vec(),
        }
    }

    fn check(policy: &Policy, user: Option<&str>, repository: &str, expected: &[Action]) {
        for action in Action::ALL {
            let allowed = policy.allows(user, repository, action);
            assert_eq!(allowed, expected.contains(&action), "{user:?} {repository} {action:?}");
        }
    }

    #[test]
    fn a_caller_may_what_any_rule_allows() {
        use Action::{Delete, Pull, Push};
        let policy = Policy::new(vec![
            rule(&["anonymous"], &["public/**"], &[Pull]),
            rule(&["*"], &["shared/*"], &[Pull]),
            rule(&["alice", "bob"], &["team/**", "shared/*"], &[Pull, Push]),
            rule(&["alice"], &["team/**"], &[Delete]),
        ])
        .unwrap();
        check(&policy, None, "public/a", &[Pull]);
        check(&policy, None, "shared/a", &[]);
        check(&policy, None, "team/a", &[]);
        check(&policy, Some("carol"), "public/a", &[Pull]);
        check(&policy, Some("carol"), "shared/a", &[Pull]);
        check(&policy, Some("carol"), "shared/a/b", &[]);
        check(&policy, Some("bob"), "team/a/b", &[Pull, Push]);
        check(&policy, Some("alice"), "team/a/b", &[Pull, Push, Delete]);
        check(&policy, Some("alice"), "other", &[]);
    }

    #[test]
    fn volumes_and_public_buckets_must_be_named() {
        use Action::{Pull, Push};
        let wild =
            Policy::new(vec![rule(&["anonymous"], &["**"], &[Pull]), rule(&["alice"], &["**"], &[Push])])
                .unwrap();
        check(&wild, None, "volumes/db", &[]);
        check(&wild, Some("alice"), "volumes/db", &[]);
        check(&wild, None, "s3/photos", &[]);
        check(&wild, Some("alice"), "s3/photos", &[Push]);
        let named = Policy::new(vec![rule(&["anonymous"], &["volumes/db", "s3/*"], &[Pull])]).unwrap();
        for repository in ["volumes/db", "s3/photos"] {
            check(&named, None, repository, &[Pull]);
            check(&Policy::open(), None, repository, &Action::ALL);
            check(&Policy::authenticated(), Some("alice"), repository, &Action::ALL);
        }
    }

    #[test]
    fn without_logins_everything_is_open_but_volumes() {
        for repository in ["a/b", "volumes", "s3/photos", "library/alpine"] {
            check(&Policy::without_logins(), None, repository, &Action::ALL);
        }
        check(&Policy::without_logins(), None, "volumes/db", &[]);
    }

    #[test]
    fn the_two_policies_without_rules() {
        check(&Policy::open(), None, "a/b", &Action::ALL);
        check(&Policy::authenticated(), None, "a/b", &[]);
        check(&Policy::authenticated(), Some("x"), "a/b", &Action::ALL);
        check(&Policy::new(Vec::new()).unwrap(), Some("x"), "a/b", &[]);
    }

    #[test]
    fn a_rule_that_can_allow_nothing_is_refused_by_its_number() {
        let good = rule(&["a"], &["b"], &[Action::Pull]);
        let error = Policy::new(vec![good, rule(&["a"], &[], &[Action::Pull])]).unwrap_err();
        assert_eq!(error, PolicyError::Empty { number: 2, member: "repositories" });
        let many = vec![rule(&["a"], &["b"], &[Action::Pull]); RULES_MAX + 1];
        assert_eq!(Policy::new(many).unwrap_err(), PolicyError::TooMany(RULES_MAX + 1));
    }

    #[test]
    fn rules_are_read_from_settings_and_unknown_members_refused() {
        let text = r#"{"users":["*"],"repositories":["a/**"],"actions":["pull","catalog"]}"#;
        let read: Rule = serde_json::from_str(text).unwrap();
        assert_eq!(read, rule(&["*"], &["a/**"], &[Action::Pull, Action::Catalog]));
        for bad in [
            r#"{"users":["*"],"repositories":["a b"],"actions":["pull"]}"#,
            r#"{"users":["*"],"repositories":["a"],"actions":["write"]}"#,
            r#"{"users":["*"],"repositories":["a"],"actions":["pull"],"more":1}"#,
        ] {
            assert!(serde_json::from_str::<Rule>(bad).is_err(), "{bad}");
        }
    }
}
