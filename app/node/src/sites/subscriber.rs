//! A site fetches the tags of its inventory, the newest first, with the prefetcher that `[[sync]]` uses too.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dockless_config::agent::kept_pattern;
use dockless_config::failure::Failure;
use dockless_meta::LedgerError;
use dockless_oci::{Reference, RepositoryName, Tag};
use dockless_registry::{Error, ImagePattern, Registry, Selection, scan};
use dockless_rest::caches::{Inventory, LACKING_NAMED_MAX, LackingTag, ListedImage, Subscription};
use dockless_runtime::{Runtime, Worker};
use dockless_upstream::{CLUSTER, Members};
use http::HeaderValue;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::inventory::{ImageState, matching_tags};

/// The pause after the first failure to fetch an image. It doubles with each further one.
const RETRY_MIN: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(120);

/// How often a fetched image is looked at again, in case a scrub has removed a damaged layer.
const VERIFY_EVERY: Duration = Duration::from_secs(3600);

/// A tag of the inventory.
struct Wanted {
    image: ListedImage,
    progress: Progress,
    /// When it is looked at next, on the monotonic clock.
    due: Duration,
}

enum Progress {
    Pending,
    Failed { why: String, pause: Duration },
    Complete,
}

struct Repository {
    revision: String,
    tags: BTreeMap<Tag, Wanted>,
}

#[derive(Default)]
struct State {
    version: String,
    listed_ms: Option<u64>,
    problem: Option<String>,
    /// By their names at the servers.
    repositories: BTreeMap<RepositoryName, Repository>,
    /// Whether the cache may have tags that were deleted.
    needs_sweep: bool,
}

pub(super) struct Subscriber {
    runtime: Runtime,
    /// As `agent.keep`.
    texts: Vec<String>,
    /// The same for the names in the cache.
    patterns: Vec<ImagePattern>,
    /// The members of a guest that has a pull token, with that `Authorization`.
    guest: Option<(Arc<Members>, HeaderValue)>,
    state: Mutex<State>,
    has_changed: Arc<Notify>,
    has_caught_up: Arc<Notify>,
}

impl Subscriber {
    pub(super) fn new(
        runtime: Runtime,
        texts: &[String],
        guest: Option<(Arc<Members>, HeaderValue)>,
        has_caught_up: Arc<Notify>,
    ) -> Result<Arc<Self>, Failure> {
        let patterns: Result<_, _> =
            texts.iter().map(|text| kept_pattern(&format!("{CLUSTER}/{text}"))).collect();
        Ok(Arc::new(Self {
            runtime,
            texts: texts.to_vec(),
            patterns: patterns.map_err(|error| Failure::usage(format!("`agent.keep`: {error}")))?,
            guest,
            state: Mutex::default(),
            has_changed: Arc::default(),
            has_caught_up,
        }))
    }

    pub(super) fn protect(&self, registry: &Registry) {
        let pairs = self.patterns.iter().map(|pattern| (pattern.repositories.clone(), pattern.tags.clone()));
        registry.collector().keep_cached(pairs.collect());
    }

    pub(super) fn status(&self) -> Subscription {
        let state = self.state.lock();
        let mut status = Subscription {
            patterns: self.texts.clone(),
            listed_ms: state.listed_ms,
            problem: state.problem.clone(),
            ..Subscription::default()
        };
        let mut lacking = Vec::new();
        for (name, repository) in &state.repositories {
            for (tag, wanted) in &repository.tags {
                status.tags += 1;
                match &wanted.progress {
                    Progress::Complete => {}
                    Progress::Pending => lacking.push((name, tag, None)),
                    Progress::Failed { why, .. } => lacking.push((name, tag, Some(why))),
                }
            }
        }
        // Failures come first.
        lacking.sort_by_key(|(_, _, why)| why.is_none());
        status.lacking = lacking.len() as u64;
        for (name, tag, why) in lacking.into_iter().take(LACKING_NAMED_MAX) {
            status.lacking_tags.push(LackingTag { image: format!("{name}:{tag}"), problem: why.cloned() });
        }
        if status.listed_ms.is_some() && status.tags == 0 && status.problem.is_none() {
            status.problem = Some("no tag matches that this node may pull".to_owned());
        }
        status
    }

