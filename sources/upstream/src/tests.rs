//! Tests of a node that mirrors mock registries.

mod eviction;
mod fixture;
mod lists;
mod logins;
mod mock;
mod servers;
mod tags;
mod transfers;
