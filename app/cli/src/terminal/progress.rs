//! A progress bar. Not shown if standard error is not a terminal.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dockless_runtime::{Runtime, timeout};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::output::visible;

/// How often the bar is updated during a copy.
pub(crate) const DRAW_EVERY: Duration = Duration::from_millis(100);

/// The progress of copying, in bytes.
pub(crate) struct CopyBar(ProgressBar);

impl CopyBar {
    /// Creates a progress bar for this number of bytes.
    pub(crate) fn of(bytes: u64) -> Self {
        let bar = ProgressBar::with_draw_target(Some(bytes), ProgressDrawTarget::stderr());
        let template = "{bar:30} {bytes}/{total_bytes} {bytes_per_sec} {eta} {wide_msg}";
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style.progress_chars("=> "));
        }
        Self(bar)
    }

    /// Creates a progress bar that counts something else.
    pub(crate) fn of_items(items: &str) -> Self {
        let progress = Self::of(0);
        if let Ok(style) =
            ProgressStyle::with_template(&format!("{{bar:30}} {{pos}}/{{len}} {items} {{elapsed}}"))
        {
            progress.0.set_style(style.progress_chars("=> "));
        }
        progress
    }

    /// Creates a line that shows only the text of [`CopyBar::begin`].
    pub(crate) fn of_text() -> Self {
        let progress = Self::of(0);
        if let Ok(style) = ProgressStyle::with_template("{elapsed} {wide_msg}") {
            progress.0.set_style(style);
        }
        progress
    }

    /// Sets the progress of work whose total is still growing.
    pub(crate) fn set(&self, done: u64, total: u64) {
        self.0.set_length(total);
        self.0.set_position(done);
    }

    /// Adds the bytes that a copier sends while it does some work.
    pub(crate) async fn follow<T>(
        &self,
        copied: &dockless_sync::CopyProgress,
        mut work: impl Future<Output = T> + Unpin,
    ) -> T {
        let (clock, mut shown) = (Runtime::real().clock, copied.sent.load(Ordering::Relaxed));
        loop {
            let (result, sent) =
                (timeout(&*clock, DRAW_EVERY, &mut work).await, copied.sent.load(Ordering::Relaxed));
            self.add(sent - std::mem::replace(&mut shown, sent));
            if let Ok(result) = result {
                return result;
            }
        }
    }

    /// Lets `print` write lines above the bar.
    pub(crate) fn above<T>(&self, print: impl FnOnce() -> T) -> T {
        self.0.suspend(print)
    }

    /// Shows the name of the content that is being copied.
    pub(crate) fn begin(&self, what: impl Into<String>) {
        self.0.set_message(visible(&what.into()));
    }

    /// Adds completed bytes, whether or not they had to be copied.
    pub(crate) fn add(&self, bytes: u64) {
        self.0.inc(bytes);
    }
}

impl Drop for CopyBar {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
