//! Conformance suites: the tests that every implementation of the traits `Ledger` and `Tables` must pass.
//!
//! A suite panics if the implementation misbehaves. Each case gets a fresh, empty implementation.

mod ledger;
pub mod sample;
mod tables;

pub use ledger::ledger;
pub use tables::tables;
