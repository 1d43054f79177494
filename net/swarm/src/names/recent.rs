//! Caches the results of recent lookups of names (tags and digests), and remembers the changes that members have
//! announced.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_overlay::ANSWERS_REUSED_FOR;
use parking_lot::Mutex;

use super::coverage::Coverage;

/// The maximum number of names whose answers are kept.
const REMEMBERED_MAX: usize = 10_000;

/// How long a change on this node may take after its announcement.
const PUSHING_FOR: Duration = Duration::from_secs(60);

/// The time after its announcement by which another member is expected to have pushed or deleted a manifest.
pub(super) const DONE_WITHIN: Duration = Duration::from_secs(2);

/// How far the result of a lookup can be relied on.
#[derive(Clone)]
pub(super) struct Answer {
    /// Whether every member has answered that may have acknowledged a newer change.
    pub(super) is_confirmed: bool,
    /// Who was reached; `None` if the result rests on a lease, or on several lookups.
    pub(super) coverage: Option<Arc<Coverage>>,
}

/// Recent queries to other members about tags and manifests.
#[derive(Default)]
pub(super) struct RecentQueries(Mutex<Memory>);

#[derive(Default)]
struct Memory {
    /// When members were asked about a name, or about all names of a repository, and whether they answered. The key has
    /// `None` for all names.
    answered: HashMap<(RepositoryName, Option<Reference>), (Duration, Answer)>,
    /// Names that another member is about to change, and when it announced that.
    expected: HashMap<(RepositoryName, Reference), Duration>,
    /// For each repository, when this node last announced a change that is not done yet.
    pushing: HashMap<RepositoryName, Duration>,
    /// Manifests that this node may be about to delete, and when it announced that.
    deleting: BTreeMap<(RepositoryName, Digest), Duration>,
}

impl RecentQueries {
    /// The recent answer about a name, or about all names.
    pub(super) fn exact(
        &self,
        repository: &RepositoryName,
        name: Option<&Reference>,
        now: Duration,
    ) -> Option<Answer> {
        let memory = self.0.lock();
        let (at, answer) = memory.answered.get(&(repository.clone(), name.cloned()))?;
        (now.saturating_sub(*at) < ANSWERS_REUSED_FOR).then(|| answer.clone())
    }

    /// The recent answer about all names, or else about each of `names`.
    pub(super) fn covering(
        &self,
        repository: &RepositoryName,
        names: &[Reference],
        now: Duration,
    ) -> Option<Answer> {
        if let Some(answer) = self.exact(repository, None, now) {
            return Some(answer);
        }
        if let [name] = names {
            return self.exact(repository, Some(name), now);
        }
        let mut is_confirmed = true;
        for name in names {
            is_confirmed &= self.exact(repository, Some(name), now)?.is_confirmed;
        }
        Some(Answer { is_confirmed, coverage: None })
    }

    pub(super) fn note(
        &self,
        repository: &RepositoryName,
        names: Option<&[Reference]>,
        now: Duration,
        answer: &Answer,
    ) {
        let mut memory = self.0.lock();
        if memory.answered.len() >= REMEMBERED_MAX {
            memory.answered.retain(|_, (at, _)| now.saturating_sub(*at) < ANSWERS_REUSED_FOR);
        }
        let names: Vec<Option<Reference>> =
            names.map_or_else(|| vec![None], |names| names.iter().cloned().map(Some).collect());
        for name in names {
            memory.answered.insert((repository.clone(), name), (now, answer.clone()));
        }
    }

    /// Records that this node is about to change names.
    pub(super) fn begins_change(&self, repository: &RepositoryName, names: &[Reference], now: Duration) {
        let mut memory = self.0.lock();
        memory.pushing.retain(|_, at| now < *at + PUSHING_FOR);
        memory.pushing.insert(repository.clone(), now);
        let digest = |name: &Reference| match name {
            Reference::Digest(digest) => Some(((repository.clone(), digest.clone()), now)),
            Reference::Tag(_) => None,
        };
        // A change that names only digests, and no tag, may be a deletion.
        if let Some(digests) = names.iter().map(digest).collect::<Option<Vec<_>>>() {
            memory.deleting.retain(|_, at| now < *at + PUSHING_FOR);
            memory.deleting.extend(digests);
        }
    }

    /// Records that this node's change has ended. Removes and returns the manifests that it announced without a tag and
    /// for which `is_done` is true.
    pub(super) fn ends_change(
        &self,
        repository: &RepositoryName,
        is_done: impl Fn(&Digest) -> bool,
    ) -> Vec<Digest> {
        let mut memory = self.0.lock();
        memory.pushing.remove(repository);
        let done = memory.deleting.extract_if(.., |(name, digest), _| name == repository && is_done(digest));
        done.map(|((_, digest), _)| digest).collect()
    }

    /// Whether a manifest is being pushed to this node. The manifest's layers may have been uploaded to any member.
    pub(super) fn is_pushing(&self, repository: &RepositoryName, now: Duration) -> bool {
        self.0.lock().pushing.get(repository).is_some_and(|at| now < *at + PUSHING_FOR)
    }

    /// Records that another member is about to change a name. That member might not report the result.
    pub(super) fn expect(&self, repository: &RepositoryName, name: &Reference, now: Duration) {
        let mut memory = self.0.lock();
        // Drop announcements beyond the limit. This node learns of those changes later, as it does after being offline.
        if memory.expected.len() < REMEMBERED_MAX {
            memory.expected.insert((repository.clone(), name.clone()), now);
        }
    }

    /// Removes and returns names that should have been changed by now.
    pub(super) fn take_done(&self, now: Duration) -> Vec<(RepositoryName, Reference)> {
        self.0.lock().expected.extract_if(|_, at| *at + DONE_WITHIN <= now).map(|(name, _)| name).collect()
    }
}
