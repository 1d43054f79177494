//! Names the accounts and rules that collide with a reserved namespace, at the start of a node.

use dockless_meta::{Ledger, LedgerError};
use dockless_registry::Registry;
use dockless_registry::access::{Access, Namespace};

/// The most repositories of each namespace that patterns are tried on. A wildcard is found by the first.
const REPOSITORIES_MAX: usize = 100;

/// Logs a warning for each.
pub(super) async fn warn(access: &Access, registry: &Registry, ledger: &dyn Ledger) {
    let mut repositories = stored(ledger).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot list volumes and buckets; the rules for them are not checked");
        Vec::new()
    });
    let volumes = registry.volumes().map(|volumes| volumes.sizes()).unwrap_or_default();
    repositories
        .extend(volumes.into_iter().take(REPOSITORIES_MAX).map(|volume| volume.repository.to_string()));
    repositories.sort_unstable();
    for warning in access.namespace_warnings(&repositories).await {
        tracing::warn!("{warning}");
    }
}

/// The first repositories of each reserved namespace.
fn stored(ledger: &dyn Ledger) -> Result<Vec<String>, LedgerError> {
    let (view, mut found) = (ledger.view()?, Vec::new());
    for prefix in Namespace::ALL.map(Namespace::prefix) {
        let page = view.repositories(Some(prefix), REPOSITORIES_MAX)?;
        found.extend(page.iter().map(ToString::to_string).filter(|name| name.starts_with(prefix)));
    }
    Ok(found)
}
