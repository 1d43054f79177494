//! The command line of the real binary: output, files and exit codes.

mod accounts;
mod backup;
mod commands;
pub(crate) mod domain;
mod engines;
mod images;
mod join;
mod limits;
mod protection;
mod questions;
mod release;
mod serve;
mod signals;
mod targets;
mod trust;
