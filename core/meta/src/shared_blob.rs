//! Tracks which object holds each blob in a storage bucket that the nodes of a cluster share (ADR 22).
//!
//! The ledger, the cluster's metadata database, has one row for each such blob. The rows are in the table of accounts,
//! because every snapshot of the ledger includes that table.
//!
//! The name of an object includes a random number, its generation. Once the ledger has given up a generation, that
//! generation is never used again. So its object can safely be deleted at any later time.
//!
//! A push first claims the blob, which protects the object from garbage collection. It then uploads the object,
//! confirms the upload, and links the blob (adds it to a repository).

use dockless_oci::digest::Digest;
use dockless_oci::name::RepositoryName;

use crate::field::RecordError;
use crate::tables::{Table, TableError, TableRead};

/// The maximum number of objects in one [`SharedChange::Retire`]. That many take about 40 KiB in the write-ahead log.
pub const RETIRED_MAX: usize = 1_000;

/// The key prefix of these rows. It sorts after the keys of the actual accounts in the same table.
pub(crate) const ROWS: &str = crate::RowKind::SharedBlob.prefix();

/// The object that holds a blob, or is about to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SharedBlob {
    /// Part of the object's name.
    pub generation: u64,
    /// The size of the blob in bytes.
    pub size: u64,
    /// Whether the upload of the object has been confirmed.
    pub is_stored: bool,
    /// When a push last announced that it will link the blob, in milliseconds since 1970; 0 once the blob is linked.
    pub claimed_ms: u64,
}

/// A change of the blobs in a shared bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SharedChange {
    /// Announce a push. A blob without an object gets `generation`; any other blob keeps its current generation.
    Claim {
        /// The blob.
        digest: Digest,
        /// Its size in bytes.
        size: u64,
        /// A random number that no other command proposes.
        generation: u64,
        /// A generation whose object was found missing. If that is still the blob's generation, `generation` replaces
        /// it.
        replaces: Option<u64>,
    },
    /// Record that the bucket has an object. Refused if the blob no longer has this generation.
    Confirm {
        /// The blob.
        digest: Digest,
        /// The generation that was uploaded.
        generation: u64,
        /// Whether the claim stays. False if no `Link` will follow, for example because the blob was only moved.
        keeps_claim: bool,
    },
    /// As [`Command::LinkBlob`](crate::Command::LinkBlob), but refused unless the blob is stored. Ends the claim.
    Link {
        repository: RepositoryName,
        /// The blob.
        digest: Digest,
        /// Its size in bytes.
        size: u64,
    },
    /// Give up each of these generations, unless its blob has a link or a later claim.
    Retire {
        /// At most [`RETIRED_MAX`] blobs with their generations.
        objects: Vec<(Digest, u64)>,
        /// Claims up to this time count as abandoned, in milliseconds since 1970.
        claimed_until_ms: u64,
    },
    /// Give up a generation whose object is damaged, even if the blob is linked.
    Discard {
        /// The blob.
        digest: Digest,
        generation: u64,
    },
}

impl SharedBlob {
    pub(crate) fn key(digest: &Digest) -> String {
        format!("{ROWS}{digest}")
    }

    pub(crate) fn find(tables: &dyn TableRead, digest: &Digest) -> Result<Option<Self>, TableError> {
        let value = tables.get(Table::Accounts, Self::key(digest).as_bytes())?;
        Ok(value.map(|value| Self::decode(&String::from_utf8_lossy(&value))).transpose()?)
    }

    /// Parses a row of the table of accounts; `None` if the row does not describe a shared blob.
    pub(crate) fn of_row(key: &str, value: &str) -> Option<(Digest, Self)> {
        let digest = Digest::parse(key.strip_prefix(ROWS)?).ok()?;
        let blob = Self::decode(value).ok()?;
        Some((digest, blob))
    }

    pub(crate) fn encode(self) -> String {
        format!("{} {} {} {}", self.generation, self.size, u8::from(self.is_stored), self.claimed_ms)
    }

    pub(crate) fn decode(text: &str) -> Result<Self, RecordError> {
        let numbers: Result<Vec<u64>, _> = text.split(' ').map(str::parse).collect();
        match numbers.as_deref() {
            Ok(&[generation, size, stored, claimed_ms]) => {
                Ok(Self { generation, size, is_stored: stored == 1, claimed_ms })
            }
            _ => Err(RecordError::Invalid("row of a shared blob")),
        }
    }
}
