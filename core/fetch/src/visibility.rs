//! Finds out which cached repositories can only be read with the credentials of this node. No wildcard publishes them,
//! and the swarm (the group of nodes that this node shares images with) treats them as private.
//!
//! Many nodes log in only for a higher rate limit, so the registry is asked whether it shows a repository to anonymous
//! callers too. The repository counts as private until the registry has confirmed that. The ledger has the answer before
//! it has the repository's first manifest, so the answer outlasts restarts, outages, and the removal of the login or of
//! the upstream.

mod rows;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use dockless_access::PrivateCaches;
use dockless_local::{Error, LocalStorage};
use dockless_oci::{Digest, Reference, RepositoryName};
use dockless_runtime::{Lru, SingleFlight, timeout};
use futures_util::FutureExt as _;
use tokio::sync::Semaphore;

use crate::source::Source;
use crate::sources::Sources;

/// The maximum number of remembered answers, about 250 bytes each.
const REPOSITORIES_MAX: usize = 20_000;

/// The minimum time between two checks of a repository, so that the manifests of one pull cause only one check.
const CHECK_HOLDS: Duration = Duration::from_secs(10);

/// The time limit for a check, which a pull may wait for.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// The maximum number of checks in the background. Without a limit, listing the repositories would start a check for
/// each repository.
const BACKGROUND_MAX: usize = 4;

/// The pause before the cache is reviewed again after that failed, as on a full disk or without a quorum.
const REVIEW_AGAIN_AFTER: Duration = Duration::from_secs(30);

/// The answers of upstream registries to anonymous requests.
pub struct Visibilities {
    local: Arc<LocalStorage>,
    sources: Arc<Sources>,
    checks: ArcSwap<Lru<RepositoryName, Check>>,
    under_way: SingleFlight<(RepositoryName, Option<Reference>), ()>,
    background: Arc<Semaphore>,
    was_reviewed: AtomicBool,
}

/// The latest check of a repository.
#[derive(Clone)]
struct Check {
    /// `None` if the registry has never answered.
    is_public: Option<bool>,
    manifest: Option<Reference>,
    at: Duration,
}

impl Visibilities {
    pub(crate) fn new(local: Arc<LocalStorage>, sources: Arc<Sources>) -> Self {
        Self {
            local,
            sources,
            checks: ArcSwap::from_pointee(Lru::new(REPOSITORIES_MAX)),
            under_way: SingleFlight::default(),
            background: Arc::new(Semaphore::new(BACKGROUND_MAX)),
            was_reviewed: AtomicBool::new(false),
        }
    }

    /// Called whenever the upstreams are set. If they `have_changed`, the answers in memory came from another address or
    /// for other credentials.
    pub(crate) fn on_upstreams(self: &Arc<Self>, have_changed: bool) {
        if have_changed {
            self.checks.store(Arc::new(Lru::new(REPOSITORIES_MAX)));
        }
        if self.was_reviewed.swap(true, Ordering::Relaxed) && !have_changed {
            return;
        }
        let names = self.sources.upstreams_with_login();
        if names.is_empty() {
            return;
        }
        let this = Arc::downgrade(self);
        let mut worker = self.local.worker("finding private repositories in the cache", REVIEW_AGAIN_AFTER);
        self.local.runtime.spawn("review the visibility of the cache", async move {
            while worker.next_round().await
                && let Some(this) = this.upgrade()
                && let Err(error) = this.review(&names).await
            {
                worker.record(&this.local.ignoring_outage(Err(error)));
            }
        });
    }

    /// Records and checks the repositories below these upstreams that have no row. They were cached before the upstream
    /// had a login, or by a release that kept no rows.
    async fn review(self: &Arc<Self>, upstreams: &[String]) -> Result<(), Error> {
        let (local, upstreams) = (self.local.clone(), upstreams.to_vec());
        let search = move || rows::unrecorded(&local.view()?, &upstreams);
        let unrecorded = self.local.runtime.blocking("find cached repositories", search).await??;
        for repository in &unrecorded {
            rows::write(&self.local, repository, self.is_public(repository) == Some(true)).await?;
        }
        for repository in &unrecorded {
            self.check(repository, None).await;
        }
        Ok(())
    }

    /// What the registry has last said. If the ledger cannot be read, the repository is not public.
    fn is_public(&self, repository: &RepositoryName) -> Option<bool> {
        let checked = self.checks.load().get(repository).and_then(|check| check.is_public);
        let stored = self.local.view().and_then(|view| rows::read(&view, repository.as_str()));
        match stored {
            // Another member of the cluster may have asked later than this one.
            Ok(Some(is_public)) if self.is_stored(repository) => Some(is_public && checked != Some(false)),
            // What has left the cache may have become private since.
            Ok(stored) => checked.or(stored.filter(|is_public| !is_public)),
            Err(_) => Some(false),
        }
    }

    fn is_stored(&self, repository: &RepositoryName) -> bool {
        !self.local.view().is_ok_and(|view| matches!(view.repository_exists(repository), Ok(false)))
    }

    /// Whether a repository has come, or would come, with a login that it may need.
    fn needs_login(&self, repository: &RepositoryName) -> bool {
        let source = self.upstream_of(repository);
        match source.as_ref().and_then(|source| source.upstream()) {
            Some(upstream) if upstream.shares_private() => false,
            Some(upstream) if upstream.may_be_private() => self.is_public(repository) != Some(true),
            _ => self.is_public(repository) == Some(false),
        }
    }

