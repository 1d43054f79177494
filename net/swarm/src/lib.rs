//! Swarms: equal nodes that serve each other's images.
//!
//! A [`Swarm`] manages the membership of a node. It gives the registry access to the content of other members
//! ([`SwarmSource`]) and to their tag changes ([`Names`](dockless_registry::Names)). It also handles the requests of
//! other members, and ensures that each repository has enough replicas. Nothing is trusted: content is verified by its
//! digest, and changes of tags by the signature of the node that made them.
//!
//! A node's *ledger* is its metadata store. *Names* are the tags and digests of a repository, and its *replica holders*
//! are the members chosen to store it.
//!
//! Each module in the table uses only the modules in the rows below it, and the crates `dockless-exchange`,
//! `dockless-accounts` and `dockless-peers`:
//!
//! | modules | purpose |
//! |---|---|
//! | `swarm`, `source` | joining and leaving; the interfaces for the registry, members and the node's owner |
//! | `rotator`, `merge`, `account_upkeep` | new secrets and shared accounts, for which the node may reconnect |
//! | `connection`, `joining` | connects the node, and runs the parts below |
//! | `safety` | whether everything is replicated, and whether a new member has its share of the replicas |
//! | `downloader`, `builds` | content from other members, and the newest image for a tag in their container engines |
//! | `replication` | replicas on other members and on this node |
//! | `majority`, `tombstones` | the votes for new immutable tags, and when the records of deletions may go |
//! | `names` | current tags and manifests, and whether content is absent |
//! | `heartbeats`, `releases`, `rotation` | which members are alive or refused, and which swarm secret is valid |

mod account_upkeep;
mod builds;
mod connection;
mod downloader;
mod error;
pub mod fuzz;
mod heartbeats;
mod jobs;
mod joining;
mod majority;
mod merge;
mod names;
mod pair;
mod releases;
mod replication;
mod reports;
mod rotation;
mod rotator;
mod safety;
mod source;
mod swarm;
mod tombstones;
mod uploads;

pub use error::{HandOverError, MergeError, SwarmError};
pub use joining::DETACH_FILE;
pub use merge::effects::Forecast;
pub use source::SwarmSource;
pub use swarm::Swarm;
pub use swarm::agents::Isolation;
pub use swarm::stopping::LEFT_BEHIND_FILE;

pub use dockless_accounts::{LOGIN_KEY_ROWS, NotCaughtUp, SharedAccounts};
pub use dockless_peers::calls::Call;
pub use dockless_peers::{Guest, Host, Private, Request, Response, Role, Settings};
pub use dockless_transport::{SwarmToken as Token, TokenError, with_port as address};
