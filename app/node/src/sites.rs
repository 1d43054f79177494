//! Connects caches, which are agents and guests, with their servers for two purposes: the servers know each cache, and
//! a *site*, which is a cache with a subscription, has all subscribed tags.
//!
//! A server cannot call a cache, so a cache reports regularly ([`reporting`]). The server notes the report
//! ([`directory`]), and answers a site with the tags that match its patterns ([`inventory`]). The site fetches what has
//! changed ([`subscriber`]).

mod directory;
mod inventory;
mod reporting;
mod subscriber;

pub(super) use self::directory::CacheDirectory;
pub(super) use self::reporting::{Reporting, own_id};
