//! Reserved namespaces: first components of repository names that have a special meaning, such as `volumes/`. In some
//! of them, a rule applies only if its pattern spells out the namespace.

use crate::pattern::Pattern;

/// A reserved first component of repository names. No user may have its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Namespace {
    /// Volumes and their snapshots.
    Volumes,
    /// The buckets of the S3-compatible object storage.
    Buckets,
    /// Encrypted images, served decrypted.
    Decrypted,
    /// Docker's official images.
    Library,
    /// The local images of container engines.
    Localhost,
}

/// What a pattern of repositories is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleKind {
    /// Permissions of callers without a login.
    PublicAccess,
    /// Permissions of users, teams, tokens and robots.
    UserAccess,
    /// Retention rules.
    Retention,
    /// Immutable tags.
    Immutability,
}

impl Namespace {
    /// All reserved namespaces.
    pub const ALL: [Self; 5] =
        [Self::Volumes, Self::Buckets, Self::Decrypted, Self::Library, Self::Localhost];

    /// The beginning of its repositories' names, with the slash.
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::Volumes => "volumes/",
            Self::Buckets => "s3/",
            Self::Decrypted => "decrypted/",
            Self::Library => "library/",
            Self::Localhost => "localhost/",
        }
    }

    /// What it holds, for messages.
    pub(crate) fn contents(self) -> &'static str {
        match self {
            Self::Volumes => "volumes and their snapshots",
            Self::Buckets => "buckets",
            Self::Decrypted => "decrypted images",
            Self::Library => "Docker's official images",
            Self::Localhost => "the images of container engines",
        }
    }

    /// Whether rules of this kind apply to the namespace only if their pattern begins with [`Namespace::prefix`].
    ///
    /// Somebody who writes `**` has images in mind, but volumes and buckets hold the data of applications.
    pub(crate) fn must_be_named(self, kind: RuleKind) -> bool {
        match self {
            Self::Volumes => kind != RuleKind::Immutability,
            Self::Buckets => matches!(kind, RuleKind::PublicAccess | RuleKind::Immutability),
            Self::Decrypted | Self::Library | Self::Localhost => false,
        }
    }

    /// The namespace of a repository, if it is a reserved one.
    pub fn of(repository: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|namespace| repository.starts_with(namespace.prefix()))
    }

    /// Whether a repository has the data of applications instead of images: a volume or a bucket.
    pub fn holds_data(repository: &str) -> bool {
        matches!(Self::of(repository), Some(Self::Volumes | Self::Buckets))
    }

    /// The reserved namespace that is called `name`, if there is one. `name` has no slash, like the name of an account.
    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|namespace| namespace.prefix().strip_suffix('/') == Some(name))
    }

    /// The pattern of all its repositories.
    pub(crate) fn pattern(self) -> Pattern {
        Pattern::parse(&format!("{}**", self.prefix())).expect("a prefix and two stars are a pattern")
    }
}

impl Pattern {
    /// Whether the pattern spells out the first component, as `docker.io/**` does and `**` does not.
    pub fn names_namespace(&self) -> bool {
        self.literal_prefix().contains('/')
    }

    /// Whether a rule with this pattern applies to a repository.
    pub fn applies_to(&self, repository: &str, kind: RuleKind) -> bool {
        if !self.matches(repository) {
            return false;
        }
        let must_be_named = Namespace::of(repository).is_some_and(|namespace| namespace.must_be_named(kind));
        !must_be_named || self.names_namespace()
    }
}

#[cfg(test)]
mod tests {
    use super::RuleKind::{Immutability, PublicAccess, Retention, UserAccess};
    use super::*;

    #[test]
    fn wildcards_reach_data_only_where_that_is_safe() {
        const KINDS: [RuleKind; 4] = [PublicAccess, UserAccess, Retention, Immutability];
        let table: [(&str, &str, &[RuleKind]); 8] = [
            ("**", "team/app", &KINDS),
            ("**", "volumes", &KINDS),
            ("**", "volumes/db", &[Immutability]),
            ("*/db", "volumes/db", &[Immutability]),
            ("volumes*/**", "volumes/db", &[Immutability]),
            ("volumes/*", "volumes/db", &KINDS),
            ("**", "s3/photos", &[UserAccess, Retention]),
            ("s3/photos", "s3/photos", &KINDS),
        ];
        for (text, repository, expected) in table {
            let pattern = Pattern::parse(text).unwrap();
            let applying: Vec<_> =
                KINDS.into_iter().filter(|kind| pattern.applies_to(repository, *kind)).collect();
            assert_eq!(applying, expected, "{text} for {repository}");
        }
    }
}
