//! Whole swarms and clusters in one process, under one seed. `docs/internals/simulation.md` explains it.
#![cfg(test)]

mod backups;
mod bucket;
mod census;
mod change;
mod comparison;
mod faults;
mod front;
mod group;
mod history;
mod host;
mod links;
mod network;
mod objects;
mod observation;
mod operator;
mod plan;
mod process;
mod reached;
mod routes;
mod run;
mod scenarios;
mod seeds;
mod spellings;

/// The error is a promise that the product has broken.
type Checked<T = ()> = Result<T, String>;

/// That of the product, which also makes a run faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
