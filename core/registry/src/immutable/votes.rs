//! Stores the votes of this node for new immutable tags.
//!
//! A *vote* gives a tag to one image while pushes of that image are in progress. It is a row in the ledger (the node's
//! metadata store), so it outlasts a crash. `net/swarm/src/majority.rs` asks for votes and releases them.

use dockless_local::Error;
use dockless_meta::{AccountChange, Command, RowKind};
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_runtime::BoxFuture;
use serde::{Deserialize, Serialize};

use super::{TagGuard, decode, encode, read_row};
use crate::registry::Registry;

/// The key of a vote's row is this prefix, followed by `REPOSITORY:TAG`.
const PREFIX: &str = RowKind::TagVote.prefix();

/// The maximum number of concurrent pushes of one image that share a vote. Further ones wait.
const ATTEMPTS_MAX: usize = 16;

/// How often a row is read and written again while other requests change it.
const TRIES_MAX: usize = 32;

/// One try of a member to set a tag.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// The id of the member.
    pub node: String,
    /// A random number.
    pub id: u64,
}

/// The promise of this node to support no other image for a tag until all of `attempts` have ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    pub repository: RepositoryName,
    pub tag: Tag,
    pub image: Digest,
    pub attempts: Vec<Attempt>,
}

impl TagGuard {
    /// Votes for `image`, unless the vote is taken. Returns the vote as it is stored afterwards, which lists `attempt`
    /// only if it was granted.
    pub fn cast_vote<'a>(
        &'a self,
        repository: &'a RepositoryName,
        tag: &'a Tag,
        image: &'a Digest,
        attempt: &'a Attempt,
    ) -> BoxFuture<'a, Result<Option<Vote>, Error>> {
        Box::pin(update(&self.registry, repository, tag, move |stored| {
            let mut vote = stored.unwrap_or_else(|| Vote {
                repository: repository.clone(),
                tag: tag.clone(),
                image: image.clone(),
                attempts: Vec::new(),
            });
            if vote.image == *image && vote.attempts.len() < ATTEMPTS_MAX && !vote.attempts.contains(attempt)
            {
                vote.attempts.push(attempt.clone());
            }
            Some(vote)
        }))
    }

    /// Takes the vote back from an attempt that has ended. If the attempt has set the tag, merge that change first.
    pub fn release_vote<'a>(
        &'a self,
        repository: &'a RepositoryName,
        tag: &'a Tag,
        attempt: &'a Attempt,
    ) -> BoxFuture<'a, Result<(), Error>> {
        let release = move |stored: Option<Vote>| {
            let mut vote = stored?;
            vote.attempts.retain(|other| other != attempt);
            (!vote.attempts.is_empty()).then_some(vote)
        };
        Box::pin(async move { update(&self.registry, repository, tag, release).await.map(drop) })
    }

    /// All votes that have not been released.
    pub fn votes(&self) -> Result<Vec<Vote>, Error> {
        Ok(self.registry.local.view()?.rows_below(PREFIX)?.values().filter_map(|text| decode(text)).collect())
    }

    /// Whether every write that has failed so far is either visible in the ledger, or will never take effect.
    #[must_use]
    pub fn are_writes_decided(&self) -> bool {
        self.registry.local.ledger.check().is_ok()
    }
}

/// Replaces the vote for a tag atomically, and returns the new one.
async fn update(
    registry: &Registry,
    repository: &RepositoryName,
    tag: &Tag,
    change: impl Fn(Option<Vote>) -> Option<Vote>,
) -> Result<Option<Vote>, Error> {
    let key = format!("{PREFIX}{repository}:{tag}");
    for _ in 0..TRIES_MAX {
        let before = read_row(&registry.local.view()?, &key)?;
        let vote = change(before.as_deref().and_then(decode));
        let after = vote.as_ref().map(encode);
        if after == before {
            return Ok(vote);
        }
        let changes = vec![AccountChange { key: key.clone(), before, after }];
        // A rejection means that another request has changed the row.
        if registry.local.submit(Command::ChangeAccounts { changes }).await?.is_ok() {
            return Ok(vote);
        }
    }
    Err(Error::Unavailable(format!("too many concurrent pushes of {repository}:{tag}: try again")))
}
