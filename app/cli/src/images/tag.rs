//! `dockless tag`: adds tags to a manifest, in its own repository or in others.

use std::str::FromStr;

use clap::Args;
use dockless_config::failure::Failure;
use dockless_oci::name::TagError;
use dockless_oci::target::Target;
use dockless_oci::{Reference, RepositoryName, Tag as TagName};
use dockless_rest::operations as op;
use dockless_rest::repositories::{NewTag, SetTag};
use serde_json::json;

use crate::NodeArgs;
use crate::admin_client::guest::Guest;
use crate::admin_client::missing;
use crate::terminal::output;

/// `dockless tag REPOSITORY:TAG NEW...`.
#[derive(Args)]
#[command(after_help = "\
For example: dockless tag you/app:1.4.2 1.4 1 latest
             dockless tag you/app:1.4.2 production/app:1.4.2

For a name in another repository, the node first fetches the platforms and layers
that only a mirrored registry or other members have.")]
pub(crate) struct Tag {
    /// The manifest: REPOSITORY:TAG or REPOSITORY@DIGEST
    source: Target,
    /// The new names: a tag in the same repository, or REPOSITORY:TAG
    #[arg(required = true, value_name = "NEW")]
    names: Vec<NewName>,
    #[command(flatten)]
    node: NodeArgs,
}

/// A new name for a manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
struct NewName {
    /// Absent if the repository is that of the manifest.
    repository: Option<RepositoryName>,
    tag: TagName,
}

/// The text is not a [`NewName`].
#[derive(Debug, thiserror::Error)]
enum InvalidName {
    #[error(transparent)]
    Tag(#[from] TagError),
    #[error("{0}")]
    Target(<Target as FromStr>::Err),
    #[error("a new name has a tag, not a digest")]
    Digest,
}

impl FromStr for NewName {
    type Err = InvalidName;

    /// A single word is a tag. Other texts are a repository with a tag, which is `latest` by default, as for docker.
    fn from_str(text: &str) -> Result<Self, InvalidName> {
        if !text.contains([':', '/', '@']) {
            return Ok(Self { repository: None, tag: text.parse()? });
        }
        let target = text.parse::<Target>().map_err(InvalidName::Target)?;
        let tag = match target.reference {
            Some(Reference::Tag(tag)) => tag,
            Some(Reference::Digest(_)) => return Err(InvalidName::Digest),
            None => "latest".parse()?,
        };
        Ok(Self { repository: Some(target.repository), tag })
    }
}

impl Tag {
    /// Sets the tags one after another.
    pub(crate) async fn run(&self) -> Result<(), Failure> {
        let source = &self.source.repository;
        let (by_digest, by_tag) = match &self.source.reference {
            Some(Reference::Digest(digest)) => (Some(digest), None),
            Some(Reference::Tag(tag)) => (None, Some(tag)),
            None => {
                return Err(Failure::usage(format!("which manifest of `{source}`?"))
                    .hint(format!("write `{source}:TAG` or `{source}@DIGEST`")));
            }
        };
        let mut client = self.node.connect().await?;
        // A guest caches the repositories of its registry under other names.
        let source =
            &client.guest().and_then(|_| Guest::in_registry(source)).unwrap_or_else(|| source.clone());
        let (mut digest, mut tags, mut names) = (None, Vec::new(), Vec::new());
        for (number, NewName { repository, tag }) in self.names.iter().enumerate() {
            let repository = repository.as_ref().unwrap_or(source);
            let body = NewTag {
                tag: tag.clone(),
                digest: by_digest.cloned(),
                from: by_tag.cloned(),
                from_repository: (repository != source).then(|| source.clone()),
            };
            if repository == source {
                tags.push(tag);
            }
            let answer: SetTag = match client.without_limit(op::SetTag::at(repository), &body).await {
                Ok(answer) => answer,
                Err(failure) => {
                    let failure = missing::explain(&mut client, &self.source, failure).await;
                    let full = |name: &NewName| {
                        format!("{}:{}", name.repository.as_ref().unwrap_or(source), name.tag)
                    };
                    let unset: Vec<String> = self.names[number..].iter().map(full).collect();
                    let message = format!("{}; not set: {}", failure.message, unset.join(", "));
                    return Err(Failure { message, ..failure });
                }
            };
            if !self.node.json {
                output::fitted_line(&format!("{repository}:{tag} is {}", answer.digest))?;
            }
            digest = Some(answer.digest);
            names.push(format!("{repository}:{tag}"));
        }
        if self.node.json {
            output::json(&json!({ "repository": source, "tags": tags, "digest": digest, "names": names }))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_is_a_tag_and_other_texts_name_a_repository() {
        let read = |text: &str| {
            let name: NewName = text.parse().unwrap();
            (name.repository.map(|name| name.to_string()), name.tag.to_string())
        };
        let table = [
            ("1.4", None, "1.4"),
            ("you/app:2", Some("you/app"), "2"),
            ("app:2", Some("app"), "2"),
            ("you/app", Some("you/app"), "latest"),
            ("127.0.0.1:5000/you/app:2", Some("you/app"), "2"),
        ];
        for (text, repository, tag) in table {
            assert_eq!(read(text), (repository.map(str::to_owned), tag.to_owned()), "{text}");
        }
        let digest = format!("app@sha256:{}", "a".repeat(64));
        for text in ["", "-x", "App:1", "app:", digest.as_str()] {
            assert!(text.parse::<NewName>().is_err(), "{text}");
        }
    }
}
