//! Decides what a tag serves when its newest image is only on an unreachable member.
//!
//! A deployment may be waiting for that image, so at first the previous image is not served in its place. Instead, a
//! pull waits a while and then fails. Pulls fall back to the previous image only once the member has been away for the
//! time in the setting `swarm.absent_after`. Operations that store the image (copy, tag, sign) never fall back, because
//! the old image would stay under the new name permanently.
//!
//! Members are the nodes of a swarm, each of which stores only a part of the registry. The *holders* of a repository
//! are the members that have a replica of it. `fetcher.names` tracks the pushes to other members.

use std::sync::Arc;
use std::time::Duration;

use dockless_local::{AwaitedImage, Error};
use dockless_meta::{ImageParts, LedgerError, UnusedCause, View};
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::BoxFuture;
use serde::{Deserialize, Serialize};

use super::Contents;
use crate::jobs::RepositoryQuestion;

/// The number of earlier images of a tag that are tried.
const EARLIER_MAX: usize = 8;

/// Asks which image of a tag a holder has completely: the newest image, whose digest is given, or an earlier image that
/// could be served in its place. A pull is waiting.
const CANDIDATE: RepositoryQuestion<(Tag, Digest), Candidate> =
    RepositoryQuestion::new("summaries/stand_in", Duration::from_secs(2));

/// The newest image of a tag is only on a member that does not answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the newest image of {repository}:{tag} is only on {holder}, which does not answer: start that member, push the \
     tag again, or use the previous image, {previous}"
)]
pub struct Superseded {
    pub(super) repository: RepositoryName,
    pub(super) tag: Tag,
    /// The name of the unreachable member.
    pub(super) holder: String,
    /// The most recent earlier image that some member has completely.
    pub previous: Digest,
    /// Whether the member has been away so long that pulls fall back to `previous`.
    pub is_overdue: bool,
}

/// One member's answer to the question: which is the most recent image of this tag that you have completely?
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Candidate {
    /// The image that the tag points to now.
    Newest,
    /// An earlier image, with the time at which the tag moved away from it, in milliseconds since 1970.
    Earlier(u64, Digest),
    Nothing,
}

impl Contents {
    /// Checks whether the newest image of a tag, whose push went to a silent member, is out of reach.
    ///
    /// Returns `None` if a reachable member has the newest image, or if no member has an earlier image.
    pub(super) async fn superseded(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        AwaitedImage { newest, holder, is_overdue }: AwaitedImage,
    ) -> Result<Option<Superseded>, Error> {
        let previous = match newest {
            Some(newest) => {
                let search: BoxFuture<'_, _> = Box::pin(self.earlier_whole_image(repository, tag, &newest));
                search.await?
            }
            // The push was only announced, so on this node the tag still points to the previous image.
            None => self.local.unrecorded.latest_target(&self.local.view()?, repository, tag)?,
        };
        let repository = repository.clone();
        let tag = tag.clone();
        Ok(previous.map(|previous| Superseded { repository, tag, holder, previous, is_overdue }))
    }

    /// The most recent earlier image that this node or a holder has completely. `None` if there is no such image, or if
    /// one of them may have the `newest` image.
    async fn earlier_whole_image(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        newest: &Digest,
    ) -> Result<Option<Digest>, Error> {
        let local_candidate = self.candidate(repository, tag, newest)?;
        if matches!(local_candidate, Candidate::Newest) {
            return Ok(None);
        }
        let holders = self.holders.others(repository).await;
        let answers =
            self.holders.ask_all(&CANDIDATE, &holders, repository, &(tag.clone(), newest.clone())).await;
        let mut latest = None;
        for candidate in answers.into_iter().flatten().chain([Some(local_candidate)]) {
            match candidate {
                // A member that refuses may have the newest image.
                None | Some(Candidate::Newest) => return Ok(None),
                Some(Candidate::Earlier(until_ms, image)) => latest = latest.max(Some((until_ms, image))),
                Some(Candidate::Nothing) => {}
            }
        }
        Ok(latest.map(|(_, image)| image))
    }

    pub(super) fn answer_candidates(self: &Arc<Self>) {
        CANDIDATE.answer(&self.jobs, self, |this, asker, (tag, newest)| async move {
            Ok(this.candidate(&asker.repository, &tag, &newest)?)
        });
    }

    /// The most recent image of a tag that this node has completely.
    fn candidate(&self, repository: &RepositoryName, tag: &Tag, newest: &Digest) -> Result<Candidate, Error> {
        let view = self.local.view()?;
        // If the repository's blobs are spread over the members, a replica lacks some on purpose. Then a missing blob
        // does not show that the image is out of reach.
        let is_spread = self.fetcher.names.0.as_ref().is_some_and(|names| names.is_spread(repository));
        if is_spread || is_whole(&view, repository, newest)? {
            return Ok(Candidate::Newest);
        }
        let current = view.tag(repository, tag)?.map(|image| (self.local.runtime.clock.unix_ms(), image));
        let earlier = view.earlier_targets(repository, tag, EARLIER_MAX)?;
        let earlier = earlier.into_iter().map(|target| (target.until_ms, target.digest));
        for (until_ms, image) in current.into_iter().chain(earlier) {
            // Stop at an image that a user has deleted, because neither that image nor an older one may be served
            // again.
            let unused = view.unused_since(ReferenceKind::Manifest, repository, &image)?;
            if unused.is_some_and(|unused| unused.cause == UnusedCause::Released)
                || view.bin().has_tag(repository, tag, &image)?
            {
                break;
            }
            if is_whole(&view, repository, &image)? {
                return Ok(Candidate::Earlier(until_ms, image));
            }
        }
        Ok(Candidate::Nothing)
    }
}

/// Whether this node has all pushed parts of an image. An index may list platforms that were never pushed.
fn is_whole(view: &View, repository: &RepositoryName, image: &Digest) -> Result<bool, LedgerError> {
    let mut has_blobs = false;
    let mut lacks_part = false;
    let walked = view.walk_image(repository, image, ImageParts::Entries, |digest, facts| {
        let Some(facts) = facts else {
            // This node lacks the manifest. That matters only if a change of the manifest, such as a push, is known.
            lacks_part |= view.change(repository, &Reference::Digest(digest))?.is_some();
            return Ok(());
        };
        for blob in facts.references.iter().filter(|part| part.kind == ReferenceKind::Blob && !part.foreign) {
            has_blobs = true;
            lacks_part |= view.blob(repository, &blob.digest)?.is_none();
        }
        Ok::<_, LedgerError>(())
    })?;
    Ok(walked.is_ok() && has_blobs && !lacks_part)
}
