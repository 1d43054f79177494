//! Blobs over Named Data Networking.
//!
//! [`Producer`] answers Interests with the blobs of a registry, [`Gateway`] is the registry of a machine that fetches blobs
//! over NDN, and [`Node`] forwards packets between programs.

mod address;
mod consumer;
mod directory;
mod face;
mod gateway;
mod node;
mod producer;
pub mod protocol;
mod router;
mod source;
#[cfg(test)]
mod tests;
mod uplink;

pub use address::{FaceAddress, NotAnAddress};
pub use consumer::{Consumer, LIMITS_DEFAULT};
pub use directory::{DIRECTORY_DEFAULT, DirectoryError, find_router};
pub use face::{Batch, Face, FaceSender, MTU_DEFAULT, connect, listen, pair};
pub use gateway::{Body, BodyError, Gateway, GatewayError, GatewaySettings};
pub use node::{Node, NodeStatus, Route};
pub use producer::{
    BlobParts, IsServed, NodeParts, Part, PartError, Producer, ProducerSettings, RegistryParts,
};
pub use router::RouterSettings;
pub use source::{NdnSource, NdnSourceSettings};
pub use uplink::{Uplink, UplinkSettings};
