//! The HTTP handler of a node: the registry API, tokens, health, metrics and administration, over TLS and plain HTTP on
//! one port.
//!
//! A [`Handler`] answers one request and knows nothing of sockets; [`serve`] gives it sockets. Every error that a
//! client sees is made in one file, `error.rs`.

mod admin;
mod auth;
mod body;
mod call;
mod connection;
mod console;
mod error;
pub mod fuzz;
mod handler;
mod health;
mod legacy;
mod objects;
mod query;
pub mod readable;
mod reply;
mod search;
mod server;
mod settings;
mod swarm;
mod telemetry;
#[cfg(test)]
mod tests;
pub mod tls;
mod v2;

pub use admin::{NodeFacts, api_reference};
pub use handler::{Handler, HandlerParts};
pub use objects::{ObjectAnswer, ObjectApi, ObjectBody, ObjectData};
pub use server::{BoundListener, Duplex, ListenerSocket, MemberStream, Served, serve};
pub use settings::{Protocols, Settings, SettingsError};
pub use swarm::{SwarmAnswer, SwarmApi, SwarmParts, SwarmRequest};
pub use telemetry::Telemetry;
pub use telemetry::audit::{AuditLog, AuditTarget};
pub use telemetry::details::Details as AuditDetails;
pub use telemetry::trace::ContinueTrace;
