//! The operations, requests and responses of the REST API, for the server, the commands, the console and the OpenAPI document.
//!
//! Commands also talk to nodes of earlier releases. So a field that is added to a response needs a default, and a field
//! that is added to a request is left out while it is unused. Comments become the descriptions in the OpenAPI document.

pub mod accounts;
pub mod activity;
pub mod agents;
pub mod bin;
pub mod declaration;
pub mod images;
pub mod node;
pub mod nodes;
pub mod operations;
pub mod prefetch;
pub mod replication;
pub mod repositories;
pub mod route;
pub mod scans;
pub mod settings;
pub mod storage;
pub mod volumes;

pub use dockless_registry::guests;
