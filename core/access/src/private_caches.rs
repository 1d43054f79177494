//! How access control learns which cached repositories are private.

use std::sync::Weak;

/// Knows which cached repositories of upstream registries no wildcard may publish.
pub trait PrivateCaches: Send + Sync {
    /// Whether a repository has come, or would come, with a login, and its upstream has not shown it without one.
    fn is_private(&self, repository: &str) -> bool;
}

/// Weak, because the sources of a registry hold its access control.
pub(crate) type CacheCheck = Weak<dyn PrivateCaches>;
