//! Keeps the span cache out of the page cache, which has the same files decompressed once a container has read them.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dockless_registry::LazyImage;
use dockless_runtime::Runtime;

use crate::system;

/// How long spans stay in the page cache after a read, which is usually one of a burst.
const KEPT_FOR: Duration = Duration::from_secs(2);

/// The files of an image in the span cache.
pub(super) struct SpanFiles {
    runtime: Runtime,
    paths: Vec<PathBuf>,
    is_scheduled: AtomicBool,
}

impl SpanFiles {
    pub(super) fn of(runtime: &Runtime, image: &LazyImage) -> Arc<Self> {
        Arc::new(Self { runtime: runtime.clone(), paths: image.span_files(), is_scheduled: false.into() })
    }

    /// Drops their clean pages after a moment.
    pub(super) fn drop_pages_soon(self: &Arc<Self>) {
        if self.is_scheduled.swap(true, Ordering::Relaxed) {
            return;
        }
        let files = self.clone();
        self.runtime.spawn("drop cached pages", async move {
            let runtime = files.runtime.clone();
            runtime.clock.sleep(KEPT_FOR).await;
            files.is_scheduled.store(false, Ordering::Relaxed);
            let advise = move || files.paths.iter().for_each(|path| system::drop_cached_pages(path));
            let _: Result<(), _> = runtime.blocking("drop cached pages", advise).await;
        });
    }
}
