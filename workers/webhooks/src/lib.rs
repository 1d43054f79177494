//! Webhooks: requests that tell other programs what was pushed and deleted, in the notification format of CNCF
//! distribution.
//!
//! A follower reads the events of the ledger, so that pushes do not wait for it. The number of the last event that was
//! delivered is kept in the ledger too: a restart, or another node of the cluster, continues there.
//!
//! In a swarm, the member that made a change hands it to a member that has the webhook. The members that get a replica
//! wait for that, and do it themselves if the first one is lost. The id of the event is derived from the change.

mod deliveries;
mod follower;
mod notification;
mod webhook;
mod webhooks;

pub use deliveries::Delivery;
pub use webhook::{Settings, SettingsError, Webhook, without_secret};
pub use webhooks::{IsMirrored, Webhooks};
