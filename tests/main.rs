//! The one integration binary: tests of the whole product.

#[cfg(test)]
mod access;
#[cfg(test)]
mod agents;
#[cfg(test)]
mod arm64;
#[cfg(test)]
mod audit;
#[cfg(test)]
mod bad_input;
#[cfg(test)]
mod bucket;
#[cfg(test)]
mod cli;
#[cfg(test)]
mod cluster;
#[cfg(test)]
mod conformance;
#[cfg(test)]
mod contracts;
#[cfg(test)]
mod copy;
#[cfg(test)]
mod deltas;
#[cfg(test)]
mod encryption;
#[cfg(test)]
mod formats;
#[cfg(test)]
mod guests;
#[cfg(test)]
mod kill;
#[cfg(test)]
mod lazy;
#[cfg(test)]
mod limits;
#[cfg(test)]
mod listing;
#[cfg(test)]
mod long_lists;
#[cfg(test)]
mod losses;
#[cfg(test)]
mod metrics;
#[cfg(test)]
mod mirror;
#[cfg(test)]
mod model;
#[cfg(test)]
mod names;
#[cfg(test)]
mod ndn;
#[cfg(test)]
mod objects;
#[cfg(test)]
mod once;
#[cfg(test)]
mod overview;
#[cfg(test)]
mod packing;
#[cfg(test)]
mod pieces;
#[cfg(test)]
mod problems;
#[cfg(test)]
mod purged_copies;
#[cfg(test)]
mod releases;
#[cfg(test)]
mod retention;
#[cfg(test)]
mod scans;
#[cfg(test)]
mod schema1;
#[cfg(test)]
mod secrets;
#[cfg(test)]
mod settings;
#[cfg(test)]
mod signing;
#[cfg(test)]
mod sim;
#[cfg(test)]
mod skipped_pushes;
#[cfg(test)]
mod space;
#[cfg(test)]
mod swarm;
#[cfg(test)]
mod telemetry;
#[cfg(test)]
mod typed_names;
#[cfg(test)]
mod undo;
#[cfg(test)]
mod upgrade;
#[cfg(test)]
mod webhooks;
