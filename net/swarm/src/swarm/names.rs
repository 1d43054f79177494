//! Implements [`Names`] for the swarm. Through this trait, the registry keeps its names (tags and manifest digests) in
//! sync with other members.

use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_oci::manifest::ReferenceKind;
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::{
    AnnouncedChange, BlobLink, Checked, Copies, Error, Freshness, LatestBuild, Missing, Names, NamesError,
    Survey, TagAnswers,
};
use dockless_runtime::async_trait;

use super::Swarm;
use crate::connection::Running;

/// How often a push looks whether this node has reconnected to its swarm, which takes ten seconds in all.
const RECONNECTION_POLLS: usize = 20;
const RECONNECTION_PAUSE: Duration = Duration::from_millis(500);

impl Swarm {
    /// The running parts of this node, if it is in a swarm and shares the repository.
    pub(crate) fn running_for(&self, repository: &RepositoryName) -> Option<Arc<Running>> {
        self.connection.running().filter(|running| running.peers.sharing.is_shared(repository))
    }

    /// Like [`Swarm::running_for`]. Fails while this node reconnects, because the others may then know anything.
    pub(super) fn connected_for(
        &self,
        repository: &RepositoryName,
    ) -> Result<Option<Arc<Running>>, NamesError> {
        match self.connection.running() {
            Some(running) if running.peers.sharing.is_shared(repository) => Ok(Some(running)),
            None if self.connection.is_reconnecting() => Err(NamesError::Reconnecting),
            _ => Ok(None),
        }
    }

    /// An agent or a guest only caches another registry. So do the other nodes of its swarm, so its lists need no
    /// confirmation.
    pub(crate) fn unless_agent<T>(&self, list: Checked<T>) -> Checked<T> {
        if self.connection.settings.is_agent { Checked::current(list.with_gap().0) } else { list }
    }

    /// Announces a push or a deletion, and waits until enough members have a copy of the change.
    async fn on_change(&self, repository: &RepositoryName, is_push: bool) -> Result<Copies, NamesError> {
        let required = self.connection.settings.required_copies();
        let Some(running) = self.connection.running() else {
            // No other member can get a copy now. Fail if more than one copy is required.
            let settings = &self.connection.settings;
            if self.connection.is_reconnecting() {
                let needs_second_copy = is_push && settings.acknowledge.is_none() && settings.copies > 1;
                if required > 1 || needs_second_copy {
                    return Err(NamesError::Reconnecting);
                }
            } else if required > 1 && !self.connection.is_in_cluster() {
                return Err(NamesError::NoSwarm(required));
            }
            return Ok(Copies::Enough);
        };
        let clock = &running.peers.runtime.clock;
        running.peers.stamps.note(clock.unix_ms());
        running.locator.note_own_change(repository);
        running.peers.tags.observe_rules().await;
        running.names.announce_deletions(repository).await;
        let leased_until = running.locator.leased_until(repository);
        let acknowledged = running.replication.acknowledge(repository, is_push).await;
        // Wait until the leases have expired, because other members may serve the old tags until then.
        if let Some(until) = leased_until {
            clock.sleep(until.saturating_sub(clock.monotonic())).await;
        }
        running.pair.outlast_partner().await;
        acknowledged
    }
}

#[async_trait]
impl Names for Swarm {
    async fn look_up_tag(&self, repository: &RepositoryName, tag: &Tag) -> TagAnswers {
        match self.connected_for(repository) {
            Ok(Some(running)) => running.names.look_up_tag(repository, tag).await,
            Ok(None) => TagAnswers::ALONE,
            Err(why) => TagAnswers { is_confirmed: false, awaited: None, may_exist: Some(why) },
        }
    }

    async fn look_up_tags(&self, repository: &RepositoryName) -> Result<Freshness, NamesError> {
        let completeness = match self.connected_for(repository) {
            Ok(Some(running)) => running.names.look_up_tags(repository).await,
            Ok(None) => Ok(Freshness::Current),
            Err(why) => Err(why),
        };
        // See `unless_agent`.
        if self.connection.settings.is_agent && completeness != Err(NamesError::ListIncomplete) {
            return Ok(Freshness::Current);
        }
        completeness
    }

    async fn catch_up(&self, repository: &RepositoryName, names: &[Reference]) {
        if let Some(running) = self.running_for(repository) {
            running.names.catch_up(repository, names).await;
        }
    }

    async fn refresh_completely(&self, repository: &RepositoryName) -> bool {
        let Some(running) = self.connection.running() else { return !self.connection.is_reconnecting() };
        !running.peers.sharing.is_shared(repository) || running.names.refresh_completely(repository).await
    }

    async fn before_change(
        &self,
        repository: &RepositoryName,
        names: &[Reference],
    ) -> Result<AnnouncedChange, NamesError> {
        let Some(running) = self.running_for(repository) else { return Ok(AnnouncedChange::default()) };
        if running.locator.replicas().is_leaving() {
            return Err(NamesError::Leaving);
        }
        running.names.before_change(repository, names).await.map(AnnouncedChange::new)
    }

