//! Whole swarms and clusters in one process, under one seed. `docs/internals/simulation.md` explains it.
#![cfg(test)]

mod bucket;
mod change;
mod comparison;
mod group;
mod history;
mod host;
mod links;
mod network;
mod observation;
mod plan;
mod process;
mod routes;
mod run;
mod scenarios;
mod seeds;

/// The error is a promise that the product has broken.
type Checked<T = ()> = Result<T, String>;
