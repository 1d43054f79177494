//! Tests of the registry on a simulated machine, with both ledgers and both stores.

mod bin;
mod client;
mod collecting;
mod deletes;
mod failures;
mod fixture;
mod linear;
mod lists;
mod manifests;
mod model;
mod mounts;
mod packing;
mod retention;
mod running;
mod scans;
mod sources;
mod space;
mod uploads;
