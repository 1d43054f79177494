//! An argument with `*` that stands for several images: `you/**`, `you/app:1.*`.

use dockless_config::failure::{Exit, Failure};
use dockless_oci::Reference;
use dockless_oci::target::Target;
use dockless_registry::access::Pattern;

use crate::admin_client::AdminClient;

pub(crate) struct ImagePattern {
    pub(crate) repositories: Pattern,
    pub(crate) tags: Pattern,
}

impl ImagePattern {
    /// Without a tag, it has all tags.
    pub(crate) fn parse(text: &str) -> Result<Self, Failure> {
        let (repositories, tags) = text.split_once(':').unwrap_or((text, "*"));
        let invalid = |error| Failure::usage(format!("{error}"));
        Ok(Self {
            repositories: Pattern::parse(repositories).map_err(invalid)?,
            tags: Pattern::parse_tags(tags).map_err(invalid)?,
        })
    }

    /// The images of the node that match. It is an error if there is none.
    pub(crate) async fn on_node(&self, client: &mut AdminClient) -> Result<Vec<Target>, Failure> {
        let mut images = Vec::new();
        for repository in client.repositories().await?.into_iter().map(|row| row.name) {
            if !self.repositories.matches(repository.as_str()) {
                continue;
            }
            for tag in client.tags(&repository).await?.into_iter().map(|row| row.tag) {
                if self.tags.matches(tag.as_str()) {
                    images.push(Target {
                        repository: repository.clone(),
                        reference: Some(Reference::Tag(tag)),
                    });
                }
            }
        }
        if images.is_empty() {
            let message = format!("no image matches `{}:{}`", self.repositories.as_str(), self.tags.as_str());
            return Err(Failure { exit: Exit::NotFound, message, hint: None });
        }
        Ok(images)
    }
}