    pub(super) fn revisions(&self) -> BTreeMap<RepositoryName, String> {
        let state = self.state.lock();
        state.repositories.iter().map(|(name, known)| (name.clone(), known.revision.clone())).collect()
    }

    pub(super) fn note_failure(&self, why: String) {
        self.state.lock().problem = Some(why);
    }

    /// Returns false if the inventory has changed.
    pub(super) fn confirm(&self, inventory: &Inventory) -> bool {
        let mut state = self.state.lock();
        let is_same = state.version == inventory.version;
        if is_same {
            state.listed_ms = Some(inventory.listed_ms);
            state.problem.clone_from(&inventory.problem);
        }
        is_same
    }

    /// Takes an inventory with the changes since [`Subscriber::revisions`].
    pub(super) fn update(&self, inventory: Inventory) {
        let mut state = self.state.lock();
        let mut before = std::mem::take(&mut state.repositories);
        for (name, listing) in inventory.repositories {
            let known = before.remove(&name);
            let Some(listing) = listing else {
                state.repositories.extend(known.map(|known| (name, known)));
                continue;
            };
            let mut known_tags = known.map(|known| known.tags).unwrap_or_default();
            let mut tags = BTreeMap::new();
            for (tag, image) in listing.tags {
                let unchanged = known_tags.remove(&tag).filter(|wanted| wanted.image == image);
                let new = || Wanted { image, progress: Progress::Pending, due: Duration::ZERO };
                tags.insert(tag, unchanged.unwrap_or_else(new));
            }
            state.repositories.insert(name, Repository { revision: listing.revision, tags });
        }
        state.version = inventory.version;
        state.listed_ms = Some(inventory.listed_ms);
        state.problem = inventory.problem;
        state.needs_sweep = true;
        self.has_changed.notify_one();
    }

    pub(super) async fn run(self: Arc<Self>, registry: Registry) {
        let mut worker = Worker::every(&self.runtime, "fetching subscribed images", RETRY_MIN)
            .woken_by(self.has_changed.clone());
        while worker.next_round().await {
            let mut has_news = false;
            loop {
                let due = self.due();
                if due.is_empty() {
                    break;
                }
                let version = self.state.lock().version.clone();
                for (name, tag, image) in due {
                    let fetched = Box::pin(self.fetch(&registry, &name, &tag, &image)).await;
                    has_news |= self.note_result(&name, &tag, &image, fetched);
                    // A new push does not wait behind the older tags.
                    if self.state.lock().version != version {
                        break;
                    }
                }
            }
            if has_news {
                self.has_caught_up.notify_one();
            }
            if std::mem::take(&mut self.state.lock().needs_sweep) {
                let swept = Box::pin(self.drop_deleted_tags(&registry)).await;
                self.state.lock().needs_sweep |= swept.is_err();
            }
        }
    }

    /// The tags to look at now, the newest first.
    fn due(&self) -> Vec<(RepositoryName, Tag, ListedImage)> {
        let now = self.runtime.clock.monotonic();
        let mut due = Vec::new();
        for (name, repository) in &self.state.lock().repositories {
            let tags = repository.tags.iter().filter(|(_, wanted)| wanted.due <= now);
            due.extend(tags.map(|(tag, wanted)| (name.clone(), tag.clone(), wanted.image.clone())));
        }
        due.sort_by_key(|(_, _, image)| std::cmp::Reverse(image.tagged_ms));
        due
    }

    /// Returns whether the tag has just become complete.
    fn note_result(
        &self,
        name: &RepositoryName,
        tag: &Tag,
        image: &ListedImage,
        result: Result<(), Error>,
    ) -> bool {
        let now = self.runtime.clock.monotonic();
        let mut state = self.state.lock();
        let wanted = state.repositories.get_mut(name).and_then(|repository| repository.tags.get_mut(tag));
        let Some(wanted) = wanted.filter(|wanted| wanted.image == *image) else { return false };
        let Err(error) = result else {
            wanted.due = now + VERIFY_EVERY;
            return !matches!(
                std::mem::replace(&mut wanted.progress, Progress::Complete),
                Progress::Complete
            );
        };
        let pause = match wanted.progress {
            Progress::Failed { pause, .. } => (pause * 2).min(RETRY_MAX),
            Progress::Pending | Progress::Complete => RETRY_MIN,
        };
        tracing::debug!(repository = %name, %tag, %error, "fetching a subscribed image failed; retrying");
        wanted.due = now + pause;
        wanted.progress = Progress::Failed { why: error.to_string(), pause };
        false
    }

