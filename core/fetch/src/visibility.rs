//! Finds out which mirrored repositories can only be read with the credentials of this node. The swarm (the group of
//! nodes that this node shares images with) treats those repositories as private.
//!
//! Many nodes log in only for a higher rate limit, so the registry is asked whether it shows a repository to anonymous
//! callers too. The repository counts as private until the registry has confirmed anonymous access.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use dockless_local::LocalStorage;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::{Lru, SingleFlight, timeout};
use futures_util::FutureExt as _;
use tokio::sync::Semaphore;

use crate::source::Source;
use crate::sources::Sources;

/// The maximum number of remembered answers, about 150 bytes each.
const REPOSITORIES_MAX: usize = 20_000;

/// The minimum time between two checks of a repository, so that the manifests of one pull cause only one check.
const CHECK_HOLDS: Duration = Duration::from_secs(10);

/// The time limit for a check, which a pull may wait for.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// The maximum number of checks in the background. Without a limit, listing the repositories would start a check for
/// each repository.
const BACKGROUND_MAX: usize = 4;

/// The answers of upstream registries to anonymous requests.
pub struct Visibilities {
    local: Arc<LocalStorage>,
    sources: Arc<Sources>,
    known: ArcSwap<Lru<RepositoryName, Visibility>>,
    under_way: SingleFlight<RepositoryName, ()>,
    background: Arc<Semaphore>,
}

#[derive(Clone, Copy)]
struct Visibility {
    /// `None` if the registry has never answered.
    is_public: Option<bool>,
    checked_at: Duration,
}

impl Visibilities {
    /// Clears the cached answers.
    pub(crate) fn forget(&self) {
        self.known.store(Arc::new(Lru::new(REPOSITORIES_MAX)));
    }

    pub(crate) fn new(local: Arc<LocalStorage>, sources: Arc<Sources>) -> Self {
        let known = ArcSwap::from_pointee(Lru::new(REPOSITORIES_MAX));
        let background = Arc::new(Semaphore::new(BACKGROUND_MAX));
        Self { local, sources, known, under_way: SingleFlight::default(), background }
    }

    fn is_public(&self, repository: &RepositoryName) -> Option<bool> {
        self.known.load().get(repository)?.is_public
    }

    /// Whether a mirrored repository is private. A stored repository without an answer yet counts as private, and is
    /// checked in the background.
    pub fn is_private(self: &Arc<Self>, repository: &RepositoryName) -> bool {
        if self.upstream_with_credentials(repository).is_none() {
            return false;
        }
        if let Some(is_public) = self.is_public(repository) {
            return !is_public;
        }
        if self.local.view().is_ok_and(|view| matches!(view.repository_exists(repository), Ok(false))) {
            return false;
        }
        if let Ok(permit) = self.background.clone().try_acquire_owned() {
            let this = self.clone();
            let repository = repository.clone();
            self.local.runtime.spawn("visibility of a copy", async move {
                this.check(&repository, None).await;
                drop(permit);
            });
        }
        true
    }

    /// Asks the upstream registry whether a repository is public, if a check is due. `new` is the manifest that was
    /// just fetched from the repository, if any.
    pub async fn check(self: &Arc<Self>, repository: &RepositoryName, new: Option<&Digest>) {
        let Some(manifest) = self.manifest_to_check(repository, new) else { return };
        let this = self.clone();
        let name = repository.clone();
        let check = async move {
            let Some(source) = this.upstream_with_credentials(&name) else { return };
            let Some(upstream) = source.upstream() else { return };
            let clock = &*this.local.runtime.clock;
            let answer = timeout(clock, ANSWER_MAX, upstream.is_public(&name, &manifest)).await;
            let before = this.is_public(&name);
            let is_public = answer.ok().and_then(Result::ok).or(before);
            if is_public == Some(false) && before != is_public {
                tracing::info!(repository = %name, "the upstream registry requires a login for this repository; the swarm treats it as private");
            }
            this.known.load().insert(name, Visibility { is_public, checked_at: clock.monotonic() });
        };
        self.under_way.join(repository.clone(), || check.boxed()).await;
    }

    /// The manifest to request anonymously; `None` if no check is due.
    fn manifest_to_check(&self, repository: &RepositoryName, new: Option<&Digest>) -> Option<Digest> {
        self.upstream_with_credentials(repository)?;
        if let Some(known) = self.known.load().get(repository) {
            let is_recent = self.local.runtime.clock.monotonic() < known.checked_at + CHECK_HOLDS;
            let is_still_valid = known.is_public.is_some() && new.is_none();
            if is_recent || is_still_valid {
                return None;
            }
        }
        let view = self.local.view().ok()?;
        // Visibility matters only in a swarm.
        let Ok(Some(_)) = view.member() else { return None };
        if let Some(new) = new {
            return Some(new.clone());
        }
        // Prefer a tagged manifest: registries delete untagged manifests, and a deleted manifest would look like denied
        // access.
        if let Ok(mut tags) = view.tags(repository, None, 1)
            && let Some((_, digest)) = tags.pop()
        {
            return Some(digest);
        }
        view.manifests(repository, None, 1).ok()?.pop()
    }

    fn upstream_with_credentials(&self, repository: &RepositoryName) -> Option<Arc<dyn Source>> {
        let source = self.sources.upstream_of(repository)?.source.clone();
        source.upstream()?.may_be_private().then_some(source)
    }
}
