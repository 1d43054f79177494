//! The sources of a node: the container engines, other nodes and registries from which it can fetch content. For each
//! source, the node tracks its health and which content it is known to lack.

pub(crate) mod absence;
pub(crate) mod health;
pub(crate) mod replace;
pub(crate) mod report;
pub(crate) mod selection;
pub(crate) mod tracked;

use std::sync::Arc;

use arc_swap::ArcSwap;
use dockless_local::{Error, Origin};
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::{Clock, MetricRegistry};

use crate::source::{RequestContext, Source, SourceError, SourceKind, Swept, UpstreamName};
use crate::sources::tracked::{Answers, TrackedSource};

/// The sources of a node, in the configured order. Other code refers to a source by its position, so a source keeps its
/// position when the list changes.
pub struct Sources {
    list: ArcSwap<Arc<[Arc<TrackedSource>]>>,
    /// The metric that counts the answers of each source.
    answers: Answers,
    clock: Arc<dyn Clock>,
}

impl Sources {
    pub(crate) fn new(
        sources: Vec<Arc<dyn Source>>,
        clock: Arc<dyn Clock>,
        metrics: &MetricRegistry,
    ) -> Self {
        let answers = Answers::default();
        metrics.register("source_answers", "Answers of sources, by what they said", answers.clone());
        let list = sources.into_iter().map(|source| TrackedSource::new(source, answers.clone())).collect();
        Self { list: ArcSwap::from_pointee(list), answers, clock }
    }

    pub(crate) fn all(&self) -> Arc<[Arc<TrackedSource>]> {
        Arc::clone(&**self.list.load())
    }

    /// Whether a source restricts access. If so, requests of different users do not share one lookup.
    pub fn is_private(&self) -> bool {
        self.list.load().iter().any(|tracked| tracked.source.is_private())
    }

    /// What all sources have [left in place](Source::left_in_place).
    ///
    /// # Errors
    /// The error of the first source that fails.
    pub async fn left_in_place(&self) -> Result<crate::LeftInPlace, SourceError> {
        let mut all = crate::LeftInPlace::default();
        for tracked in self.all().iter() {
            let left = tracked.source.left_in_place().await?;
            all.repositories.extend(left.repositories);
            all.has_layers |= left.has_layers;
        }
        Ok(all)
    }

    /// Lets each source [sweep](Source::sweep) away the files of deleted images.
    ///
    /// # Errors
    /// The error of the first source that fails.
    pub async fn sweep(&self) -> Result<Swept, SourceError> {
        let mut all = Swept::default();
        for tracked in self.all().iter() {
            let swept = tracked.source.sweep().await?;
            all.files += swept.files;
            all.bytes += swept.bytes;
        }
        Ok(all)
    }

