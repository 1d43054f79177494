//! Announces a deletion that reaches tags which the node did not list, because other members of its swarm had them.

use dockless_config::failure::{Exit, Failure};
use dockless_oci::{Digest, RepositoryName};
use dockless_rest::operations as op;
use dockless_rest::storage::{Prune, Pruned};

use crate::admin_client::AdminClient;
use crate::terminal::{self, output};

/// The most tags that the announcement names.
const TAGS_NAMED_MAX: usize = 10;

/// What is deleted in a repository.
#[derive(Clone, Copy)]
pub(crate) enum Deletion<'a> {
    Everything,
    Manifest(&'a Digest),
    Pruned(&'a Prune),
}

/// Says which tags of a repository a deletion may remove, if the swarm has more than the
/// node. On a terminal it then asks, unless `is_confirmed`; scripts go on.
///
/// # Errors
/// The user declined, or the tags cannot be listed.
pub(crate) async fn announce(
    client: &mut AdminClient,
    repository: &RepositoryName,
    deletion: Deletion<'_>,
    is_confirmed: bool,
) -> Result<(), Failure> {
    // Only administrators get the status. That of a guest is about other guests.
    if client.guest().is_some()
        || client.ask_optional(op::ShowSwarm::at()).await?.is_none_or(|swarm| !swarm.joined)
    {
        return Ok(());
    }
    // In this order, because listing the tags copies their names to the node.
    let listed = match client.usage(repository).await {
        Err(failure) if failure.exit == Exit::NotFound => 0,
        repository => repository?.tags,
    };
    let mut tags = match client.tags(repository).await {
        Err(failure) if failure.exit == Exit::NotFound => return Ok(()),
        tags => tags?,
    };
    // The tags of engines have no digest, and stay.
    tags.retain(|row| row.digest.is_some());
    let in_swarm = tags.len() as u64;
    match deletion {
        Deletion::Everything => {}
        Deletion::Manifest(digest) => tags.retain(|row| row.digest.as_ref() == Some(digest)),
        Deletion::Pruned(prune) => {
            let plan: Pruned = client
                .tell(op::Prune::at(), &Prune { dry_run: true, untagged_ms: None, ..prune.clone() })
                .await?;
            let removed = std::collections::BTreeSet::from_iter(plan.removed);
            tags.retain(|row| removed.contains(&row.tag));
        }
    }
    if tags.is_empty() {
        return Ok(());
    }
    let mut names: Vec<_> = tags.iter().take(TAGS_NAMED_MAX).map(|row| row.tag.as_str()).collect();
    names.extend((tags.len() > TAGS_NAMED_MAX).then_some("..."));
    output::note(&format!(
        "this deletion applies to the whole swarm, where {repository} has {} ({listed} on this node); tags to delete: {}",
        output::count(in_swarm, "tag"),
        names.join(", ")
    ));
    terminal::ask_if_possible("Delete on all members?", is_confirmed || in_swarm <= listed)
}
