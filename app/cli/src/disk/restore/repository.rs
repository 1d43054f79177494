//! Brings one repository of a backup back into a running node. That is a push, so it reaches a swarm or cluster.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use dockless_backup::backup::Origin;
use dockless_backup::images::Bundle;
use dockless_config::failure::{Exit, Failure};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::Disk;
use dockless_runtime::disk::RealDisk;

use crate::NodeArgs;
use crate::terminal::output;
use crate::transfer::import::Import;

pub(super) async fn bring_back(
    node: &NodeArgs,
    backup: &Path,
    origin: &Origin,
    repository: &RepositoryName,
) -> Result<(), Failure> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let mut bundle = Bundle::of_backup(&disk, origin, repository)?;
    if bundle.images.is_empty() {
        return Err(Failure {
            exit: Exit::NotFound,
            message: format!("this state of `{}` has no repository {repository}", backup.display()),
            hint: Some("--list shows the earlier states, and --date takes one".to_owned()),
        });
    }
    let current = current_tags(node, repository).await?;
    bundle.images.retain(|image| {
        let Some(Reference::Tag(tag)) = &image.reference else { return true };
        let Some(digest) = current.get(tag) else { return true };
        if *digest != image.manifest {
            output::note(&format!("{repository}:{tag} has another image by now, and keeps it"));
        }
        false
    });
    if bundle.images.is_empty() && !node.json {
        return output::line(&format!("{repository} lacks no tag of this state"));
    }
    let restored = Vec::from_iter(bundle.images.iter().filter_map(|image| image.reference.clone()));
    Box::pin(Import::of_bundle(node, backup, bundle)).await?;

    let current = current_tags(node, repository).await?;
    for reference in restored {
        if let Reference::Tag(tag) = reference
            && !current.contains_key(&tag)
        {
            return Err(Failure::failed(format!("{repository}:{tag} was restored, but is gone again")).hint(
                "see whether a retention rule or another user has removed it, and run the command again",
            ));
        }
    }
    Ok(())
}

async fn current_tags(
    node: &NodeArgs,
    repository: &RepositoryName,
) -> Result<BTreeMap<Tag, Digest>, Failure> {
    let tags = match node.connect().await?.tags(repository).await {
        Err(failure) if failure.exit == Exit::NotFound => Vec::new(),
        tags => tags?,
    };
    // The tags of engines have no digest.
    Ok(tags.into_iter().filter_map(|row| Some((row.tag, row.digest?))).collect())
}
