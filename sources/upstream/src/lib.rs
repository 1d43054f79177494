//! Other registries that a node mirrors, each a [`Source`](dockless_fetch::Source).
//!
//! [`UpstreamRegistry`] implements the source, and [`UpstreamAddress`] is the address of a registry with its name on
//! this node. [`Beside`] uses the same client for the registry in `swarm.beside`, and [`RemoteRegistry`] for copies.

mod accounts;
mod address;
mod beside;
mod blob;
mod callers;
mod challenge;
mod client;
mod contact;
mod credential_program;
mod delta;
mod error;
mod follower;
mod limits;
mod login;
mod marks;
mod members;
mod nearness;
mod parts;
mod public;
mod remote;
mod servers;
mod settings;
#[cfg(test)]
mod tests;
mod upstream;

pub use accounts::{AuthFileError, accounts};
pub use address::{UpstreamAddress, UpstreamAddressError};
pub use beside::{Beside, BesideAddress, BesideAddressError};
pub use callers::{Asker, CallerCheck};
pub use client::hosts::RegistryHost;
pub use credential_program::{CredentialHelperError, CredentialProgram};
pub use error::{RequestError, UpstreamSetupError};
pub use follower::{Follower, Following};
pub use login::{Account, AccountFiles, Credentials};
pub use members::Members;
pub use public::PublicBlobs;
pub use remote::RemoteRegistry;
pub use servers::Servers;
pub use settings::{FRESH_FOR, Settings, UpstreamMetrics};
pub use upstream::{ACCEPTED_MANIFESTS, CLUSTER, UpstreamRegistry};
