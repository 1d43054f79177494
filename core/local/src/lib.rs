//! What one node stores, and the work that keeps it within its limits and intact.
//!
//! [`LocalStorage`] combines the ledger (the database of repositories, tags and manifests) with the blob store.
//! [`Upkeep`] adds uploads, quotas, garbage collection and scrubbing (the regular verification of stored blobs).
//!
//! Both types reach other nodes and registries only through three traits. [`Names`] exchanges changes of tags and
//! manifests, [`Membership`] describes the node's cluster, and [`Fetch`] gets content from elsewhere.

mod actor;
mod backups;
mod cache;
mod checked;
mod collector;
mod content;
mod error;
mod fetch;
pub mod fleet;
pub mod gc;
pub mod jobs;
mod keep;
mod kept_lists;
mod names;
mod page;
mod quota;
mod reserved_names;
mod scrub;
mod settings;
mod shared_keys;
mod signature_tag;
pub mod similar;
mod statistics;
mod storage;
mod survey;
mod sweep;
mod upkeep;
mod upload;
mod volumes;

pub use actor::{Actor, DeletedTags, Requester, Unsaved, Users};
pub use backups::BackupTimes;
pub use cache::ITEM_BYTES_MAX;
pub use checked::{Checked, Completeness, Freshness};
pub use collector::Collector;
pub use content::{BlobBody, BlobContent, Manifest, ManifestHead, Origin};
pub use error::Error;
pub use fetch::Fetch;
pub use keep::{Keep, Retention};
pub use kept_lists::{KEPT_ENTRIES_MAX, KeptLists};
pub use names::{
    AnnouncedChange, AwaitedImage, BlobLink, Copies, LatestBuild, Missing, NameSync, Names, NamesError,
    TagAnswers,
};
pub use page::{PAGE_ITEMS_MAX, Page, scan};
pub use quota::{QuotaUse, Quotas};
pub use scrub::{ScrubStatus, Scrubber};
pub use settings::{ImmutableTags, Quota, StorageSettings, is_bucket};
pub use shared_keys::{SharedKeys, key_row, keys_in};
pub use signature_tag::{is_cosign_tag, signature_subject, signature_tags};
pub use statistics::Content;
pub use storage::expiry::GuessedTimes;
pub use storage::holds::{Admission, Phase, hold_key};
pub use storage::index_duties::IndexDuty;
pub use storage::interrupted::download_subject;
pub use storage::write::with_its_indexes;
pub use storage::{ExpiryObserver, LocalStorage, Membership};
pub use survey::{Survey, VolumeOfMember};
pub use upkeep::Upkeep;
pub use upload::{SMALL_BYTES_MAX, Uploads};
pub use volumes::{FrozenVolumes, VolumeSize, VolumeStorage};
