//! Tests of a node that mirrors mock registries.

mod eviction;
mod fixture;
mod lists;
mod logins;
mod mock;
mod tags;
mod transfers;
