//! Holds back deletions that are out of proportion.
//!
//! A source that has lost its disk answers as if everything was deleted, and a rule that copies deletions would then
//! empty the only other copy. So a comparison counts the copied tags that the source no longer lists. If they are too
//! many, none is deleted until an administrator confirms. A tag that waits goes on waiting, whatever later comparisons
//! count.
//!
//! Example: 100 tags were copied. If the source lacks 50 of them, these are deleted. If it lacks 51, all 51 stay, also
//! after the source has got 1,000 new tags.

use std::collections::BTreeSet;

use dockless_oci::{RepositoryName, Tag};
use dockless_registry::SourceError;

use super::Direction;
use super::pass::{Pass, Task};
use super::rows::ReplicatedTag;

/// The loss of more than half of the copied tags needs a confirmation from this many tags on.
const MOST_MIN: usize = 10;

/// The loss of all copied tags needs a confirmation from this many tags on.
const ALL_MIN: usize = 3;

/// The copied tags that the source did not list at the latest comparison.
#[derive(Default)]
pub(super) struct Losses {
    missing: BTreeSet<(RepositoryName, Tag)>,
    are_too_many: bool,
    are_confirmed: bool,
}

/// What becomes of a copied tag that the source lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Delete,
    /// It stays until an administrator confirms.
    Unconfirmed,
    /// The next comparison decides, which sees how many others are missing.
    Undecided,
}

impl Losses {
    /// `copied` is the number of all tags with a record.
    pub(super) fn new(missing: BTreeSet<(RepositoryName, Tag)>, copied: usize, are_confirmed: bool) -> Self {
        let count = missing.len();
        let are_too_many =
            if count == copied { count >= ALL_MIN } else { count > copied / 2 && count >= MOST_MIN };
        Self { missing, are_too_many, are_confirmed }
    }

    fn verdict(&self, name: &(RepositoryName, Tag), is_waiting: bool) -> Verdict {
        match self.missing.contains(name) {
            true if self.are_confirmed => Verdict::Delete,
            // New pushes at the source must not make an earlier loss look small.
            _ if is_waiting => Verdict::Unconfirmed,
            true if self.are_too_many => Verdict::Unconfirmed,
            true => Verdict::Delete,
            false => Verdict::Undecided,
        }
    }
}

impl Pass<'_> {
    pub(super) async fn judge_deletion(
        &self,
        Task { route, tag, .. }: &Task,
        record: &ReplicatedTag,
    ) -> Result<Verdict, SourceError> {
        let verdict =
            self.runner.losses.lock().verdict(&(route.from.clone(), tag.clone()), record.is_unconfirmed);
        if self.runner.rule.direction != Direction::Push {
            return Ok(verdict);
        }
        // What this registry has seen deleted is no loss.
        let is_deleted = verdict != Verdict::Unconfirmed || {
            let past = self.copier.source.repeat(|| self.source.past(&route.from, tag)).await?;
            past.deletion_of(&record.digest).is_some()
        };
        Ok(if is_deleted { Verdict::Delete } else { verdict })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_loss_of_most_or_all_tags_waits() {
        let name = |number: usize| ("app".parse().unwrap(), number.to_string().parse().unwrap());
        let losses = |missing, copied| Losses::new((0..missing).map(name).collect(), copied, false);
        for (missing, copied, waits) in
            [(2, 2, false), (3, 3, true), (9, 10, false), (10, 19, true), (50, 100, false), (51, 100, true)]
        {
            let expected = if waits { Verdict::Unconfirmed } else { Verdict::Delete };
            assert_eq!(losses(missing, copied).verdict(&name(0), false), expected, "{missing} of {copied}");
        }
        assert_eq!(losses(1, 100).verdict(&name(0), true), Verdict::Unconfirmed);
        assert_eq!(losses(1, 100).verdict(&name(1), false), Verdict::Undecided);
    }

    #[test]
    fn no_count_deletes_a_tag_that_waits_or_is_still_listed() {
        let name = |number: usize| ("app".parse().unwrap(), number.to_string().parse().unwrap());
        for copied in 1..40 {
            for missing in 1..=copied {
                let losses =
                    |are_confirmed| Losses::new((0..missing).map(name).collect(), copied, are_confirmed);
                assert_eq!(losses(false).verdict(&name(0), true), Verdict::Unconfirmed);
                assert_eq!(losses(true).verdict(&name(0), true), Verdict::Delete);
                for is_waiting in [false, true] {
                    assert_ne!(losses(true).verdict(&name(missing), is_waiting), Verdict::Delete);
                }
            }
        }
    }
}
