//! The blobs of a snapshot in the order of their digests, each once. An external merge sort keeps the memory flat.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{self, BufRead as _, BufReader, Read};
use std::path::Path;
use std::sync::Arc;

use dockless_meta::snapshot::{self, BlobFact};
use dockless_oci::digest::Algorithm;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::disk::{remove_durable, write_all_at};
use dockless_runtime::{Disk, DiskFile, OpenMode};

/// Records that are sorted in memory, about 15 MB. Each such run takes 8 KiB during the merge.
const RUN_RECORDS: usize = 100_000;

/// The temporary file of the runs. It has this name only for a moment.
const RUNS_FILE: &str = "blobs.sorting";

/// The repositories that are listed for one blob. Several are, because one may be deleted during a backup.
const REPOSITORIES_MAX: usize = 4;

/// A blob, a fact about it, and for a link the position of its repository in [`BlobList::repositories`].
type BlobRow = (Digest, BlobFact, u32);

/// A blob of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedBlob {
    pub digest: Digest,
    /// Its size in bytes.
    pub size: u64,
    /// Its generation in a shared bucket.
    pub generation: Option<u64>,
    /// Some of the repositories that have it.
    pub repositories: Vec<RepositoryName>,
}

/// The blobs of one or more snapshots.
#[derive(Default)]
pub struct BlobList {
    /// The sorted runs on the disk.
    runs: Vec<Run>,
    /// The last run, which is the only one of a small registry.
    rest: Vec<BlobRow>,
    repositories: Vec<RepositoryName>,
}

/// A part of the temporary file.
#[derive(Clone)]
struct Run {
    file: Arc<dyn DiskFile>,
    at: u64,
    end: u64,
}

impl BlobList {
    /// Verifies the snapshot `file` from `path`, and adds its blobs. A long list takes 46 bytes a record in the directory
    /// `scratch`.
    pub(super) fn add(
        &mut self,
        disk: &dyn Disk,
        file: Arc<dyn DiskFile>,
        path: &Path,
        scratch: &Path,
    ) -> io::Result<()> {
        let mut add = |digest, fact, repository: Option<RepositoryName>| {
            // A snapshot lists the blobs of a repository together.
            if repository.as_ref() != self.repositories.last() {
                self.repositories.extend(repository);
            }
            let position =
                u32::try_from(self.repositories.len().saturating_sub(1)).map_err(io::Error::other)?;
            self.rest.push((digest, fact, position));
            if self.rest.len() < RUN_RECORDS { Ok(()) } else { self.spill(disk, scratch) }
        };
        snapshot::read_blobs(file, path, &mut add).map_err(io::Error::other)?;
        self.rest.sort_unstable();
        Ok(())
    }

    /// Moves `rest` to the disk as a run.
    fn spill(&mut self, disk: &dyn Disk, scratch: &Path) -> io::Result<()> {
        let (file, at) = if let Some(last) = self.runs.last() {
            (last.file.clone(), last.end)
        } else {
            let path = scratch.join(RUNS_FILE);
            remove_durable(disk, &path)?;
            let file = disk.open(&path, OpenMode::CreateNewPrivate)?;
            // It stays usable until it is closed.
            disk.remove(&path)?;
            (file, 0)
        };
        self.rest.sort_unstable();
        self.rest.dedup();
        let mut bytes = Vec::new();
        for (digest, fact, repository) in self.rest.drain(..) {
            let (kind, number) = match fact {
                BlobFact::Linked(size) => (0, size),
                BlobFact::Stored(generation) => (1, generation),
            };
            let algorithm = Algorithm::ALL.iter().take_while(|one| **one != digest.algorithm()).count();
            bytes.extend([kind, algorithm as u8]);
            bytes.extend(repository.to_le_bytes());
            bytes.extend(number.to_le_bytes());
            bytes.extend(digest.bytes());
        }
        write_all_at(&*file, &bytes, at)?;
        self.runs.push(Run { file, at, end: at + bytes.len() as u64 });
        Ok(())
    }

