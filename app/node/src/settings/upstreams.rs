//! Keeps pushed images from becoming the cache of a new upstream, which may delete them at any time.

use dockless_config::failure::Failure;
use dockless_meta::LedgerError;
use dockless_oci::RepositoryName;

use super::state::InForce;
use super::{LiveSettings, NAMED_MAX, named};
use crate::failed;

/// Fails if an upstream that only `after` has would take over repositories of this registry.
pub(super) async fn check_names(
    live: &LiveSettings,
    before: &InForce,
    after: &InForce,
) -> Result<(), Failure> {
    let known = names(before);
    for name in names(after).into_iter().filter(|name| !known.contains(name)) {
        let mut taken =
            repositories_below(live, &name).await.map_err(failed("cannot list the repositories"))?;
        // Another member may mirror it already.
        taken.retain(|repository| live.registry.check_not_mirrored(repository).is_ok());
        let mut taken: Vec<String> = taken.iter().map(RepositoryName::to_string).collect();
        taken.sort();
        taken.dedup();
        taken.truncate(NAMED_MAX);
        if !taken.is_empty() {
            return Err(Failure::usage(format!(
                "the upstream `{name}` would turn repositories such as {} into a cache, whose images can be evicted",
                named(&taken)
            ))
            .hint("give it another name with `address = \"NAME=URL\"`, or delete them first with `dockless rm`"));
        }
    }
    Ok(())
}

fn names(in_force: &InForce) -> Vec<String> {
    in_force.upstreams().iter().map(|upstream| upstream.traits().label.clone()).collect()
}

/// The first repositories of this node, and those of other members, whose names begin with `name/`.
async fn repositories_below(live: &LiveSettings, name: &str) -> Result<Vec<RepositoryName>, LedgerError> {
    let prefix = format!("{name}/");
    let mut all = live.ledger.view()?.repositories(Some(&prefix), NAMED_MAX)?;
    all.extend(live.registry.contents().repositories_of_members(&prefix).await);
    all.retain(|repository| repository.as_str().starts_with(&prefix));
    Ok(all)
}
