//! One image as an argument. It means the same as in a list, except that a repository of the node stands for all its tags.

use dockless_config::failure::{Exit, Failure};
use dockless_oci::target::Target;
use dockless_oci::{RepositoryName, Tag};
use dockless_registry::public_name::is_host;
use dockless_rest::operations as op;

use super::{Listed, has};
use crate::admin_client::AdminClient;
use crate::admin_client::addresses::without_scheme;

pub(crate) struct ImageArgument {
    /// Its name on the node.
    pub(crate) target: Target,
    /// The tag that it gets although it is named by its digest.
    pub(crate) tag: Option<Tag>,
}

impl ImageArgument {
    pub(crate) async fn resolve(client: &mut AdminClient, text: &str) -> Result<Self, Failure> {
        let typed: Target = without_scheme(text).parse()?;
        let Ok(listed) = Listed::parse(text) else { return Ok(Self { target: typed, tag: None }) };
        let tag = if typed.reference.is_some() { listed.tag.clone() } else { None };
        let is_public_name = if typed.repository == listed.repository {
            typed.reference.is_some()
        } else if listed.host.is_none() && has_repository(client, &typed.repository).await {
            false
        } else {
            // If the upstream does not answer, the command reports that.
            has(client, &listed.target()).await.unwrap_or(true)
        };
        if is_public_name {
            return Ok(Self { target: listed.target(), tag: listed.tag_or_pinned() });
        }
        Ok(Self { target: typed, tag })
    }
}

/// False only if the node says so.
async fn has_repository(client: &mut AdminClient, name: &RepositoryName) -> bool {
    !matches!(client.ask_optional(op::ListTags::at(name).with("n", 1)).await, Ok(None))
}

/// Adds to the failure of an image that its registry is no upstream of the node, if that is so.
pub(crate) async fn explain_unmirrored(
    client: &mut AdminClient,
    repository: &RepositoryName,
    failure: Failure,
) -> Failure {
    let Some((registry, _)) = repository.as_str().split_once('/') else { return failure };
    let has_port = registry.rsplit_once('_').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    if failure.exit == Exit::Unreachable || !(is_host(registry) || has_port) {
        return failure;
    }
    let Ok(Some(status)) = client.ask_optional(op::ShowStatus::at()).await else { return failure };
    if status.upstreams.iter().any(|upstream| upstream.name == registry)
        || has_repository(client, repository).await
    {
        return failure;
    }
    let address = registry.replace('_', ":");
    Failure { message: format!("{}; {address} is no upstream of this node", failure.message), ..failure }
        .hint(format!("start it with `--upstream {address}`, or add an `[[upstream]]` to its settings"))
}
