//! Writes the body of one request to an upload. The writer buffers new bytes while a blocking job writes and hashes the
//! previous bytes.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use dockless_runtime::async_trait;
use tokio::sync::oneshot;

use super::session::Session;
use super::work::WRITE_BYTES;
use crate::error::StoreError;
use crate::filesystem::context::Context;
use crate::upload::{NextUse, UploadWriter};

/// Pieces shorter than this are copied into one buffer. Otherwise a slow client could cause millions of writes, and
/// each tiny piece would keep a large receive buffer alive.
const COPY_BELOW_BYTES: usize = 8 * 1024;

/// What a job did with its bytes.
enum JobOutcome {
    Written,
    /// The bytes were not written: the disk is full until caches free some space.
    Returned(Vec<Bytes>),
}

/// Buffers up to 1 MiB, while up to 1 MiB is being written.
pub(crate) struct FilesystemWriter {
    context: Arc<Context>,
    session: Arc<Session>,
    /// The upload's generation when this writer began. When another request takes over the upload, the generation grows
    /// and this writer is *fenced*: its writes fail.
    generation: u64,
    next_use: NextUse,
    /// Bytes received so far.
    offset: u64,
    /// The buffered bytes that no job has taken yet.
    waiting: VecDeque<Bytes>,
    /// The total length of `waiting` and `small`.
    waiting_bytes: usize,
    /// Small pieces that follow `waiting`.
    small: BytesMut,
    running: Option<oneshot::Receiver<Result<JobOutcome, StoreError>>>,
    /// Whether the last job returned its bytes unwritten, so that disk space must be freed before the next job.
    needs_room: bool,
    /// Whether bytes were written that the upload's state file does not record yet.
    has_unrecorded_bytes: bool,
    failed: Option<StoreError>,
    /// Whether dropping the writer spawns a task that writes the buffered bytes. That task uses a second writer, for
    /// which this is false.
    keeps_rest: bool,
}

impl FilesystemWriter {
    pub(crate) fn new(context: Arc<Context>, session: Arc<Session>, generation: u64) -> Self {
        let offset = session.live_status.offset();
        Self {
            context,
            session,
            generation,
            next_use: NextUse::default(),
            offset,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            small: BytesMut::new(),
            running: None,
            needs_room: false,
            has_unrecorded_bytes: false,
            failed: None,
            keeps_rest: true,
        }
    }

    fn push(&mut self, bytes: Bytes) {
        self.waiting_bytes += bytes.len();
        if bytes.len() < COPY_BELOW_BYTES {
            self.small.extend_from_slice(&bytes);
            if self.small.len() < COPY_BELOW_BYTES {
                return;
            }
        }
        self.queue_small_pieces();
        if bytes.len() >= COPY_BELOW_BYTES {
            self.waiting.push_back(bytes);
        }
    }

    fn queue_small_pieces(&mut self) {
        if !self.small.is_empty() {
            self.waiting.push_back(self.small.split().freeze());
        }
    }

    /// Takes the bytes for the next job from the buffer.
    fn next_batch(&mut self) -> Vec<Bytes> {
        self.queue_small_pieces();
        let mut batch = Vec::with_capacity(self.waiting.len());
        let mut room = WRITE_BYTES;
        while room > 0 {
            let Some(mut bytes) = self.waiting.pop_front() else { break };
            if bytes.len() > room {
                self.waiting.push_front(bytes.split_off(room));
            }
            room -= bytes.len();
            batch.push(bytes);
        }
        self.waiting_bytes -= WRITE_BYTES - room;
        batch
    }

