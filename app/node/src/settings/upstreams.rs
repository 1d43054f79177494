//! Keeps pushed images from becoming the cache of a new upstream, which may delete them at any time.

use dockless_config::failure::Failure;
use dockless_config::shared::history::History;
use dockless_meta::{LedgerError, View};
use dockless_oci::RepositoryName;

use super::state::InForce;
use super::{LiveSettings, NAMED_MAX, accepted, named};
use crate::failed;

/// Fails if an upstream that only `after` has would take over repositories of this registry.
pub(super) async fn check_names(
    live: &LiveSettings,
    before: &InForce,
    after: &InForce,
) -> Result<(), Failure> {
    let known = names(before);
    for name in names(after).into_iter().filter(|name| !known.contains(name)) {
        let taken = match live.ledger.view().and_then(|view| pushed_since_removal(live, &view, &name)) {
            Ok(None) => repositories_below(live, &name).await,
            other => other.map(Option::unwrap_or_default),
        };
        let mut taken = taken.map_err(failed("cannot list the repositories"))?;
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

/// The names of the upstreams that only `before` has.
pub(super) fn removed(before: &InForce, after: &InForce) -> Vec<String> {
    let left = names(after);
    names(before).into_iter().filter(|name| !left.contains(name)).collect()
}

/// The first repository below `name/` that is more than the cache which a removed upstream has left; `None` if no such
/// removal is known. The other members of a swarm check their own.
fn pushed_since_removal(
    live: &LiveSettings,
    view: &View,
    name: &str,
) -> Result<Option<Vec<RepositoryName>>, LedgerError> {
    let Some(removed_ms) = History::read(view)?.removal_of_upstream(name) else { return Ok(None) };
    let pushed = if view.member()?.is_some() {
        accepted::pushed_in_swarm(view, name, Some(&live.registry))?
    } else {
        accepted::written_since(view, name, Some(removed_ms))?
    };
    Ok(Some(Vec::from_iter(pushed)))
}

fn names(in_force: &InForce) -> Vec<String> {
    in_force.upstreams().iter().map(|upstream| upstream.traits().label.clone()).collect()
}

/// The first repositories of this node, and those of other members, whose names begin with `name/`.
async fn repositories_below(live: &LiveSettings, name: &str) -> Result<Vec<RepositoryName>, LedgerError> {
    let prefix = format!("{name}/");
    let mut all = live.ledger.view()?.repositories(Some(&prefix), NAMED_MAX)?;
    // A member that is away leaves the upstream out for itself when it returns.
    if let Ok(of_members) = live.registry.contents().repositories_of_members(&prefix).await {
        all.extend(of_members.with_gap().0);
    }
    all.retain(|repository| repository.as_str().starts_with(&prefix));
    Ok(all)
}
