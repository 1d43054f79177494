//! What the HTTP interfaces of a node share: requests, bodies, errors, authentication, and the logs.
//!
//! Every error that a client sees is made in one file, `error.rs`.

pub mod auth;
pub mod body;
pub mod browser;
pub mod call;
pub mod connection;
pub mod error;
pub mod lists;
pub mod objects;
pub mod probe;
pub mod query;
pub mod readable;
pub mod reply;
pub mod settings;
pub mod swarm;
pub mod telemetry;
pub mod unconfirmed;
pub mod visible;
