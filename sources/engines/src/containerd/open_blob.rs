//! An open file of a blob. No byte is returned before it was hashed.
//!
//! All readers of a file share one hash. Small files are hashed before the first byte is returned, and so are large
//! ones for random access. Sequential readers get what was hashed so far, and the last bytes only if the digest
//! matches.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dockless_layers::blocking::{BlockingError, BlockingPool};
use dockless_oci::Digest;
use dockless_oci::digest::Hasher;
use dockless_runtime::disk::ForeignFile;
use dockless_runtime::{Lru, Stat, async_trait};
use dockless_store::{BlobRead, READ_BYTES_MAX, StoreError};
use parking_lot::Mutex;

use super::read_bytes::{ReadBytes, ReaderProgress};

/// The files that were verified.
pub(super) type VerifiedFiles = Lru<Digest, Stat>;

/// Files up to this size are hashed before the first byte is returned, which takes some milliseconds.
pub(super) const HASH_FIRST_BYTES_MAX: u64 = 8 << 20;
/// Bytes per hashing step. Between steps, cancelled readers are noticed.
const STEP_BYTES: u64 = 32 << 20;
/// How often hashing restarts if a file changes. Unlinking the file counts as one change.
const TRIES_MAX: usize = 4;

/// Time limit for reading a piece or hashing a step, in case the disk hangs.
pub(super) const READ_TIME_MAX: Duration = Duration::from_secs(60);

/// The name of the task.
const HASH: &str = "hash a blob of an engine";

/// An open file, shared by its readers.
pub(crate) struct OpenBlob {
    digest: Digest,
    size: u64,
    file: ForeignFile,
    known: Mutex<FileState>,
    /// Held while the file is hashed, so that waiting readers find the result.
    hashing: Arc<tokio::sync::Mutex<()>>,
}

/// The result of hashing one version of the file.
struct FileState {
    identity: Stat,
    verdict: Verdict,
}

enum Verdict {
    /// All bytes before `until` were hashed in order.
    Hashing { hasher: Hasher, until: u64 },
    /// The digest matches.
    Verified,
    /// The digest does not match.
    Damaged,
}

/// A reader of the blob.
pub(super) struct BlobReader {
    blocking: BlockingPool,
    verified: Arc<VerifiedFiles>,
    file: Arc<OpenBlob>,
    mine: Mutex<ReaderProgress>,
}

impl OpenBlob {
    pub(super) fn new(digest: Digest, file: ForeignFile, identity: Stat, verified: bool) -> Self {
        let verdict = if verified { Verdict::Verified } else { unread(&digest) };
        let known = Mutex::new(FileState { identity, verdict });
        Self { digest, size: identity.size, file, known, hashing: Arc::default() }
    }

    /// The last known version of the file.
    pub(super) fn identity(&self) -> Stat {
        self.known.lock().identity
    }

    /// Up to which offset bytes may be read.
    fn hashed(&self) -> Result<u64, StoreError> {
        match &self.known.lock().verdict {
            Verdict::Hashing { until, .. } => Ok(*until),
            Verdict::Verified => Ok(u64::MAX),
            Verdict::Damaged => Err(StoreError::Damaged(self.digest.clone())),
        }
    }

    /// Hashes the file up to `through`, or for one step. Blocks.
    fn hash(&self, through: u64, verified: &VerifiedFiles) -> Result<(), StoreError> {
        let (identity, mut hasher, begun) = match &*self.known.lock() {
            FileState { identity, verdict: Verdict::Hashing { hasher, until } } => {
                (*identity, hasher.clone(), *until)
            }
            // Another reader finished the hash.
            _ => return Ok(()),
        };
        let (mut until, mut buffer) = (begun, vec![0; READ_BYTES_MAX]);
        while until < through.min(begun + STEP_BYTES) {
            let wanted = usize::try_from(self.size - until).unwrap_or(usize::MAX).min(READ_BYTES_MAX);
            let read = self.file.read_at(&mut buffer[..wanted], until)?;
            if read == 0 {
                break;
            }
            hasher.update(&buffer[..read]);
            until += read as u64;
        }
        if !self.is_still(identity)? {
            return Ok(());
        }
        if until == begun && begun < self.size {
            return Err(self.damaged(identity, "its file was truncated"));
        }
        if until < self.size {
            self.known.lock().verdict = Verdict::Hashing { hasher, until };
            return Ok(());
        }
        let computed = hasher.finish();
        if computed != self.digest {
            return Err(self.damaged(identity, &format!("its file has the digest {computed}")));
        }
        self.known.lock().verdict = Verdict::Verified;
        verified.insert(self.digest.clone(), identity);
        Ok(())
    }