    async fn fetch(
        &self,
        registry: &Registry,
        name: &RepositoryName,
        tag: &Tag,
        image: &ListedImage,
    ) -> Result<(), Error> {
        let copy = RepositoryName::parse(&format!("{CLUSTER}/{name}"))
            .map_err(|_| Error::Denied("its name is too long for a cache".to_owned()))?;
        let here = self.state_of(registry, &copy, tag, image).await?;
        if here.is_some_and(|here| here.is_whole && here.fingerprint == image.fingerprint) {
            return Ok(());
        }
        self.log_in(&copy);
        let selection = Selection { platforms: Vec::new(), referrers: true };
        let bytes = registry.prefetcher().prefetch(&copy, &Reference::Tag(tag.clone()), &selection).await?;
        // The fingerprints may still differ, because a referrer that was deleted stays in the cache.
        match self.state_of(registry, &copy, tag, image).await? {
            Some(here) if here.is_whole => {
                tracing::info!(repository = %name, %tag, bytes, "fetched a subscribed image");
                Ok(())
            }
            Some(_) => Err(Error::Unavailable("a part of it could not be stored".to_owned())),
            None => Err(Error::Unavailable("the tag is moving to another image".to_owned())),
        }
    }

    /// `None` unless the cached tag points to this image.
    async fn state_of(
        &self,
        registry: &Registry,
        copy: &RepositoryName,
        tag: &Tag,
        image: &ListedImage,
    ) -> Result<Option<ImageState>, Error> {
        let view = registry.stored().view()?;
        let (copy, tag, digest) = (copy.clone(), tag.clone(), image.digest.clone());
        let read = move || -> Result<_, LedgerError> {
            if view.tag(&copy, &tag)?.as_ref() != Some(&digest) {
                return Ok(None);
            }
            ImageState::read(&view, &copy, &digest).map(Some)
        };
        Ok(self.runtime.blocking("check a subscribed image", read).await??)
    }

    /// Lets a guest use its pull token for a repository.
    fn log_in(&self, copy: &RepositoryName) {
        if let Some((members, login)) = &self.guest {
            members.note_login(copy, login);
        }
    }

    /// Looks up the kept tags that the inventory lacks. A lookup deletes a tag once the servers confirm that it is gone,
    /// and its image can then be evicted.
    async fn drop_deleted_tags(&self, registry: &Registry) -> Result<(), Error> {
        let (view, patterns) = (registry.stored().view()?, self.patterns.clone());
        let read = move || -> Result<_, LedgerError> {
            let mut kept = Vec::new();
            for copy in scan(|after, limit| view.repositories(after.map(RepositoryName::as_str), limit)) {
                let copy = copy?;
                if patterns.iter().any(|pattern| pattern.repositories.matches(copy.as_str())) {
                    kept.extend(
                        matching_tags(&view, &copy, &patterns)?
                            .into_iter()
                            .map(|(tag, _)| (copy.clone(), tag)),
                    );
                }
            }
            Ok(kept)
        };
        for (copy, tag) in self.runtime.blocking("list kept tags", read).await?? {
            if self.is_listed(&copy, &tag) {
                continue;
            }
            self.log_in(&copy);
            match registry.prefetcher().plan_image(&copy, &Reference::Tag(tag), &Selection::default()).await {
                Ok(_) | Err(Error::ManifestUnknown | Error::NameUnknown | Error::Denied(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn is_listed(&self, copy: &RepositoryName, tag: &Tag) -> bool {
        let name = copy.as_str().strip_prefix(CLUSTER).and_then(|name| name.strip_prefix('/'));
        let Some(name) = name.and_then(|name| RepositoryName::parse(name).ok()) else { return false };
        self.state.lock().repositories.get(&name).is_some_and(|repository| repository.tags.contains_key(tag))
    }
}
