//! `dockless send`: hands images to the engines of other machines, without a registry between them.
//!
//! An [`ImageSource`] is written as the archive that `docker load` reads. A [`Delivery`] pipes it into the [`Shell`] of a
//! [`Target`], without the layers that its engine has; if the target has this program, its [`Receiver`] adds deltas and
//! resumption. An [`Offer`] serves the whole archive over HTTP.
//!
//! Most functions block, because they drive other programs through pipes. They need a tokio runtime on another thread.

mod archive;
mod background;
mod codec;
mod delivery;
mod delta;
mod image;
mod inventory;
mod local_engine;
mod offer;
mod receiver;
mod remote;
mod remote_engine;
mod scratch;
mod shell;
mod source;
mod ssh;
mod store;
mod target;

pub use archive::SendProgress;
pub use delivery::{Delivered, Delivery};
pub use image::parse_platform;
pub use local_engine::LocalEngines;
pub use offer::{Offer, lan_addresses};
pub use receiver::{RECEIVER_PROTOCOL, Receiver};
pub use remote::encode_layers;
pub use remote_engine::RemoteEngine;
pub use scratch::Scratch;
pub use shell::Shell;
pub use source::{ImageSource, Wanted};
pub use ssh::{Destination, Login};
pub use store::{EngineKind, StoreChoice};
pub use target::Target;
