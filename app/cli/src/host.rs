//! The commands that set up other programs of this machine, or mount on it.
pub(crate) mod check;
pub(crate) mod client_files;
pub(crate) mod commit;
pub(crate) mod kubernetes;
pub(crate) mod mirror;
pub(crate) mod mount;
pub(crate) mod snapshotter;
pub(crate) mod trust;
pub(crate) mod volume;
