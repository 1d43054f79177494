//! The operations, requests and responses of the REST API. The server, the command line, the web console and the
//! OpenAPI document all use these definitions.
//!
//! The command line also talks to nodes of the previous release. Therefore a new field of a response needs a default value
//! for one release, and a new field of a request must not be serialised unless it is used.
//!
//! The doc comments of types that derive `JsonSchema` become the descriptions in the OpenAPI document.

pub mod accounts;
pub mod activity;
pub mod agents;
pub mod bin;
pub mod caches;
pub mod declaration;
pub mod images;
pub mod node;
pub mod nodes;
pub mod operations;
pub mod prefetch;
pub mod replication;
pub mod repositories;
pub mod route;
pub mod rules;
pub mod running;
pub mod scans;
pub mod settings;
pub mod storage;
pub mod volumes;

pub use dockless_registry::guests;