    /// Reads hashed bytes. `None` if the file has changed since, which discards the hash. Blocks.
    fn read(&self, offset: u64, max: usize) -> Result<Option<ReadBytes>, StoreError> {
        let (identity, verified) = {
            let known = self.known.lock();
            (known.identity, matches!(known.verdict, Verdict::Verified))
        };
        let mut bytes = vec![0; max];
        let read = self.file.read_at(&mut bytes, offset)?;
        bytes.truncate(read);
        let given = ReadBytes { bytes: bytes.into(), identity, verified };
        Ok(self.is_still(identity)?.then_some(given))
    }

    /// Whether the file is unchanged. If not, discards what was known of it.
    fn is_still(&self, identity: Stat) -> Result<bool, StoreError> {
        let now = self.file.stat()?;
        if now == identity {
            return Ok(true);
        }
        if now.size != self.size {
            return Err(self.damaged(now, "the size of its file has changed"));
        }
        *self.known.lock() = FileState { identity: now, verdict: unread(&self.digest) };
        Ok(false)
    }

    fn damaged(&self, identity: Stat, why: &str) -> StoreError {
        tracing::error!(digest = %self.digest, why, "a blob of an engine is damaged");
        *self.known.lock() = FileState { identity, verdict: Verdict::Damaged };
        StoreError::Damaged(self.digest.clone())
    }

    /// Up to `max` verified bytes, if they are in memory.
    fn read_cached(&self, offset: u64, max: usize) -> io::Result<Option<ReadBytes>> {
        let identity = match &*self.known.lock() {
            FileState { identity, verdict: Verdict::Verified } => *identity,
            _ => return Ok(None),
        };
        let mut bytes = vec![0; max];
        let Some(read) = self.file.read_cached_at(&mut bytes, offset)? else { return Ok(None) };
        bytes.truncate(read);
        let given = ReadBytes { bytes: bytes.into(), identity, verified: true };
        // Checked after the read, so that an earlier change is noticed.
        Ok((read > 0 && self.file.stat_known()? == identity).then_some(given))
    }
}

/// Nothing was hashed yet.
fn unread(digest: &Digest) -> Verdict {
    Verdict::Hashing { hasher: Hasher::new(digest.algorithm()), until: 0 }
}

impl BlobReader {
    pub(super) fn new(blocking: BlockingPool, verified: Arc<VerifiedFiles>, file: Arc<OpenBlob>) -> Self {
        Self { blocking, verified, file, mine: Mutex::default() }
    }

    fn changes(&self) -> StoreError {
        StoreError::Io(format!("the file of {} changes while it is read", self.file.digest))
    }

    /// Returns bytes to this reader.
    fn give(&self, offset: u64, given: ReadBytes) -> Result<Bytes, StoreError> {
        self.mine.lock().give(offset, given).ok_or_else(|| self.changes())
    }

    /// Hashes all bytes before `through`.
    async fn hash_through(&self, through: u64) -> Result<(), StoreError> {
        let (mut identity, mut begun_anew) = (self.file.identity(), 0);
        loop {
            let hashed = self.file.hashed()?;
            if hashed >= through {
                return Ok(());
            }
            let now = self.file.identity();
            if now != identity {
                (identity, begun_anew) = (now, begun_anew + 1);
            }
            if begun_anew > TRIES_MAX {
                return Err(self.changes());
            }
            let turn = self.file.hashing.clone().lock_owned();
            let turn = match self.blocking.within(HASH, READ_TIME_MAX, turn).await {
                Ok(turn) => turn,
                // Another reader has made progress.
                Err(_) if self.file.hashed()? != hashed => continue,
                Err(error) => return Err(given_up(error)),
            };
            if self.file.hashed()? >= through {
                return Ok(());
            }
            let (file, verified) = (self.file.clone(), self.verified.clone());
            let hash = move || {
                let _turn = turn;
                file.hash(through, &verified)
            };
            self.blocking.run(HASH, READ_TIME_MAX, hash).await.map_err(given_up)??;
        }
    }
}

fn given_up(BlockingError(why): BlockingError) -> StoreError {
    StoreError::Io(why)
}

#[async_trait]
impl BlobRead for BlobReader {
    fn try_read(&self, offset: u64, max: usize) -> Option<Result<Bytes, StoreError>> {
        let given = self.file.read_cached(offset, max).ok().flatten()?;
        Some(self.give(offset, given))
    }

    async fn read(&self, offset: u64, max: usize) -> Result<Bytes, StoreError> {
        let size = self.file.size;
        let in_order = size > HASH_FIRST_BYTES_MAX && offset <= self.mine.lock().in_order;
        let through = if in_order { offset + max as u64 } else { size };
        for _ in 0..TRIES_MAX {
            self.hash_through(through).await?;
            let file = self.file.clone();
            let read = move || file.read(offset, max);
            let read = self.blocking.run("read a blob of an engine", READ_TIME_MAX, read).await;
            match read.map_err(given_up)?? {
                Some(given) if given.bytes.is_empty() => break,
                Some(given) => return self.give(offset, given),
                None => {}
            }
        }
        Err(self.changes())
    }
}