    /// The blobs from the first on.
    pub fn sorted(&self) -> SortedBlobs<'_> {
        let mut sources: Vec<Source<'_>> = vec![Box::new(self.rest.iter().cloned().map(Ok))];
        for run in &self.runs {
            let mut input = BufReader::new(run.clone());
            sources.push(Box::new(std::iter::from_fn(move || read_record(&mut input).transpose())));
        }
        SortedBlobs {
            unread: (0..sources.len()).collect(),
            sources,
            heads: BinaryHeap::new(),
            repositories: &self.repositories,
        }
    }

    /// The size of all blobs in bytes.
    pub fn bytes(&self) -> io::Result<u64> {
        self.sorted().map(|blob| blob.map(|blob| blob.size)).sum()
    }
}

impl Read for Run {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = buffer.len().min(usize::try_from(self.end - self.at).unwrap_or(usize::MAX));
        let read = self.file.read_at(&mut buffer[..length], self.at)?;
        if read == 0 && length > 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.at += read as u64;
        Ok(read)
    }
}

fn read_record(input: &mut BufReader<Run>) -> io::Result<Option<BlobRow>> {
    if input.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let damaged = || io::Error::other("the temporary list of blobs is damaged");
    let mut head = [0; 14];
    input.read_exact(&mut head)?;
    let [kind, algorithm, r0, r1, r2, r3, number @ ..] = head;
    let algorithm = *Algorithm::ALL.get(usize::from(algorithm)).ok_or_else(damaged)?;
    let mut bytes = vec![0; algorithm.hex_len() / 2];
    input.read_exact(&mut bytes)?;
    let number = u64::from_le_bytes(number);
    let fact = if kind == 0 { BlobFact::Linked(number) } else { BlobFact::Stored(number) };
    Ok(Some((
        Digest::from_bytes(algorithm, &bytes).ok_or_else(damaged)?,
        fact,
        u32::from_le_bytes([r0, r1, r2, r3]),
    )))
}

type Source<'a> = Box<dyn Iterator<Item = io::Result<BlobRow>> + Send + 'a>;

/// The merge of the runs of a [`BlobList`].
pub struct SortedBlobs<'a> {
    sources: Vec<Source<'a>>,
    /// The next record of each source, with the position of that source.
    heads: BinaryHeap<Reverse<(BlobRow, usize)>>,
    /// The sources whose next record is not in `heads` yet.
    unread: Vec<usize>,
    repositories: &'a [RepositoryName],
}

impl SortedBlobs<'_> {
    /// Whether the list has a blob, and passes everything up to it. Digests must be asked for in ascending order.
    pub fn advance_to(&mut self, digest: &Digest) -> io::Result<bool> {
        let mut is_linked = false;
        while let Some((found, fact, _)) = self.pop_if(|next| next <= digest)? {
            is_linked |= found == *digest && matches!(fact, BlobFact::Linked(_));
        }
        Ok(is_linked)
    }

    fn pop_if(&mut self, accepts: impl Fn(&Digest) -> bool) -> io::Result<Option<BlobRow>> {
        while let Some(source) = self.unread.pop() {
            self.heads
                .extend(self.sources[source].next().transpose()?.map(|record| Reverse((record, source))));
        }
        if !self.heads.peek().is_some_and(|Reverse(((digest, ..), _))| accepts(digest)) {
            return Ok(None);
        }
        Ok(self.heads.pop().map(|Reverse((record, source))| {
            self.unread.push(source);
            record
        }))
    }

    fn next_blob(&mut self) -> io::Result<Option<ListedBlob>> {
        // The links of a blob come first. A generation without one is that of an unfinished push.
        while let Some((digest, fact, first)) = self.pop_if(|_| true)? {
            let BlobFact::Linked(size) = fact else { continue };
            let (mut generation, mut positions) = (None, vec![first]);
            while let Some((_, fact, position)) = self.pop_if(|next| *next == digest)? {
                match fact {
                    BlobFact::Stored(stored) => generation = Some(stored),
                    BlobFact::Linked(_) if positions.len() < REPOSITORIES_MAX => positions.push(position),
                    BlobFact::Linked(_) => {}
                }
            }
            let repositories =
                positions.iter().filter_map(|at| self.repositories.get(*at as usize)).cloned().collect();
            return Ok(Some(ListedBlob { digest, size, generation, repositories }));
        }
        Ok(None)
    }
}

impl Iterator for SortedBlobs<'_> {
    type Item = io::Result<ListedBlob>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_blob().transpose()
    }
}
