//! Lets the members of a swarm (a peer-to-peer group of nodes) exchange blobs in pieces, as in BitTorrent. The crate
//! `dockless-pieces` decides which piece goes where; this crate manages the connections and the files.
//!
//! A [`PieceDownload`] receives one blob. [`Pieces`] manages all exchanges of a node.

mod pieces;

pub use pieces::download::PieceDownload;
pub use pieces::{Lookup, Pieces};