    async fn reserve(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        image: &Digest,
    ) -> Result<AnnouncedChange, NamesError> {
        match self.connection.running() {
            Some(running)
                if running.peers.sharing.is_shared(repository) && !self.connection.settings.is_agent =>
            {
                running.majority.reserve(repository, tag, image).await.map(AnnouncedChange::new)
            }
            None if self.connection.is_reconnecting() => Err(NamesError::Reconnecting),
            _ => Ok(AnnouncedChange::default()),
        }
    }

    async fn pushed(&self, repository: &RepositoryName) -> Result<Copies, NamesError> {
        // Outlast a reconnection, because not every client repeats a push that is refused.
        for _ in 0..RECONNECTION_POLLS {
            match self.on_change(repository, true).await {
                Err(NamesError::Reconnecting) => {
                    self.connection.runtime.clock.sleep(RECONNECTION_PAUSE).await
                }
                result => return result,
            }
        }
        Err(NamesError::Reconnecting)
    }

    async fn deleted(&self, repository: &RepositoryName) -> Result<(), NamesError> {
        self.on_change(repository, false).await.map(drop)
    }

    fn is_spread(&self, repository: &RepositoryName) -> bool {
        self.connection.running().is_some_and(|running| running.locator.replicas().is_spread(repository))
    }

    async fn confirm_absent(
        &self,
        repository: &RepositoryName,
        missing: Missing<'_>,
    ) -> Result<(), NamesError> {
        let Some(running) = self.connected_for(repository)? else { return Ok(()) };
        running.names.confirm_absent(repository, missing).await
    }

    fn confirm_catalog(&self) -> Result<Freshness, NamesError> {
        match self.connection.running() {
            // See `unless_agent`.
            _ if self.connection.settings.is_agent => Ok(Freshness::Current),
            Some(running) => running.peers.confirm_catalog(),
            None if self.connection.is_reconnecting() => Err(NamesError::Reconnecting),
            None => Ok(Freshness::Current),
        }
    }

    fn is_one_of_two(&self) -> bool {
        self.connection.running().is_some_and(|running| running.peers.only_partner().is_some())
    }

    fn goes_on_alone(&self) -> bool {
        self.connection.running().is_some_and(|running| running.pair.goes_on_alone())
    }

    async fn links(&self, digest: &Digest, repository: Option<&RepositoryName>) -> Vec<BlobLink> {
        match self.connection.running() {
            Some(running) if repository.is_none_or(|name| running.peers.sharing.is_shared(name)) => {
                running.names.links(digest, repository).await
            }
            _ => Vec::new(),
        }
    }

    async fn manifests_elsewhere(&self, repository: &RepositoryName) -> Result<Vec<Digest>, NamesError> {
        let Some(running) = self.connected_for(repository)? else { return Ok(Vec::new()) };
        running.names.manifests_elsewhere(repository).await
    }

    async fn stored_elsewhere(
        &self,
        repository: &RepositoryName,
        kind: ReferenceKind,
    ) -> Result<Vec<Digest>, NamesError> {
        let Some(running) = self.connected_for(repository)? else { return Ok(Vec::new()) };
        running.names.stored_elsewhere(repository, kind).await
    }

    async fn survey(&self) -> Survey {
        let Some(running) = self.connection.running() else {
            let mut survey = Survey::default();
            if self.connection.is_reconnecting() {
                survey.left_out.push(("the other members".to_owned(), NamesError::Reconnecting.to_string()));
            }
            return survey;
        };
        running.survey().await
    }

    fn has_replica(&self, repository: &RepositoryName) -> bool {
        self.connection.running().is_none_or(|running| running.locator.has_replica(repository))
    }

    fn may_prune(&self, repository: &RepositoryName, pusher: Option<NodeId>) -> bool {
        match self.connection.running() {
            Some(running) => running.locator.may_prune(repository, pusher),
            None => !self.connection.is_reconnecting(),
        }
    }

    async fn replica_holders(&self, repository: &RepositoryName) -> Vec<NodeId> {
        let Some(running) = self.running_for(repository) else { return Vec::new() };
        running.locator.replica_holders(repository).await
    }

    fn leaves_retention_to_others(&self, repository: &RepositoryName) -> bool {
        self.running_for(repository).is_some_and(|running| running.peers.is_cache())
    }

    fn mirrors_of(&self, repository: &RepositoryName) -> Vec<NodeId> {
        self.connection.running().map(|running| running.peers.mirrors_of(repository)).unwrap_or_default()
    }

    async fn latest_build(&self, repository: &RepositoryName, tag: &Tag) -> Result<LatestBuild, Error> {
        let Some(running) = self.running_for(repository) else { return Ok(LatestBuild::None) };
        running.builds.latest(repository, tag).await
    }

    async fn gather_referrers(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
    ) -> Checked<Result<(), Error>> {
        let gathered = match self.connected_for(repository) {
            Ok(Some(running)) => running.names.gather_referrers(repository, subject).await,
            Ok(None) => Checked::current(Ok(())),
            Err(why) => Checked::new(Ok(()), Err(why.into())),
        };
        self.unless_agent(gathered)
    }
}
