//! Syncs the data of an upload while more arrives, so that the disk and the network work at the same time.

use std::io;
use std::sync::Arc;

use dockless_runtime::{DiskFile, SideJob};

use crate::filesystem::context::Context;
use crate::upload::UploadId;

/// A sync begins after this many bytes. Each one also flushes the disk's own cache, which takes some milliseconds.
const SYNC_EVERY_BYTES: u64 = 8 << 20;

/// The syncs in the background of one upload. Nothing counts as durable because of them: they only leave less work for
/// the sync that an upload waits for.
#[derive(Default)]
pub(super) struct EarlySync {
    running: Option<SideJob<io::Result<()>>>,
    /// The bytes that were written since the last sync began.
    unsynced_bytes: u64,
}

impl EarlySync {
    /// Counts written bytes, and begins a sync if one is due. Fails if an earlier one has failed.
    pub(super) fn wrote(
        &mut self,
        context: &Context,
        id: &UploadId,
        data: &Arc<dyn DiskFile>,
        bytes: u64,
    ) -> io::Result<()> {
        self.unsynced_bytes += bytes;
        let is_busy = self.running.as_ref().is_some_and(|running| !running.has_ended());
        // A fast disk needs no head start, and its direct writes leave nothing to write back.
        if self.unsynced_bytes < SYNC_EVERY_BYTES || is_busy || context.direct_io.is_fast() {
            return Ok(());
        }
        self.finish()?;
        let data = data.clone();
        let disk = context.runtime.disk.clone();
        let state_file = context.layout.state(id);
        // The kernel reports a failure only once, so a restarted node must not find this upload.
        let sync = move || data.sync_data().inspect_err(|_| drop(disk.remove(&state_file)));
        self.running = Some(SideJob::start(&context.runtime, "sync an upload", sync));
        Ok(())
    }

    /// Waits for the running sync. Call this before any other sync of the data, which would not report its failure.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        self.unsynced_bytes = 0;
        self.running.take().map_or(Ok(()), |running| running.join().map_err(io::Error::other)?)
    }
}