    /// Waits for the previous job, then starts the next one. With `is_last`, the job also records the progress in the
    /// upload's state file.
    async fn start_job(&mut self, is_last: bool) -> Result<(), StoreError> {
        self.finish_job().await?;
        let mut allocation = None;
        if self.needs_room {
            allocation = Some(self.context.allocate(self.waiting_bytes.min(WRITE_BYTES) as u64).await?);
            self.needs_room = false;
        }
        let mut stage = self.session.lock().await;
        let batch = self.next_batch();
        let length = batch.iter().map(|bytes| bytes.len() as u64).sum();
        let (done, running) = oneshot::channel();
        let context = self.context.clone();
        let session = self.session.clone();
        let generation = self.generation;
        let next_use = self.next_use;
        let work = move || {
            let allocation = allocation.or_else(|| context.try_allocate(length).ok());
            let result = if session.live_status.is_fenced(generation) {
                Err(StoreError::Fenced)
            } else if allocation.is_none() && length > 0 {
                Ok(JobOutcome::Returned(batch))
            } else {
                session
                    .work(&context, &mut stage)
                    .and_then(|work| work.append(&context, &session.live_status, &batch, next_use, is_last))
                    .map(|()| JobOutcome::Written)
            };
            drop(allocation);
            drop(stage);
            // Nobody waits for the result if the writer was dropped.
            let _ = done.send(result);
        };
        self.context.runtime.spawn.spawn_blocking("write an upload", Box::new(work));
        self.running = Some(running);
        self.has_unrecorded_bytes = !is_last;
        Ok(())
    }

    /// Waits for the running job. Bytes that it returns go back to the front of the buffer.
    async fn finish_job(&mut self) -> Result<(), StoreError> {
        let Some(running) = &mut self.running else { return Ok(()) };
        let result = running.await;
        self.running = None;
        let outcome = result.unwrap_or_else(|_| Err(StoreError::Io("the node is stopping".into())))?;
        if let JobOutcome::Returned(batch) = outcome {
            self.needs_room = true;
            for bytes in batch.into_iter().rev() {
                self.waiting_bytes += bytes.len();
                self.waiting.push_front(bytes);
            }
        }
        Ok(())
    }

    /// Writes all buffered bytes and records the progress.
    async fn drain(&mut self) -> Result<(), StoreError> {
        loop {
            self.finish_job().await?;
            if self.waiting_bytes == 0 && !self.has_unrecorded_bytes {
                return Ok(());
            }
            self.start_job(self.waiting_bytes <= WRITE_BYTES).await?;
        }
    }

    fn check(&self) -> Result<(), StoreError> {
        if self.session.live_status.is_fenced(self.generation) {
            return Err(StoreError::Fenced);
        }
        self.failed.clone().map_or(Ok(()), Err)
    }
}

#[async_trait]
impl UploadWriter for FilesystemWriter {
    fn expect(&mut self, next_use: NextUse) {
        self.next_use = next_use;
    }

    async fn write(&mut self, bytes: Bytes) -> Result<(), StoreError> {
        self.check()?;
        let limit = self.context.settings.upload_bytes_max;
        let offset = self.offset.saturating_add(bytes.len() as u64);
        if offset > limit {
            return Err(StoreError::TooLarge { limit });
        }
        self.offset = offset;
        if !bytes.is_empty() {
            self.push(bytes);
        }
        while self.waiting_bytes >= WRITE_BYTES {
            let started = self.start_job(false).await;
            started.inspect_err(|error| self.failed = Some(error.clone()))?;
        }
        Ok(())
    }

    async fn close(mut self: Box<Self>) -> Result<u64, StoreError> {
        self.check()?;
        let drained = self.drain().await;
        drained.inspect_err(|error| self.failed = Some(error.clone()))?;
        Ok(self.session.live_status.offset())
    }
}

impl Drop for FilesystemWriter {
    /// Keeps the bytes of a client that disconnected, unless another request took over the upload.
    fn drop(&mut self) {
        let has_rest = self.waiting_bytes > 0 || self.has_unrecorded_bytes;
        if !self.keeps_rest || !has_rest || self.check().is_err() {
            return;
        }
        let mut rest = Self::new(self.context.clone(), self.session.clone(), self.generation);
        rest.keeps_rest = false;
        rest.waiting = std::mem::take(&mut self.waiting);
        rest.small = std::mem::take(&mut self.small);
        rest.waiting_bytes = self.waiting_bytes;
        rest.has_unrecorded_bytes = self.has_unrecorded_bytes;
        rest.running = self.running.take();
        self.context.runtime.spawn("keep the rest of an upload", async move {
            if let Err(error) = rest.drain().await {
                tracing::debug!(%error, "cannot store the last bytes of an interrupted upload");
            }
        });
    }
}
