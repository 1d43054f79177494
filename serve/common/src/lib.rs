//! Rules that all HTTP servers of a node share.

pub mod browser;