    /// Whether a repository is known to be private, or is stored and not known to be public. In the second case it is
    /// checked in the background.
    pub fn is_private(self: &Arc<Self>, repository: &RepositoryName) -> bool {
        if !self.needs_login(repository) {
            return false;
        }
        if self.checks.load().get(repository).is_some_and(|check| check.is_public.is_some()) {
            return true;
        }
        if !self.is_stored(repository) {
            return false;
        }
        if self.upstream_of(repository).is_some()
            && let Ok(permit) = self.background.clone().try_acquire_owned()
        {
            let this = self.clone();
            let repository = repository.clone();
            self.local.runtime.spawn("visibility of a copy", async move {
                this.check(&repository, None).await;
                drop(permit);
            });
        }
        true
    }

    /// Asks the upstream registry about a repository that does not count as public. `wanted` is the manifest that a
    /// client has asked for.
    pub async fn check(self: &Arc<Self>, repository: &RepositoryName, wanted: Option<&Reference>) {
        if self.needs_login(repository) {
            // What is cached must be public, and not only what has the name at the upstream today.
            let manifest =
                self.stored_manifest(repository).map(Reference::Digest).or_else(|| wanted.cloned());
            self.ask(repository, manifest).await;
        }
    }

    /// Asks again before a manifest of the registry is passed on or stored, because the repository may have become
    /// private.
    pub async fn check_new(self: &Arc<Self>, repository: &RepositoryName, new: &Digest) {
        if !self.has_login_for(repository) {
            return;
        }
        // Elsewhere, a repository is checked when a client without a login wants it.
        let is_in_swarm = self.local.view().is_ok_and(|view| matches!(view.member(), Ok(Some(_))));
        if is_in_swarm || self.is_public(repository) == Some(true) {
            self.ask(repository, Some(Reference::Digest(new.clone()))).await;
        }
    }

    /// Asks again before a list of the registry is passed on. Fails if the repository has become private, because the
    /// caller's permission may have rested on the earlier answer.
    pub(crate) async fn check_before_list(
        self: &Arc<Self>,
        repository: &RepositoryName,
    ) -> Result<(), Error> {
        if !self.has_login_for(repository) || self.is_public(repository) != Some(true) {
            return Ok(());
        }
        self.ask(repository, self.stored_manifest(repository).map(Reference::Digest)).await;
        if self.needs_login(repository) {
            return Err(Error::Unavailable(format!(
                "{repository} has become private at its upstream: try again"
            )));
        }
        Ok(())
    }

    /// Records what is known about a repository, before `new` is stored in it.
    pub(crate) async fn record_before(
        self: &Arc<Self>,
        repository: &RepositoryName,
        new: &Digest,
    ) -> Result<(), Error> {
        if !self.has_login_for(repository) {
            return Ok(());
        }
        self.check_new(repository, new).await;
        rows::write(&self.local, repository, self.is_public(repository) == Some(true)).await
    }

    /// Asks the registry for a manifest without credentials, unless a recent check stands for that.
    async fn ask(self: &Arc<Self>, repository: &RepositoryName, manifest: Option<Reference>) {
        let clock = &*self.local.runtime.clock;
        // A refusal of one tag, or of no tag in particular, says little about another.
        let is_enough = |check: Check| {
            let is_like = check.is_public != Some(false)
                || check.manifest == manifest
                || matches!(check.manifest, Some(Reference::Digest(_))) && self.is_stored(repository);
            is_like && clock.monotonic() < check.at + CHECK_HOLDS
        };
        if self.checks.load().get(repository).is_some_and(is_enough) {
            return;
        }
        let key = (repository.clone(), manifest);
        let (this, (name, manifest)) = (self.clone(), key.clone());
        let check = async move {
            let Some(source) = this.upstream_of(&name) else { return };
            let Some(upstream) = source.upstream() else { return };
            let clock = &*this.local.runtime.clock;
            let answer = timeout(clock, ANSWER_MAX, upstream.is_public(&name, manifest.as_ref())).await;
            let answer = answer.ok().and_then(Result::ok);
            let before = this.checks.load().get(&name).and_then(|check| check.is_public);
            let check = Check { is_public: answer.or(before), manifest, at: clock.monotonic() };
            this.checks.load().insert(name.clone(), check);
            // Names that are not cached get no row, or any client could fill the ledger.
            let has_row = || {
                this.local.view().is_ok_and(|view| matches!(rows::read(&view, name.as_str()), Ok(Some(_))))
            };
            if let Some(is_public) = answer
                && (this.is_stored(&name) || has_row())
                && let Err(error) = rows::write(&this.local, &name, is_public).await
            {
                tracing::debug!(repository = %name, %error, "recording the visibility failed; the next check tries again");
            }
        };
        self.under_way.join(key, || check.boxed()).await;
    }

    /// Prefers a tagged manifest: registries delete untagged ones, and a deleted manifest would look like denied access.
    fn stored_manifest(&self, repository: &RepositoryName) -> Option<Digest> {
        let view = self.local.view().ok()?;
        if let Ok(mut tags) = view.tags(repository, None, 1)
            && let Some((_, digest)) = tags.pop()
        {
            return Some(digest);
        }
        view.manifests(repository, None, 1).ok()?.pop()
    }

    fn upstream_of(&self, repository: &RepositoryName) -> Option<Arc<dyn Source>> {
        Some(self.sources.upstream_of(repository)?.source.clone())
    }

    fn has_login_for(&self, repository: &RepositoryName) -> bool {
        let source = self.upstream_of(repository);
        source.as_ref().and_then(|source| source.upstream()).is_some_and(|upstream| upstream.may_be_private())
    }
}

impl PrivateCaches for Visibilities {
    fn is_private(&self, repository: &str) -> bool {
        RepositoryName::parse(repository).is_ok_and(|repository| self.needs_login(&repository))
    }
}
