//! A name as users and engines write it: `REPOSITORY`, `REPOSITORY:TAG` or `REPOSITORY@DIGEST`.

use std::str::FromStr;

use crate::digest::{Digest, DigestError};
use crate::name::{NameError, RepositoryName, Tag, TagError};
use crate::reference::Reference;

/// A repository, and optionally a tag or digest.
#[derive(Clone, Debug)]
pub struct Target {
    pub repository: RepositoryName,
    /// The tag or digest; absent if only a repository was given.
    pub reference: Option<Reference>,
}

/// A target has a tag or digest where a repository is needed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("`{0}` is not a whole repository")]
pub struct NotARepository(pub Target);

/// The invalid part of a target, with its text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TargetError {
    #[error("`{0}`: {1}")]
    Repository(String, #[source] NameError),
    #[error("`{0}`: {1}")]
    Tag(String, #[source] TagError),
    #[error("`{0}`: {1}")]
    Digest(String, #[source] DigestError),
}

impl Target {
    /// The repository, for commands that use a whole one.
    ///
    /// # Errors
    /// If a tag or digest was given.
    pub fn whole(&self) -> Result<&RepositoryName, NotARepository> {
        match &self.reference {
            None => Ok(&self.repository),
            Some(_) => Err(NotARepository(self.clone())),
        }
    }
}

/// A name without its first component if that contains a port, as in `127.0.0.1:5000/you/app`. Names of repositories
/// cannot contain a colon.
pub fn without_host(text: &str) -> &str {
    match text.split_once('/') {
        Some((host, rest)) if host.contains(':') => rest,
        _ => text,
    }
}

impl FromStr for Target {
    type Err = TargetError;

    /// Parses a target. The address of a registry is removed from its beginning, so that the name for `docker push`
    /// also works here.
    fn from_str(text: &str) -> Result<Self, TargetError> {
        let text = without_host(text);
        let (name, reference) = match text.split_once('@') {
            Some((name, digest)) => {
                let digest: Digest =
                    digest.parse().map_err(|error| TargetError::Digest(digest.to_owned(), error))?;
                // docker also writes NAME:TAG@DIGEST, where only the digest is used.
                (name.split_once(':').map_or(name, |(name, _)| name), Some(Reference::Digest(digest)))
            }
            None => match text.split_once(':') {
                Some((name, tag)) => {
                    let tag: Tag = tag.parse().map_err(|error| TargetError::Tag(tag.to_owned(), error))?;
                    (name, Some(Reference::Tag(tag)))
                }
                None => (text, None),
            },
        };
        let repository = name.parse().map_err(|error| TargetError::Repository(name.to_owned(), error))?;
        Ok(Self { repository, reference })
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.reference {
            None => write!(f, "{}", self.repository),
            Some(Reference::Tag(tag)) => write!(f, "{}:{tag}", self.repository),
            Some(Reference::Digest(digest)) => write!(f, "{}@{digest}", self.repository),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_of_all_forms_are_parsed() {
        let digest = format!("sha256:{}", "a".repeat(64));
        let table = [
            ("app".to_owned(), "app".to_owned()),
            ("you/app:1".to_owned(), "you/app:1".to_owned()),
            ("127.0.0.1:5000/you/app:1".to_owned(), "you/app:1".to_owned()),
            ("[::1]:5000/app".to_owned(), "app".to_owned()),
            ("docker.io/library/app:1".to_owned(), "docker.io/library/app:1".to_owned()),
            (format!("app@{digest}"), format!("app@{digest}")),
            (format!("app:1@{digest}"), format!("app@{digest}")),
        ];
        for (text, expected) in table {
            assert_eq!(text.parse::<Target>().map(|target| target.to_string()), Ok(expected));
        }
        for text in ["", "App", "app:", "app:-x", "app@sha256:zz", "app@", "host:5000/"] {
            assert!(text.parse::<Target>().is_err(), "{text}");
        }
    }
}
