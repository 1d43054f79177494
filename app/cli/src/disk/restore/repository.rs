//! Brings one repository of a backup back into a running node. That is a push, so it reaches a swarm or cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use dockless_backup::backup::Origin;
use dockless_backup::images::Bundle;
use dockless_config::failure::{Exit, Failure};
use dockless_oci::target::Target;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_rest::bin::PurgedContent;
use dockless_rest::operations as op;
use dockless_runtime::Disk;
use dockless_runtime::disk::RealDisk;
use serde_json::json;

use crate::NodeArgs;
use crate::terminal::output;
use crate::transfer::import::Import;

const TO_GET_PURGED: &str =
    "to get one all the same, restore the whole backup into another directory, and copy it from that node";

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
    let withheld = leave_out_purged(&mut bundle, repository, &purged_content(node, repository).await?);
    if !bundle.images.is_empty() {
        Box::pin(push(node, backup, bundle, repository)).await?;
    } else if current.is_empty() {
        let message =
            format!("nothing was restored: all images of {repository} in this state have purged content");
        return Err(Failure::failed(message).hint(TO_GET_PURGED));
    } else if node.json {
        output::json(&json!({ "images": [], "left_out": [] }))?;
    } else {
        output::line(&format!("{repository} lacks no tag that this state can give it"))?;
    }
    if withheld == 0 {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "{} left out; everything else was restored",
        output::count(withheld, "image")
    ))
    .hint(TO_GET_PURGED))
}

/// Names and removes the images with purged content. Returns the number of those that were not purged themselves.
fn leave_out_purged(bundle: &mut Bundle, repository: &RepositoryName, purged: &BTreeSet<Digest>) -> u64 {
    let affected = bundle.images.iter().filter(|image| bundle.has_any(image, purged));
    let affected = BTreeSet::from_iter(affected.map(|image| image.manifest.clone()));
    let mut withheld = 0;
    for image in bundle.leave_out(|image| affected.contains(&image.manifest)) {
        let name = Target { repository: repository.clone(), reference: image.reference };
        if purged.contains(&image.manifest) {
            output::note(&format!("{name} was purged, and does not come back"));
        } else {
            output::note(&format!("{name} has a layer or platform that was purged, and does not come back"));
            withheld += 1;
        }
    }
    withheld
}

async fn purged_content(node: &NodeArgs, repository: &RepositoryName) -> Result<BTreeSet<Digest>, Failure> {
    let (mut client, mut purged) = (node.connect().await?, BTreeSet::new());
    let first = || op::ListPurged::at().with("repository", repository);
    let mut request = first();
    // 0.4.0 keeps no such list.
    while let Some(PurgedContent { digests, next }) = client.ask_optional(request).await? {
        purged.extend(digests);
        let Some(after) = next else { break };
        request = first().with("after", after);
    }
    Ok(purged)
}

/// Pushes images, and confirms their tags.
async fn push(
    node: &NodeArgs,
    backup: &Path,
    bundle: Bundle,
    repository: &RepositoryName,
) -> Result<(), Failure> {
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
