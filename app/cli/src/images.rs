//! The commands that show and change repositories, tags and images.
pub(crate) mod about;
pub(crate) mod bin;
pub(crate) mod changes;
pub(crate) mod files;
pub(crate) mod history;
pub(crate) mod inspect;
mod interruption;
pub(crate) mod ls;
pub(crate) mod reach;
pub(crate) mod rename;
pub(crate) mod rm;
pub(crate) mod running;
pub(crate) mod scan;
pub(crate) mod tag;
pub(crate) mod tags;
pub(crate) mod unreserve;
pub(crate) mod vulnerable;
