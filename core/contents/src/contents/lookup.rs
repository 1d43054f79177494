//! The one lookup of a name: what does this tag or digest mean now, and how sure is that?
//!
//! A lookup asks whoever decides the tag: the members of the swarm, the leader of the cluster, or the upstream registry
//! of a mirror. [`decide`] turns their answers and the purpose of the read into the next step. The content is then
//! read, and a name that was not found counts as absent only if those answers prove it.
//!
//! For example, a member that reaches no other has `app:1`. `docker pull` gets it with a mark, and an S3 client, which
//! would not see the mark, gets 503. Both get 503 for `app:2`, which the others may have.

use std::time::Duration;

use dockless_local::{Error, Freshness, is_bucket};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_runtime::timeout;

use super::Contents;
use super::stand_in::Superseded;
use crate::unconfirmed::Doubt;

/// How long a pull waits for the member that has the newest image, counted from the start of the request. Clients give
/// up after 30 seconds.
const AWAITED_FOR: Duration = Duration::from_secs(15);
/// The polling interval during that wait.
const ASKED_EVERY: Duration = Duration::from_secs(2);

/// What a reader does with the image of a tag, and whether it sees a mark on the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TagUse {
    /// It runs the image, so in the end an earlier image is better than none.
    Pull,
    /// It copies, tags or signs the image, so an earlier one would stay under the new name.
    Write,
    /// Like `Write`, but it sees no mark: Docker V1, AppC, and commands that act on the tag.
    Unmarked,
    /// It reads an object or a list of files, and sees no mark. Unlike an image, a record can be replaced while a
    /// member is away that had begun to change it.
    Record,
    /// As [`TagUse::Write`], but no client has asked, so it is no pull at an upstream registry.
    Prefetch,
    /// It describes what this registry has, so no upstream registry is asked.
    Report,
}

impl TagUse {
    /// Guesses the use from the `User-Agent` header. The node's own commands, rules and mirrors send a header that
    /// begins with `dockless`.
    #[must_use]
    pub fn of_client(user_agent: Option<&str>) -> Self {
        let writers = ["dockless", "cosign", "crane", "notation", "oras", "regclient", "skopeo"];
        let agent = user_agent.unwrap_or_default();
        if writers.iter().any(|name| agent.starts_with(name)) { Self::Write } else { Self::Pull }
    }
}

/// The verdict of a lookup.
#[derive(Debug, PartialEq, Eq)]
#[must_use]
pub enum Lookup<T> {
    /// The name has this content. With a doubt, newer content may exist, and the answer must be marked.
    Found { content: T, doubt: Option<Doubt> },
    /// The name does not exist (404).
    Absent,
    /// No answer can be given now (503).
    Unknown(Unknown),
}

/// Why a lookup has no answer.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unknown {
    /// The answer would need a mark, which the reader does not see.
    #[error("{}: try another member, or again later", .0.cause())]
    Unconfirmed(Doubt),
    #[error(transparent)]
    Superseded(Box<Superseded>),
    /// Those who may have the content do not answer.
    #[error("{0}")]
    Unreachable(String),
}

impl From<Unknown> for Error {
    fn from(why: Unknown) -> Self {
        Self::Unavailable(why.to_string())
    }
}

impl<T> Lookup<T> {
    /// The content and its doubt.
    ///
    /// # Errors
    /// [`Error::ManifestUnknown`] if it is absent, and [`Error::Unavailable`] if it is unknown.
    pub fn found(self) -> Result<(T, Option<Doubt>), Error> {
        match self {
            Self::Found { content, doubt } => Ok((content, doubt)),
            Self::Absent => Err(Error::ManifestUnknown),
            Self::Unknown(why) => Err(why.into()),
        }
    }

    /// The content, or `None` if it is absent.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if it is unknown.
    pub fn optional(self) -> Result<Option<T>, Error> {
        match self {
            Self::Found { content, .. } => Ok(Some(content)),
            Self::Absent => Ok(None),
            Self::Unknown(why) => Err(why.into()),
        }
    }

    /// The verdict of a failed step, unless the error says nothing about the name.
    fn of_error(error: Error) -> Result<Self, Error> {
        match error {
            Error::ManifestUnknown => Ok(Self::Absent),
            Error::Unavailable(why) => Ok(Self::Unknown(Unknown::Unreachable(why))),
            error => Err(error),
        }
    }
}

/// What this node has learned about a tag.
#[derive(Clone, Default)]
struct Evidence {
    doubt: Option<Doubt>,
    superseded: Option<Box<Superseded>>,
    /// If the ledger lacks the tag, why it may exist all the same.
    may_exist: Option<Error>,
}

