//! The manifests that engines have just pushed, which they may read back.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dockless_access::Principal;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::Lru;

/// The maximum number of remembered pushes, some 300 bytes each.
const PUSHES_MAX: usize = 10_000;

/// A manifest, and the client that pushed it.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Push {
    pub(crate) repository: RepositoryName,
    pub(crate) digest: Digest,
    pub(crate) principal: Principal,
    pub(crate) address: Option<IpAddr>,
    pub(crate) agent: Arc<str>,
}

/// The latest pushes of engines to repositories with a trust policy rule, and until when each may be read back.
pub(crate) struct RecentPushes(pub(crate) Lru<Push, Duration>);

impl Default for RecentPushes {
    fn default() -> Self {
        Self(Lru::new(PUSHES_MAX))
    }
}
