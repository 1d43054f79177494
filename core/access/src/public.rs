//! The public repositories, which everybody may pull, and the withheld repositories, which only administrators may
//! access.

use std::collections::HashSet;

use crate::namespace::RuleKind;
use crate::pattern::Pattern;
use crate::policy::Action;

/// The repositories that everybody may list and pull.
#[derive(Debug, Default)]
pub(crate) struct PublicRepositories {
    /// Exact names, of which there may be very many.
    pub(crate) names: HashSet<String>,
    /// The patterns with a star. There are at most `PUBLIC_PATTERNS_MAX`, because each request tries them all.
    pub(crate) patterns: Vec<Pattern>,
    /// The repositories that only administrators may access, even if a rule allows others. Each entry is a repository
    /// name or `NAMESPACE/**`.
    pub(crate) withheld: HashSet<String>,
}

impl PublicRepositories {
    pub(crate) fn allows(&self, repository: &str, action: Action) -> bool {
        let is_read = matches!(action, Action::Pull | Action::Catalog);
        if !is_read || self.withholds(repository) {
            return false;
        }
        self.names.contains(repository)
            || self.patterns.iter().any(|pattern| pattern.applies_to(repository, RuleKind::PublicAccess))
    }

    pub(crate) fn withholds(&self, repository: &str) -> bool {
        if self.withheld.is_empty() {
            return false;
        }
        if self.withheld.contains(repository) {
            return true;
        }
        let Some((namespace, _)) = repository.split_once('/') else { return false };
        self.withheld.contains(&format!("{namespace}/**"))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.names.is_empty() && self.patterns.is_empty()
    }

    pub(crate) fn patterns(&self) -> &[Pattern] {
        &self.patterns
    }

    /// Name prefixes that together cover all public repositories; `None` if there are more than `limit` prefixes.
    pub(crate) fn prefixes(&self, limit: usize) -> Option<impl Iterator<Item = &str>> {
        let is_within_limit = self.names.len() + self.patterns.len() <= limit;
        let names = self.names.iter().map(String::as_str);
        is_within_limit.then(|| names.chain(self.patterns.iter().map(Pattern::literal_prefix)))
    }
}
