//! An open blob file, with a record of which of its bytes are verified. All methods block, except
//! [`OpenFile::read_cached`] and the methods in the module `sending`.
//!
//! A file is verified either by hashing all of it, or piece by piece with its chain list. The chain list holds the
//! SHA-256 state between each two pieces. A change of the file is detected by its identity: its inode, size and change
//! time.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use dockless_oci::digest::{Algorithm, Digest};
use dockless_runtime::{DiskFile, Stat};
use parking_lot::{Mutex, MutexGuard};

use super::buffers::Buffers;
use crate::chain::{ChainList, piece_bytes};
use crate::filesystem::reading::each_chunk;
use crate::progress::RunningHashes;

/// The open files of a store, so that all readers of a blob share one `OpenFile`.
#[derive(Default)]
pub(crate) struct OpenFiles(Mutex<HashMap<Digest, Weak<OpenFile>>>);

impl OpenFiles {
    pub(crate) fn get(&self, digest: &Digest) -> Option<Arc<OpenFile>> {
        self.lock().get(digest)?.upgrade()
    }

    pub(crate) fn insert(&self, file: &Arc<OpenFile>) {
        self.lock().insert(file.digest.clone(), Arc::downgrade(file));
    }

    /// Removes a file, so that the next reader opens it again.
    pub(crate) fn forget(&self, digest: &Digest) {
        self.lock().remove(digest);
    }

