//! The commands that move images between registries and files.

pub(crate) mod copy;
pub(crate) mod export;
mod foreign;
mod image_list;
pub(crate) mod import;
pub(crate) mod move_in;
pub(crate) mod prefetch;
mod receipt;
pub(crate) mod receive;
pub(crate) mod replicate;
pub(crate) mod send;
