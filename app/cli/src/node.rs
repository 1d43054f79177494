//! The commands that run a node and show its state.
pub(crate) mod allocator;
pub(crate) mod check_config;
pub(crate) mod engines;
pub(crate) mod entrypoint;
pub(crate) mod healthcheck;
pub(crate) mod hold_mounts;
mod packaged_file;
pub(crate) mod pulls;
pub(crate) mod serve;
pub(crate) mod settings;
pub(crate) mod status;
pub(crate) mod stop;
pub(crate) mod upgrade_steps;
pub(crate) mod uploads;
pub(crate) mod version;
