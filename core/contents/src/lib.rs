//! Reads a registry: its content, tags, lists, history, pulls and scan results. This crate checks neither permissions
//! nor policies.
//!
//! [`Contents`] answers for the whole registry, and asks other members as needed. [`Stored`] reports only what this
//! node has. [`Views`] creates both and connects them.
//!
//! Several nodes can form one registry, as a cluster or as a swarm. A *member* is a node of the same cluster or swarm.
//! A *source* is any place outside this node that has images: a member, an upstream registry or a container engine. The
//! *ledger* is the node's metadata database.

mod authors;
mod classifier;
mod contents;
mod holders;
pub mod kind;
mod manifest_parts;
mod pull_counts;
mod pulls;
mod reader;
mod resolver;
pub mod scans;
mod stored;
mod unconfirmed;
mod views;

pub use authors::{Author, Authors};
pub use classifier::{Classifier, Wanted};
pub use contents::Contents;
pub use contents::gather::Elsewhere;
pub use contents::history::TaggedImage;
pub use contents::indexes::TaggedIndex;
pub use contents::listing::{ListOrder, ListQuery, Listed};
pub use contents::lookup::{Lookup, TagUse, Unknown};
pub use contents::repository::RepositoryView;
pub use contents::stand_in::Superseded;
pub use contents::summaries::{ImageSummary, RepositorySize};
pub use dockless_local::jobs;
pub use holders::Holders;
pub use manifest_parts::{ManifestParts, is_empty_config, key_schemes};
pub use pull_counts::{PullCount, PullCounts};
pub use pulls::{ClientInfo, Delivery, PULLS_MAX, Pull, PulledContent, Pulls, add_savings};
pub use reader::parts::part_name;
pub use reader::referrers::{REFERRERS_PAGE_BYTES_MAX, ReferrersPage};
pub use reader::{Holder, Reader};
pub use resolver::Resolver;
pub use stored::Stored;
pub use stored::backup::{BACKUP_JOB, NotInBucket, REGISTRY_ID_FILE};
pub use stored::catalog::SearchTerms;
pub use stored::changes::{ChangesPage, PastChange};
pub use stored::settle::{MOVE_JOB, Settled};
pub use stored::usage::{DiskContent, DiskUsage};
pub use unconfirmed::{Doubt, UnconfirmedAnswer, UnconfirmedAnswers};
pub use views::Views;