    /// Whether a source [hands over](Source::hands_over) a repository.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if a source cannot tell.
    pub async fn hand_over(&self, repository: &RepositoryName) -> Result<bool, Error> {
        for tracked in self.all().iter().filter(|tracked| tracked.source.is_present()) {
            let answer = tracked.source.hands_over(repository).await;
            if answer.map_err(|error| unknown_owner(tracked, repository.as_str(), &error))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether a source [hands over](Source::hands_over_below) a repository below `namespace/`.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if a source cannot tell.
    pub async fn hand_over_below(&self, namespace: &str) -> Result<bool, Error> {
        for tracked in self.all().iter().filter(|tracked| tracked.source.is_present()) {
            let answer = tracked.source.hands_over_below(namespace).await;
            if answer.map_err(|error| unknown_owner(tracked, namespace, &error))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether there are no sources.
    pub fn is_empty(&self) -> bool {
        !self.list.load().iter().any(|tracked| tracked.source.is_present())
    }

    /// The sources that may have content of a repository, in the order of their kinds.
    pub fn of(&self, repository: &RepositoryName) -> Vec<Arc<dyn Source>> {
        let all = self.all();
        let mut sources: Vec<_> = all.iter().filter(|tracked| tracked.is_asked_about(repository)).collect();
        sources.sort_by_key(|tracked| tracked.traits.kind);
        sources.into_iter().map(|tracked| tracked.source.clone()).collect()
    }

    /// Converts the position of the source that sent a blob into the blob's origin.
    ///
    /// Several fetchers, each with its own list of sources, can share one download. So `source` may be a position in
    /// another list. If the position is beyond the end of this list, the blob counts as stored on this node.
    pub fn origin_of_blob(&self, source: usize) -> Origin {
        if source < self.list.load().len() { Origin::Source(source) } else { Origin::Store }
    }

    /// Whether the source at this position represents the other nodes of a swarm (a group of nodes that share images).
    pub fn is_member(&self, source: usize) -> bool {
        self.list.load()[source].traits.kind == SourceKind::Member
    }

    /// The upstream registry that this repository mirrors.
    pub(crate) fn upstream_of(&self, repository: &RepositoryName) -> Option<Arc<TrackedSource>> {
        let owns = |tracked: &&Arc<TrackedSource>| {
            tracked.source.upstream().is_some_and(|upstream| upstream.owns(repository))
        };
        self.list.load().iter().find(owns).cloned()
    }

    /// Whether the repository mirrors an upstream registry.
    pub fn is_mirrored(&self, repository: &RepositoryName) -> bool {
        self.upstream_of(repository).is_some()
    }

    /// Whether the repository mirrors an upstream registry that has lately answered in time.
    pub fn has_working_upstream(&self, repository: &RepositoryName) -> bool {
        let now = self.clock.monotonic();
        self.upstream_of(repository).is_some_and(|tracked| tracked.health.lock().is_reliable(now))
    }

    /// Whether both repositories mirror one registry, which confirms that `repository` has a blob. Only then may the blob
    /// be taken from `other`: anybody can publish a manifest that names a private layer.
    pub async fn shares_blob(
        &self,
        repository: &RepositoryName,
        other: &RepositoryName,
        digest: &Digest,
    ) -> bool {
        let Some(tracked) = self.upstream_of(repository) else { return false };
        let Some(upstream) = tracked.source.upstream() else { return false };
        upstream.owns(other) && upstream.has_blob(repository, digest).await
    }

    /// The mirrored repository that a client's request may refer to. A registry that the client names by its host takes
    /// precedence over the default registry for names without a host.
    pub fn upstream_name(&self, context: &RequestContext) -> Option<UpstreamName> {
        let sources = self.list.load();
        let upstreams = sources.iter().filter_map(|tracked| tracked.source.upstream());
        let mut names: Vec<UpstreamName> = upstreams.filter_map(|upstream| upstream.named(context)).collect();
        names.sort_by_key(|name| !name.explicit);
        names.into_iter().next()
    }

    pub fn upstream_names(&self) -> Vec<String> {
        let sources = self.list.load();
        let upstreams = sources.iter().filter(|tracked| tracked.source.upstream().is_some());
        upstreams.map(|tracked| tracked.traits.label.clone()).collect()
    }

    /// The names of the mirrored registries whose content may need this node's login.
    pub(crate) fn upstreams_with_login(&self) -> Vec<String> {
        let mut sources = self.all().to_vec();
        sources.retain(|tracked| tracked.source.upstream().is_some_and(|upstream| upstream.may_be_private()));
        sources.iter().map(|tracked| tracked.traits.label.clone()).collect()
    }

    /// The names of the sources, in their order.
    pub fn labels(&self) -> Vec<String> {
        self.list.load().iter().map(|tracked| tracked.traits.label.clone()).collect()
    }
}

fn unknown_owner(tracked: &TrackedSource, name: &str, error: &SourceError) -> Error {
    Error::Unavailable(format!("cannot ask {} whether it has {name}: {error}", tracked.traits.label))
}
