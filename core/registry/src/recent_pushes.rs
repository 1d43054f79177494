//! Remembers the manifests that container engines have just pushed.
//!
//! An engine may read its manifest back after a push. That request looks like a pull, which the trust policy could
//! refuse. The registry therefore allows the same client to read the manifest for a short time.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use dockless_access::Principal;
use dockless_oci::{Digest, RepositoryName};
use dockless_runtime::Lru;

/// The maximum number of remembered pushes. Each takes about 300 bytes.
const PUSHES_MAX: usize = 10_000;

/// A manifest, and the client that pushed it.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Push {
    pub(crate) repository: RepositoryName,
    pub(crate) digest: Digest,
    pub(crate) principal: Principal,
    pub(crate) address: Option<IpAddr>,
    /// The client's `User-Agent`.
    pub(crate) agent: Arc<str>,
}

/// The latest pushes to repositories that have a trust policy rule. The value is the time on the monotonic clock until
/// which the manifest may be read back.
pub(crate) struct RecentPushes(pub(crate) Lru<Push, Duration>);

impl Default for RecentPushes {
    fn default() -> Self {
        Self(Lru::new(PUSHES_MAX))
    }
}