    /// Removes a file that has no readers any more.
    fn close(&self, file: &OpenFile) {
        let mut open = self.lock();
        if open.get(&file.digest).is_some_and(|listed| std::ptr::eq(listed.as_ptr(), file)) {
            open.remove(&file.digest);
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Digest, Weak<OpenFile>>> {
        // Every change is a single step, so the map is valid even after a panic.
        self.0.lock()
    }
}

/// A file that all current readers of the blob share.
pub(crate) struct OpenFile {
    pub(crate) digest: Digest,
    /// Its size when it was opened.
    pub(crate) size: u64,
    pub(super) file: Arc<dyn DiskFile>,
    known: Mutex<Known>,
    /// Held while the file is verified, so that other readers wait for the result.
    pub(crate) verifying: Arc<tokio::sync::Mutex<()>>,
    /// The list of open files. This file removes itself from the list when it is dropped.
    listed: Arc<OpenFiles>,
    buffers: Arc<Buffers>,
}

struct Known {
    /// The identity (inode, size and change time) of the file when it was verified. A change invalidates the verdict.
    identity: Stat,
    verdict: Verdict,
}

enum Verdict {
    /// All bytes were hashed, and the digest matches.
    Verified,
    /// The digest does not match.
    Damaged,
    /// There is a chain list to verify pieces with; the flags tell which ones were verified.
    Pieces(Arc<ChainList>, Vec<bool>),
    /// A piece does not match the chain list. Either the file or the list may be wrong.
    Doubtful,
    /// The file has changed since it was opened.
    Changed,
    /// Nothing is known.
    Unknown,
}

/// The result of reading.
pub(crate) enum ReadResult {
    /// Verified bytes.
    Verified(Bytes),
    /// Verified bytes of the piece that completed the verification of the file, with the file's identity and chain
    /// list.
    Completed(Bytes, Stat, Arc<ChainList>),
    /// Nothing is known, and there is no chain list.
    Unknown,
    /// The file has changed since it was opened; [`OpenFile::restart_verification`] may help.
    Changed,
    /// The whole file must be hashed before anything is sent.
    Doubtful,
    /// The digest does not match.
    Damaged,
}

/// The result of hashing the whole file.
pub(crate) enum Verification {
    /// The digest matches. The file had this identity.
    Verified(Stat, Option<ChainList>),
    /// The digest does not match.
    Damaged,
}

impl OpenFile {
    /// Wraps an open file. `verified` says that the file was already verified while it had this `identity`. Otherwise
    /// `list` is used to verify the file.
    pub(crate) fn new(
        digest: Digest,
        file: Arc<dyn DiskFile>,
        identity: Stat,
        verified: bool,
        list: Option<ChainList>,
        listed: Arc<OpenFiles>,
        buffers: Arc<Buffers>,
    ) -> Self {
        let verdict = if verified {
            Verdict::Verified
        } else if let Some(list) = list
            && list.size() == identity.size
        {
            no_piece_verified(list)
        } else {
            Verdict::Unknown
        };
        let known = Mutex::new(Known { identity, verdict });
        Self { digest, size: identity.size, file, known, verifying: Arc::default(), listed, buffers }
    }

    /// The same file with nothing verified, for one reader.
    pub(crate) fn unverified(&self) -> Self {
        Self {
            digest: self.digest.clone(),
            size: self.size,
            file: self.file.clone(),
            // With this verdict, the first read loads the chain list, or else hashes the whole file.
            known: Mutex::new(Known { identity: self.identity(), verdict: Verdict::Changed }),
            verifying: Arc::default(),
            listed: self.listed.clone(),
            buffers: self.buffers.clone(),
        }
    }

    /// The identity of the file when it was last verified.
    pub(crate) fn identity(&self) -> Stat {
        self.known().identity
    }

    /// Whether the whole file is verified and has not changed since.
    pub(crate) fn is_verified(&self) -> bool {
        let known = self.known();
        matches!(known.verdict, Verdict::Verified) && self.file.stat().is_ok_and(|now| now == known.identity)
    }

    /// Whether the byte at `offset` is verified.
    pub(crate) fn is_verified_at(&self, offset: u64) -> bool {
        self.verified_prefix(offset, 1).is_some()
    }

    /// Up to `max` verified bytes that are in memory; never blocks.
    pub(crate) fn read_cached(&self, offset: u64, max: usize) -> Option<Bytes> {
        let (identity, max) = self.verified_prefix(offset, max)?;
        let fill = |buffer: &mut [u8]| self.file.read_cached_at(buffer, offset);
        let Ok(Some(bytes)) = self.buffers.fill(max, fill) else { return None };
        if bytes.is_empty() {
            return None;
        }
        // Check the identity after the read, so that any change up to the end of the read is noticed.
        let is_unchanged = self.file.stat().ok()? == identity;
        is_unchanged.then_some(bytes)
    }

    /// Reads up to `max` bytes from `offset`. While the file is verified piece by piece, a read stops at the end of its
    /// piece.
    pub(crate) fn read(&self, offset: u64, max: usize) -> io::Result<ReadResult> {
        self.notice_change()?;
        if let Some((identity, max)) = self.verified_prefix(offset, max) {
            let (bytes, now) = self.read_unverified(offset, max)?;
            if now == identity {
                return Ok(ReadResult::Verified(bytes));
            }
            self.notice_change()?;
        }
        let (identity, list) = {
            let known = self.known();
            match &known.verdict {
                Verdict::Pieces(list, _) => (known.identity, list.clone()),
                Verdict::Damaged => return Ok(ReadResult::Damaged),
                Verdict::Unknown => return Ok(ReadResult::Unknown),
                Verdict::Verified | Verdict::Changed => return Ok(ReadResult::Changed),
                Verdict::Doubtful => return Ok(ReadResult::Doubtful),
            }
        };
        self.read_piece(identity, &list, offset, max)
    }

    /// Begins to verify a changed file again with `list`, provided that the file's size is unchanged and matches the
    /// list.
    pub(crate) fn restart_verification(&self, list: ChainList) {
        let mut known = self.known();
        if matches!(known.verdict, Verdict::Changed)
            && known.identity.size == self.size
            && list.size() == self.size
        {
            known.verdict = no_piece_verified(list);
        }
    }

    /// Unverified bytes, and the identity of the file after they were read.
    pub(crate) fn read_unverified(&self, offset: u64, max: usize) -> io::Result<(Bytes, Stat)> {
        let fill = |buffer: &mut [u8]| self.file.read_at(buffer, offset).map(Some);
        match self.buffers.fill(max, fill)? {
            Some(bytes) if !bytes.is_empty() => Ok((bytes, self.file.stat()?)),
            _ => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the file of a blob was truncated")),
        }
    }

    /// Hashes the whole file and compares the digest.
    pub(crate) fn verify(&self) -> io::Result<Verification> {
        let before = self.file.stat()?;
        let progress = self.hash(before.size)?;
        if self.file.stat()? != before {
            return Err(io::Error::other("a blob's file changed while it was hashed"));
        }
        Ok(self.finish_verification(before, &progress))
    }

    /// Compares the hash in `progress` with the blob's digest, and records the verdict. `identity` is the identity that
    /// the file had while it was hashed.
    pub(crate) fn finish_verification(&self, identity: Stat, progress: &RunningHashes) -> Verification {
        let algorithm = self.digest.algorithm();
        let verified = progress.digest(algorithm).as_ref() == Some(&self.digest);
        let verdict = if verified { Verdict::Verified } else { Verdict::Damaged };
        *self.known() = Known { identity, verdict };
        if !verified {
            return Verification::Damaged;
        }
        // A chain list can verify only a SHA-256 digest.
        let list = if algorithm == Algorithm::Sha256 { progress.chain() } else { None };
        Verification::Verified(identity, list)
    }

    fn hash(&self, size: u64) -> io::Result<RunningHashes> {
        let mut progress = self.progress();
        each_chunk(&*self.file, 0, size, |bytes| {
            progress.update(bytes, |_| ());
            Ok(())
        })?;
        Ok(progress)
    }

    /// A new hasher for the algorithm of this blob's digest.
    pub(crate) fn progress(&self) -> RunningHashes {
        RunningHashes::new(Some(self.digest.algorithm()))
    }

    /// Verifies the piece that contains `offset`, and returns up to `max` of its bytes from `offset` on.
    fn read_piece(
        &self,
        identity: Stat,
        list: &Arc<ChainList>,
        offset: u64,
        max: usize,
    ) -> io::Result<ReadResult> {
        let piece = piece_bytes(self.size);
        let index = usize::try_from(offset / piece).expect("a piece of a list that is in memory");
        let from = index as u64 * piece;
        let to = ((index as u64 + 1) * piece).min(self.size);
        let mut hash = list.state_before(index);
        let mut at = from;
        let mut wanted = Vec::new();
        each_chunk(&*self.file, from, to, |bytes| {
            hash.update(bytes);
            // The returned bytes are the ones that were hashed; they are not read again.
            let skip = usize::try_from(offset.saturating_sub(at)).unwrap_or(usize::MAX).min(bytes.len());
            let room = max - wanted.len();
            wanted.extend_from_slice(&bytes[skip..bytes.len().min(skip.saturating_add(room))]);
            at += bytes.len() as u64;
            Ok(())
        })?;
        if self.file.stat()? != identity || !list.matches_state_after(index, &hash, &self.digest) {
            self.known().verdict = Verdict::Doubtful;
            return Ok(ReadResult::Doubtful);
        }
        let mut known = self.known();
        let is_unchanged = known.identity == identity;
        if let Verdict::Pieces(_, verified_pieces) = &mut known.verdict
            && is_unchanged
        {
            verified_pieces[index] = true;
            if verified_pieces.iter().all(|is_verified| *is_verified) {
                known.verdict = Verdict::Verified;
                return Ok(ReadResult::Completed(wanted.into(), identity, list.clone()));
            }
        }
        Ok(ReadResult::Verified(wanted.into()))
    }

    /// The identity of the file, and how many of the `max` bytes from `offset` are verified. `None` if the byte at
    /// `offset` is not verified.
    pub(super) fn verified_prefix(&self, offset: u64, max: usize) -> Option<(Stat, usize)> {
        let known = self.known();
        match &known.verdict {
            Verdict::Verified => Some((known.identity, max)),
            Verdict::Pieces(_, verified_pieces) => {
                let piece = piece_bytes(self.size);
                let index = offset / piece;
                let rest_of_piece = usize::try_from((index + 1) * piece - offset).unwrap_or(usize::MAX);
                let is_verified = *verified_pieces.get(usize::try_from(index).ok()?)?;
                is_verified.then_some((known.identity, max.min(rest_of_piece)))
            }
            Verdict::Damaged | Verdict::Doubtful | Verdict::Changed | Verdict::Unknown => None,
        }
    }

    /// Forgets what was verified if the file has changed.
    fn notice_change(&self) -> io::Result<()> {
        let now = self.file.stat()?;
        let mut known = self.known();
        if now != known.identity {
            *known = Known { identity: now, verdict: Verdict::Changed };
        }
        Ok(())
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        // The value is always replaced as a whole, so it is valid even after a panic.
        self.known.lock()
    }
}

/// The verdict for a file that has a chain list, but no verified piece yet.
fn no_piece_verified(list: ChainList) -> Verdict {
    let verified_pieces = vec![false; list.pieces()];
    Verdict::Pieces(Arc::new(list), verified_pieces)
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        self.listed.close(self);
    }
}
