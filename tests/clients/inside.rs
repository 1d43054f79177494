//! Shared by the client tests: nodes, sandboxes, images, daemons and programs.

pub(crate) mod ctr;
pub(crate) mod daemon;
pub(crate) mod engines;
pub(crate) mod ethernet;
pub(crate) mod layout;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod other_host;
pub(crate) mod registry;
pub(crate) mod sandbox;
pub(crate) mod tar;
pub(crate) mod tool;
mod trixie;

pub(crate) use daemon::{Containerd, Daemon, Dockerd, DockerdOptions, PodmanService};
pub(crate) use engines::ImageStore;
pub(crate) use layout::{Flavour, Layout, Stored};
pub(crate) use node::Node;
pub(crate) use other_host::OtherHost;
pub(crate) use sandbox::Sandbox;