/// The next step of a lookup.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Read what the tag points to.
    Read,
    /// Read this earlier image instead.
    ReadPrevious(Digest),
    /// Ask again soon, and refuse for this reason if the time is up.
    Wait(Unknown),
    Refuse(Unknown),
}

/// Decides what a reader gets.
fn decide(evidence: &Evidence, tag_use: TagUse, goes_on_alone: bool) -> Step {
    if let Some(superseded) = &evidence.superseded {
        let why = Unknown::Superseded(superseded.clone());
        match tag_use {
            TagUse::Pull if superseded.is_overdue => return Step::ReadPrevious(superseded.previous.clone()),
            TagUse::Pull => return Step::Wait(why),
            TagUse::Write | TagUse::Prefetch | TagUse::Unmarked => return Step::Refuse(why),
            TagUse::Record | TagUse::Report => {}
        }
    }
    let sees_marks = !matches!(tag_use, TagUse::Unmarked | TagUse::Record);
    match evidence.doubt {
        Some(doubt) if !sees_marks && needs_mark(doubt, tag_use, goes_on_alone) => {
            Step::Refuse(Unknown::Unconfirmed(doubt))
        }
        _ => Step::Read,
    }
}

/// Whether an answer with this doubt is only for readers that see its mark.
pub(super) fn needs_mark(doubt: Doubt, tag_use: TagUse, goes_on_alone: bool) -> bool {
    match doubt {
        // A mirror is there to bridge the outages of its registry.
        Doubt::Upstream => false,
        // Of two storage members, the other one changes no records without this node. It still takes pushes of images.
        Doubt::Members => !(goes_on_alone && tag_use == TagUse::Record),
        Doubt::Cluster | Doubt::PreviousImage | Doubt::OneCopy => true,
    }
}

impl Contents {
    /// Looks a name up, and gets its content by calling `read`, which checks no permission either. Clients go through
    /// the `Gate` of `core/registry`.
    ///
    /// `read` gets the earlier image that stands in for the tag, if one does. It fails with [`Error::ManifestUnknown`]
    /// if it finds nothing.
    pub async fn lookup<T, F: Future<Output = Result<T, Error>>>(
        &self,
        repository: &RepositoryName,
        name: &Reference,
        tag_use: TagUse,
        read: impl FnOnce(Option<Reference>) -> F,
    ) -> Result<Lookup<T>, Error> {
        let Reference::Tag(tag) = name else {
            // A digest cannot be outdated, and the search for it confirms its absence.
            return match read(None).await {
                Ok(content) => Ok(Lookup::Found { content, doubt: None }),
                Err(error) => Lookup::of_error(error),
            };
        };
        let clock = &*self.local.runtime.clock;
        let deadline = clock.monotonic() + AWAITED_FOR;
        let mut asked = self.ask_about(repository, tag, tag_use).await;
        let (stand_in, doubt, may_exist) = loop {
            let evidence = match asked {
                Ok(evidence) => evidence,
                Err(error) => return Lookup::of_error(error),
            };
            let goes_on_alone = evidence.doubt.is_some() && self.goes_on_alone();
            match decide(&evidence, tag_use, goes_on_alone) {
                Step::Read => break (None, evidence.doubt, evidence.may_exist),
                Step::ReadPrevious(image) => {
                    break (Some(Reference::Digest(image)), Some(Doubt::PreviousImage), None);
                }
                Step::Refuse(why) => return Ok(Lookup::Unknown(why)),
                Step::Wait(why) => {
                    let ask_again = Box::pin(async {
                        clock.sleep(ASKED_EVERY).await;
                        self.ask_about(repository, tag, tag_use).await
                    });
                    match timeout(clock, deadline.saturating_sub(clock.monotonic()), ask_again).await {
                        Ok(again) => asked = again,
                        Err(_) => return Ok(Lookup::Unknown(why)),
                    }
                }
            }
        };

        // No engine or other source has objects, so the search for a missing one would only cost time.
        let is_unknown_object = tag_use == TagUse::Record
            && is_bucket(repository)
            && self.stored.latest_target(repository, tag)?.is_none();
        let content = if is_unknown_object { Err(Error::ManifestUnknown) } else { read(stand_in).await };
        match content {
            Ok(content) => Ok(Lookup::Found { content, doubt }),
            Err(unknown @ (Error::ManifestUnknown | Error::NameUnknown))
                if !self.fetcher.sources.is_mirrored(repository) =>
            {
                Lookup::of_error(self.local.follows_cluster().err().or(may_exist).unwrap_or(unknown))
            }
            Err(error) => Lookup::of_error(error),
        }
    }

