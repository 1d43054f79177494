//! Signatures and encryption of images. Everything here is pure: no network, no disk, no clock.

mod der;
pub mod encryption;
pub mod fuzz;
pub mod keys;
pub mod openpgp;
pub mod signatures;
