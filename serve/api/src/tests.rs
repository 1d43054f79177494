//! Tests of the complete handler without sockets, on a simulated machine with ledger and store in memory.

mod access;
mod admin;
mod admission;
mod appc;
mod blobs;
mod browser;
mod console;
mod deleted;
mod docker_v1;
mod engines;
mod files;
mod fixture;
mod handler;
mod lists;
mod log;
mod loopback;
mod manifests;
mod ollama;
mod probe;
mod response_body;
mod rest;
mod rights;
mod settings;
mod sources;
mod torrents;
mod uploads;
