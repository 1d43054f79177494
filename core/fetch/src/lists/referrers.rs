//! Lists the referrers that certain other registries have for a manifest. These referrers are not stored here.
//!
//! Two kinds of registries are asked: another registry on this machine (the registry "beside" this node), and a
//! registry that is being migrated to this node ("moved in").

use std::sync::Arc;
use std::time::Duration;

use dockless_local::Error;
use dockless_meta::View;
use dockless_oci::{Descriptor, Digest, Reference, RepositoryName};
use dockless_runtime::timeout;

use crate::lists::SourceLists;
use crate::lookup::unanswered;
use crate::source::{SourceError, SourceKind};
use crate::sources::health::Availability;
use crate::sources::tracked::TrackedSource;

/// The time limit for a list, which a pull may wait for.
const LIST_MAX: Duration = Duration::from_secs(5);

/// The maximum number of remembered lists.
pub(crate) const LISTS_MAX: usize = 1_000;
/// The maximum number of descriptors in all lists together. An image has only a few referrers.
pub(crate) const DESCRIPTORS_MAX: u64 = 20_000;

impl SourceLists {
    /// Asks both kinds of registries for the referrers of a digest, so that [`SourceLists::referrers`] includes them.
    ///
    /// [`Error::Unavailable`] if a registry does not respond, unless the subject was pushed to this node or to its
    /// swarm (the group of nodes that it shares images with).
    pub async fn list_referrers_beside(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Result<(), Error> {
        let sources = self.sources.all();
        let is_asked = |tracked: &&Arc<TrackedSource>| {
            tracked.traits.kind == SourceKind::Beside || tracked.is_moved_in()
        };
        let asked: Vec<_> = sources.iter().filter(is_asked).collect();
        let key = (repository.clone(), subject.clone());
        let mut all = Vec::new();
        if asked.is_empty() {
            self.referrer_lists.remove(&key);
            return Ok(());
        }
        for tracked in asked {
            let Some(listed) = self.list_referrers_at(tracked, repository, subject).await? else {
                return Ok(());
            };
            all.extend(listed);
        }
        all.sort_by(|one, other| one.digest.cmp(&other.digest));
        all.dedup_by(|one, other| one.digest == other.digest);
        all.truncate(DESCRIPTORS_MAX as usize);
        let cost = all.len() as u64;
        self.referrer_lists.insert_with_cost(key, all.into(), cost);
        Ok(())
    }

    /// Asks one registry for its list. Returns `None` if the registry does not respond but the subject was pushed here,
    /// so that the list is not needed.
    async fn list_referrers_at(
        &self,
        tracked: &Arc<TrackedSource>,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Result<Option<Vec<Descriptor>>, Error> {
        let clock = &*self.local.runtime.clock;
        let began = clock.monotonic();
        let (availability, _probe) = tracked.admit(began);
        let problem = if availability == Availability::Paused {
            tracked.paused_error()
        } else {
            let listed =
                timeout(clock, LIST_MAX, tracked.source.referrers_in_place(repository, subject)).await;
            let late = |_| Err(SourceError::Unavailable(format!("no list within {LIST_MAX:?}")));
            match listed.unwrap_or_else(late) {
                Ok(listed) => {
                    tracked.delivered();
                    return Ok(Some(listed));
                }
                Err(error) => {
                    let now = clock.monotonic();
                    let what = format!("the referrers of {repository}@{subject}");
                    tracked.failed_at(now, now.saturating_sub(began), &error, &what);
                    (tracked.traits.label.clone(), error)
                }
            }
        };
        let view = self.local.view()?;
        // Outside a swarm, a stored manifest counts as pushed. In a swarm it needs a recorded change or a tag, because
        // another member may only have pulled the manifest from the other registry and replicated it here.
        let is_pushed = match view.member()? {
            None => view.manifest_head(repository, subject)?.is_some(),
            Some(_) => {
                view.change(repository, &Reference::Digest(subject.clone()))?.is_some()
                    || !view.tags_of(repository, subject, 1)?.is_empty()
            }
        };
        if is_pushed { Ok(None) } else { Err(unanswered(&[problem])) }
    }

    /// Up to `limit` referrers after a digest: those that this node stores, and those that the other registries have
    /// listed.
    pub fn referrers(
        &self,
        view: &View,
        repository: &RepositoryName,
        subject: &Digest,
        after: Option<&Digest>,
        limit: usize,
    ) -> Result<Vec<Descriptor>, Error> {
        let mut descriptors = view.referrers(repository, subject, after, limit)?;
        if let Some(listed) = self.referrer_lists.get(&(repository.clone(), subject.clone())) {
            let first = listed.partition_point(|referrer| Some(&referrer.digest) <= after);
            descriptors.extend(listed[first..].iter().take(limit).cloned());
            descriptors.sort_by(|one, other| one.digest.cmp(&other.digest));
            descriptors.dedup_by(|one, other| one.digest == other.digest);
            descriptors.truncate(limit);
        }
        Ok(descriptors)
    }
}