    /// Updates a tag from those who decide it. Fails if an upstream registry lacks the tag or denies access.
    async fn ask_about(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        tag_use: TagUse,
    ) -> Result<Evidence, Error> {
        let answers = self.fetcher.names.look_up_tag(repository, tag).await;
        if self.fetcher.sources.is_mirrored(repository) {
            let is_prefetch = tag_use == TagUse::Prefetch;
            let is_stale = tag_use != TagUse::Report
                && Box::pin(self.reader.mirror.refresh_tag(repository, tag, is_prefetch)).await?
                    == Freshness::Stale;
            return Ok(Evidence { doubt: is_stale.then_some(Doubt::Upstream), ..Evidence::default() });
        }
        // A request for an object makes several lookups, and has caught up once before them.
        let must_catch_up =
            tag_use == TagUse::Unmarked || tag_use == TagUse::Record && !is_bucket(repository);
        let is_behind = must_catch_up && Box::pin(self.confirm_cluster()).await.is_err();
        let doubt = if is_behind || self.local.follows_cluster().is_err() {
            Some(Doubt::Cluster)
        } else if answers.is_confirmed {
            None
        } else {
            Some(Doubt::Members)
        };
        let superseded = match answers.awaited {
            // Finding the previous image takes requests, and changes nothing for these two.
            Some(awaited) if !matches!(tag_use, TagUse::Record | TagUse::Report) => {
                Box::pin(self.superseded(repository, tag, awaited)).await?.map(Box::new)
            }
            _ => None,
        };
        Ok(Evidence { doubt, superseded, may_exist: answers.may_exist.map(Error::from) })
    }

    /// Fails unless this node has all changes that its cluster has acknowledged, if it is in one. A cluster does not
    /// wait for a slow member, which may notice that only seconds later.
    pub async fn confirm_cluster(&self) -> Result<(), Error> {
        match self.catch_up_with_cluster().await? {
            Freshness::Current => Ok(()),
            Freshness::Stale | Freshness::Unconfirmed => Err(Unknown::Unconfirmed(Doubt::Cluster).into()),
        }
    }

    /// See [`Names::goes_on_alone`](dockless_local::Names::goes_on_alone).
    pub(super) fn goes_on_alone(&self) -> bool {
        self.fetcher.names.0.as_ref().is_some_and(|names| names.goes_on_alone())
    }

    /// Whether this node is one of a pair of servers, each of which has everything that the other has confirmed. See
    /// [`Names::is_one_of_two`](dockless_local::Names::is_one_of_two).
    pub fn is_one_of_two(&self) -> bool {
        self.fetcher.names.0.as_ref().is_some_and(|names| names.is_one_of_two())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const USES: [TagUse; 5] = [TagUse::Pull, TagUse::Write, TagUse::Unmarked, TagUse::Record, TagUse::Report];

    fn superseded(is_overdue: bool) -> Evidence {
        let superseded = Superseded {
            repository: RepositoryName::parse("app").unwrap(),
            tag: Tag::parse("1").unwrap(),
            holder: "away".to_owned(),
            previous: Digest::sha256(b"previous"),
            is_overdue,
        };
        Evidence { superseded: Some(Box::new(superseded)), ..Evidence::default() }
    }

    /// The rows are those of "Which image a tag gives" and "Unconfirmed answers" in the manual.
    #[test]
    fn each_reader_gets_what_the_manual_says() {
        let in_doubt = |doubt| Evidence { doubt: Some(doubt), ..Evidence::default() };
        // The situation, whether the node is the primary of two members, and the step for each of `USES`.
        let table = [
            ("all have answered", Evidence::default(), false, ["read", "read", "read", "read", "read"]),
            (
                "the upstream is down",
                in_doubt(Doubt::Upstream),
                false,
                ["read", "read", "read", "read", "read"],
            ),
            ("two holders are away", in_doubt(Doubt::Members), false, ["read", "read", "503", "503", "read"]),
            ("the partner is away", in_doubt(Doubt::Members), true, ["read", "read", "503", "read", "read"]),
            (
                "cut off from the cluster",
                in_doubt(Doubt::Cluster),
                false,
                ["read", "read", "503", "503", "read"],
            ),
            ("the newest image is away", superseded(false), false, ["wait", "503", "503", "read", "read"]),
            (
                "it has been away for long",
                superseded(true),
                false,
                ["previous", "503", "503", "read", "read"],
            ),
        ];
        for (situation, evidence, goes_on_alone, expected) in table {
            let steps = USES.map(|tag_use| match decide(&evidence, tag_use, goes_on_alone) {
                Step::Read => "read",
                Step::ReadPrevious(_) => "previous",
                Step::Wait(_) => "wait",
                Step::Refuse(_) => "503",
            });
            assert_eq!(steps, expected, "{situation}");
        }
    }
}
