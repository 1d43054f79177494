//! Image lists for callers that cannot wait long. podman may take half a minute for a few hundred images.

use std::sync::Arc;
use std::time::Duration;

use dockless_fetch::SourceError;
use dockless_runtime::{BoxFuture, Runtime, timeout};
use futures_util::future::{FutureExt as _, Shared};
use parking_lot::Mutex;

use super::driver::{Driver, Image};

/// How long to wait for a new list before using the previous one: less than the registry waits for a source.
const WAIT_MAX: Duration = Duration::from_secs(4);

/// The maximum age of a list that is only used for the spelling of names.
const RECENT_MAX: Duration = Duration::from_secs(60);

type Listed = Result<Arc<[Image]>, SourceError>;
type Listing = Shared<BoxFuture<'static, Listed>>;

/// The image lists of one engine.
#[derive(Clone)]
pub(super) struct Lists {
    runtime: Runtime,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// A slow request for a list. Later callers wait for the same one.
    late: Option<Listing>,
    last: Option<CachedList>,
    /// A refresh in the background.
    refreshing: Option<Listing>,
}

/// A list from an engine.
#[derive(Clone)]
struct CachedList {
    /// The description of the engine.
    engine: String,
    images: Arc<[Image]>,
    /// Its time, by the runtime's clock.
    at: Duration,
}

/// The images that are known within the time limit.
pub(super) struct List {
    /// `None` until the first list is complete.
    pub(super) known: Option<Arc<[Image]>>,
    /// Why the list is outdated, if it is.
    pub(super) late: Option<String>,
}

impl List {
    /// The images.
    ///
    /// # Errors
    /// [`SourceError::Refused`] if none are known yet.
    pub(super) fn images(self) -> Result<Arc<[Image]>, SourceError> {
        self.known.ok_or_else(|| SourceError::Refused(self.late.unwrap_or_default()))
    }
}

impl Lists {
    pub(super) fn new(runtime: Runtime) -> Self {
        Self { runtime, state: Arc::default() }
    }

    /// All images that have a name: the current ones, or those of the last list if the engine is slow.
    ///
    /// # Errors
    /// [`SourceError`] of the engine.
    pub(super) async fn list(&self, driver: &Arc<dyn Driver>) -> Result<List, SourceError> {
        let late = self.state.lock().late.clone().filter(|late| late.peek().is_none());
        let listing = late.unwrap_or_else(|| self.begin(driver));
        if let Ok(listed) = timeout(&*self.runtime.clock, WAIT_MAX, listing.clone()).await {
            return Ok(List { known: Some(listed?), late: None });
        }
        let mut state = self.state.lock();
        state.late = Some(listing);
        let engine = &driver.traits().description;
        let known = state.last.as_ref().filter(|last| last.engine == *engine).map(|last| last.images.clone());
        let shown =
            if known.is_some() { "lists show an earlier state" } else { "lists leave them out until then" };
        let late = format!("it takes more than {} s to list its images: {shown}", WAIT_MAX.as_secs());
        Ok(List { known, late: Some(late) })
    }

    /// A list that may be some minutes old, without waiting if there is one. So that a lookup for an unknown name is
    /// cheap.
    pub(super) async fn recent(&self, driver: &Arc<dyn Driver>) -> Result<Arc<[Image]>, SourceError> {
        let last = self.state.lock().last.clone().filter(|last| last.engine == driver.traits().description);
        let Some(last) = last else { return self.list(driver).await?.images() };
        let is_refreshing =
            self.state.lock().refreshing.as_ref().is_some_and(|listing| listing.peek().is_none());
        if !is_refreshing && self.runtime.clock.monotonic() >= last.at + RECENT_MAX {
            let listing = self.begin(driver);
            self.state.lock().refreshing = Some(listing);
        }
        Ok(last.images)
    }

    /// Requests a list, in the background even if nobody waits for it.
    fn begin(&self, driver: &Arc<dyn Driver>) -> Listing {
        let (state, driver, clock) = (self.state.clone(), driver.clone(), self.runtime.clock.clone());
        let listing = async move {
            let images: Arc<[Image]> = driver.images().await?.into();
            let engine = driver.traits().description.clone();
            let last = CachedList { engine, images: images.clone(), at: clock.monotonic() };
            state.lock().last = Some(last);
            Ok(images)
        };
        let listing = listing.boxed().shared();
        self.runtime.spawn("list the images of an engine", listing.clone().map(drop));
        listing
    }
}
