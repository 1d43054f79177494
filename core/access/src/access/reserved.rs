//! Finds the accounts and rules that collide with a reserved namespace.
//!
//! A reserved namespace is a first component of repository names that has a special meaning, such as `volumes/`. In
//! some of these namespaces, a wildcard pattern applies only if it spells out the namespace.

use super::Access;
use crate::namespace::{Namespace, RuleKind};
use crate::pattern::Pattern;

impl Access {
    /// Warnings for the operator. They report users who have a reserved name, and wildcard patterns that match one of
    /// `repositories` but do not apply to it because of its namespace.
    pub async fn namespace_warnings(&self, repositories: &[String]) -> Vec<String> {
        let Some(guard) = self.guard() else { return Vec::new() };
        let directory = guard.accounts.current().await;
        let users = directory.users.keys().filter_map(|name| Some(about_user(name, Namespace::named(name)?)));
        let mut warnings: Vec<String> = users.collect();
        let mut check = |subject: String, pattern: &Pattern, kind: RuleKind| {
            let left_out =
                repositories.iter().filter(|name| pattern.matches(name) && !pattern.applies_to(name, kind));
            let mut namespaces: Vec<_> = left_out.filter_map(|name| Namespace::of(name)).collect();
            namespaces.dedup();
            warnings.extend(namespaces.into_iter().map(|namespace| {
                format!(
                    "`{pattern}` in {subject} does not apply to {}; if it should, add `{}`",
                    namespace.contents(),
                    namespace.pattern()
                )
            }));
        };
        for (number, rule) in (1..).zip(self.rules.load().account_policy.rules()) {
            for pattern in &rule.repositories {
                check(format!("access rule {number}"), pattern, rule.kind());
            }
        }
        for pattern in directory.public.patterns() {
            check("the public repositories".to_owned(), pattern, RuleKind::PublicAccess);
        }
        for (id, token) in &directory.tokens {
            for grant in &token.record.grants {
                let subject = format!("the token {id} of {}", token.record.owner);
                check(subject, &grant.repositories, RuleKind::UserAccess);
            }
        }
        warnings
    }
}

/// The warning about a user whose name is that of a reserved `namespace`.
fn about_user(name: &str, namespace: Namespace) -> String {
    let effect = if namespace.must_be_named(RuleKind::UserAccess) {
        "has no permissions there"
    } else {
        "owns all of them"
    };
    format!(
        "the user {name} has a reserved name: {name}/... holds {}, and the user {effect}; add the user under another \
         name, then run `dockless user rm {name}`",
        namespace.contents()
    )
}
