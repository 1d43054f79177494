//! Keeps a retention rule on one member of a cluster from removing a tag that is being pushed again on another member.
//!
//! Retention marks tags in the ledger (the replicated metadata database), checks their push times again, and only then
//! deletes them. A push that precedes the mark in the ledger's log is seen by that check. A push that follows the mark
//! waits until the mark is gone, and sets the tag again if necessary, before it is acknowledged.
//!
//! A command that deletes a tag only if its push time is unchanged would be simpler. But earlier releases keep the old
//! time when a tag is pushed again, so members that once ran such a release would apply the command differently.

use std::time::Duration;

use dockless_meta::{AccountChange, Command, PutManifest, RowKind, TagCondition};
use dockless_oci::{Digest, RepositoryName, Tag};
use dockless_runtime::entropy::hex_id;
use serde::{Deserialize, Serialize};

use super::LocalStorage;
use crate::error::Error;

/// How long a mark stays valid if its member fails: longer than a command can take to enter the log.
const MARKED_FOR_MS: u64 = 120_000;

/// The number of marks of a repository that are read. Each member has at most a few.
const MARKS_MAX: usize = 100;

/// How long a push waits for a mark to be removed.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// The polling interval during that wait.
const POLL_EVERY: Duration = Duration::from_millis(10);

/// The value of a row `expiring/REPOSITORY:RANDOM`. The mark is valid until `until_ms`.
#[derive(Serialize, Deserialize)]
struct Mark {
    version: u32,
    until_ms: u64,
    tags: Vec<Tag>,
}

/// The tags that a push sets to the image that they have already.
#[derive(Default)]
pub struct RepeatedTags {
    tags: Vec<Tag>,
    /// The revision of all marks before the push, if the repository had none. While it lasts, retention is not at work.
    unmarked_at: Option<u64>,
}

fn prefix(repository: &RepositoryName) -> String {
    format!("{}{repository}:", RowKind::ExpiringTags.prefix())
}

impl LocalStorage {
    /// Marks tags that retention is about to remove. Returns the key and value of the mark for
    /// [`LocalStorage::unmark`]; `None` outside a cluster or on a full disk.
    pub(crate) async fn mark_expiring(
        &self,
        repository: &RepositoryName,
        tags: Vec<Tag>,
    ) -> Result<Option<(String, String)>, Error> {
        if !self.ledger.is_replicated() {
            return Ok(None);
        }
        let rows = self.view()?.accounts(&prefix(repository), None, MARKS_MAX)?;
        // Remove the marks that have expired.
        for (key, value) in rows {
            if self.marked_tags(&value).is_empty() {
                self.unmark((key, value)).await?;
            }
        }
        let mark = Mark { version: 1, until_ms: self.runtime.clock.unix_ms() + MARKED_FOR_MS, tags };
        let key = prefix(repository) + &hex_id(&*self.runtime.entropy, 8);
        let value = serde_json::to_string(&mark).expect("marks always serialise");
        let changes = vec![AccountChange { key: key.clone(), before: None, after: Some(value.clone()) }];
        match self.submit(Command::ChangeAccounts { changes }).await {
            // Continue without a mark: a full disk accepts only removals, and retention is what frees it.
            Err(Error::DiskFull) => return Ok(None),
            marked => marked??,
        };
        Ok(Some((key, value)))
    }

    /// Removes a mark. Call this only when the outcome of all deletions of its tags is known.
    pub(crate) async fn unmark(&self, (key, value): (String, String)) -> Result<(), Error> {
        let changes = vec![AccountChange { key, before: Some(value), after: None }];
        match self.submit(Command::ChangeAccounts { changes }).await {
            // A mark that cannot be removed expires by itself, and a rejection means that another member has removed
            // it.
            Ok(_) | Err(Error::DiskFull) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// The tags of a mark; none if it has expired.
    fn marked_tags(&self, value: &str) -> Vec<Tag> {
        match serde_json::from_str::<Mark>(value) {
            Ok(mark) if self.runtime.clock.unix_ms() < mark.until_ms => mark.tags,
            _ => Vec::new(),
        }
    }

    /// In a cluster, the `tags` that already point to `digest`, so that pushing them is a repeated push. Pass the
    /// result to [`LocalStorage::outlast_expiry`].
    pub fn repeated_tags(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        tags: &[Tag],
    ) -> Result<RepeatedTags, Error> {
        let mut repeated = RepeatedTags::default();
        if !self.ledger.is_replicated() {
            return Ok(repeated);
        }
        let view = self.view()?;
        for tag in tags {
            if view.tag(repository, tag)?.as_ref() == Some(digest) {
                repeated.tags.push(tag.clone());
            }
        }
        if !repeated.tags.is_empty() && view.accounts(&prefix(repository), None, 1)?.is_empty() {
            repeated.unmarked_at = Some(view.revision(&[RowKind::ExpiringTags])?);
        }
        Ok(repeated)
    }

    /// After a repeated push, waits until no member is removing the pushed tags, and restores the tags that
    /// retention may have removed.
    pub async fn outlast_expiry(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        RepeatedTags { tags, unmarked_at }: RepeatedTags,
    ) -> Result<(), Error> {
        let until = self.runtime.clock.monotonic() + WAIT_MAX;
        for tag in tags {
            while self.is_marked(repository, &tag)? {
                if self.runtime.clock.monotonic() > until {
                    return Err(Error::Unavailable(format!(
                        "retention is removing the tag {tag}: try again"
                    )));
                }
                self.runtime.clock.sleep(POLL_EVERY).await;
            }
            if self.view()?.tag(repository, &tag)?.is_some() {
                continue;
            }
            // A user has deleted the tag after the push, and that must last.
            if unmarked_at == Some(self.view()?.revision(&[RowKind::ExpiringTags])?) {
                continue;
            }
            let Some(record) = self.view()?.manifest_record(repository, digest)? else { return Ok(()) };
            let put = PutManifest {
                tags: vec![tag],
                only_if: Some(TagCondition::Absent),
                ..PutManifest::of(repository.clone(), record)
            };
            // Ignore a rejection: it means that a later push has set the tag.
            let _ = self.submit(Command::PutManifest(put)).await?;
        }
        Ok(())
    }

    fn is_marked(&self, repository: &RepositoryName, tag: &Tag) -> Result<bool, Error> {
        let rows = self.view()?.accounts(&prefix(repository), None, MARKS_MAX)?;
        Ok(rows.iter().any(|(_, value)| self.marked_tags(value).contains(tag)))
    }
}

/// Knows which tags were copied here without their push time.
pub trait GuessedTimes: Send + Sync {
    /// Whether the time at which `tag` was set to `digest` is, or once was, only a guess.
    fn is_guessed(&self, repository: &RepositoryName, tag: &Tag, digest: &Digest) -> Result<bool, Error>;
}
