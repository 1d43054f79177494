//! Webhooks: requests that tell other programs what was pushed and deleted, in the notification format of CNCF
//! distribution.
//!
//! A [`Webhook`] reads the events of the ledger, so that pushes do not wait for it. The number of the last event that was
//! delivered is kept in the ledger too: a restart, or another node of the cluster, continues there.

mod notification;
mod webhook;

pub use webhook::{Settings, SettingsError, Webhook};
