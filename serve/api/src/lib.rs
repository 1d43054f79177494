//! The HTTP server of a node: TLS and plain HTTP on one port, and the router in front of all its protocols.
//!
//! A [`Handler`] answers one request and knows nothing of sockets; [`serve`] gives it sockets.

pub mod fuzz;
mod handler;
mod server;
#[cfg(test)]
mod tests;

pub use dockless_admin::settings::{SettingsApi, SettingsEdit, SettingsRefusal, SettingsRequest};
pub use dockless_admin::{NodeFacts, api_reference};
pub use dockless_common::connection::{Guest, Peer};
pub use dockless_common::objects::{ObjectAnswer, ObjectApi, ObjectBody, ObjectData};
pub use dockless_common::query::encode_into;
pub use dockless_common::settings::{OpenTo, Protocols, Settings, SettingsError};
pub use dockless_common::swarm::{GuestApi, SwarmAnswer, SwarmApi, SwarmParts, SwarmRequest};
pub use dockless_common::telemetry::audit::{AuditLog, AuditTarget};
pub use dockless_common::telemetry::details::Details as AuditDetails;
pub use dockless_common::telemetry::recent::RecentEvents;
pub use dockless_common::telemetry::{ContinueTrace, Telemetry};
pub use dockless_common::{readable, visible};
pub use handler::{Handler, HandlerParts};
pub use server::{BorrowedListeners, BoundListener, Duplex, ListenerSocket, MemberStream, Served, serve};
