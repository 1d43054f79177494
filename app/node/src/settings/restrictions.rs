//! What a preview adds to the [effects](super::effects) of settings: what would be refused, and where requests would go.
//! That takes reading images, so a real change does not wait for it.

use std::sync::Arc;
use std::time::Duration;

use dockless_api::readable::{duration, size};
use dockless_oci::RepositoryName;
use dockless_registry::gc::retention::Retention;
use dockless_registry::{Error, PolicyMode, PolicyRule, QuotaUse, Settings, signature_subject};
use dockless_rest::settings::{Effect, EffectKind};
use dockless_runtime::timeout;
use dockless_swarm::Forecast as _;
use dockless_sync::Direction;

use super::LiveSettings;
use super::effects::unknown;
use super::state::InForce;

/// The time limit for the tags of all repositories, and the tags of one that are looked at.
const TAGS_WITHIN: Duration = Duration::from_secs(10);
const TAGS_MAX: usize = 1_000;

/// What happens to tags, in the order of [`Tags`].
const OUTCOMES: [&str; 3] = [
    "these tags can no longer be moved or deleted",
    "pulls of these tags are refused",
    "pulls of these tags get a warning",
];

/// For each outcome, the repositories with their tags.
type Tags = [Vec<String>; OUTCOMES.len()];

pub(super) async fn of_settings(live: &Arc<LiveSettings>, before: &InForce, after: &InForce) -> Vec<Effect> {
    let (old, new) = (before.registry(&live.data), after.registry(&live.data));
    let mut effects = quotas(live, &old, &new).await;
    let (own, other) = (&before.shared.settings, &after.shared.settings);
    effects.extend(
        new.storage
            .retention_rules()
            .filter(|rule| old.storage.retention_rules().all(|known| known != *rule))
            .filter_map(retention),
    );
    let has_same_tags =
        (&own.tags, &own.trust, &own.organisation) == (&other.tags, &other.trust, &other.organisation);
    if has_same_tags
        && (&own.webhook, &own.replication, &own.upstream)
            == (&other.webhook, &other.replication, &other.upstream)
    {
        return effects;
    }
    let (repositories, gap) = live.repositories().await;
    effects.extend(requests(before, after, &repositories));
    if !has_same_tags {
        let (mut found, mut checked) = (Tags::default(), 0);
        let check = async {
            for repository in &repositories {
                checked +=
                    usize::from(check_tags(live, repository, (&old, &new), &mut found).await == Ok(true));
            }
        };
        // The repositories that are left count as unchecked.
        let _ = timeout(&*live.runtime.clock, TAGS_WITHIN, Box::pin(check)).await;
        for (outcome, names) in OUTCOMES.iter().zip(found).filter(|(_, names)| !names.is_empty()) {
            effects
                .push(Effect::new(EffectKind::Restricted, format!("{outcome}: {}", Effect::listed(&names))));
        }
        effects.extend((checked < repositories.len()).then(|| unknown("some tags were not checked")).or(gap));
    }
    effects
}

/// What a retention rule does from now on, in words.
fn retention(Retention { repositories, keep }: &Retention) -> Option<Effect> {
    let kept = keep.conditions(duration);
    let text = format!(
        "from now on, this retention rule keeps of {} in {repositories} only {}",
        keep.scope(),
        kept.join(", and ")
    );
    (!kept.is_empty() && keep.newest < usize::MAX).then(|| Effect::new(EffectKind::Restricted, text))
}

/// Adds the tags that new rules restrict. Returns whether all were looked at.
async fn check_tags(
    live: &LiveSettings,
    repository: &RepositoryName,
    (old, new): (&Settings, &Settings),
    found: &mut Tags,
) -> Result<bool, Error> {
    let is_same = |one: &PolicyRule, other: &PolicyRule| {
        *one == PolicyRule { id: one.id, list: one.list, ..other.clone() }
    };
    let (known, mut rules) = (old.policy_of(repository), new.policy_of(repository));
    rules.retain(|rule| !known.iter().any(|other| is_same(rule, other)));
    let may_freeze = new.storage.has_immutable(repository)
        && new.storage.immutable_tags != old.storage.immutable_tags
        && !live.registry.is_mirrored(repository);
    if rules.is_empty() && !may_freeze {
        return Ok(true);
    }
    let mut tags = Vec::new();
    {
        let (view, _) = live.registry.contents().repository(repository).await?.complete()?;
        for tag in view.first_tags(TAGS_MAX)? {
            tags.extend(view.tag(&tag)?.map(|digest| (tag, digest)));
        }
    }
    let (is_whole, mut names) = (tags.len() < TAGS_MAX, Tags::default());
    for (tag, digest) in tags {
        if may_freeze
            && new.storage.is_immutable(repository, &tag)
            && !old.storage.is_immutable(repository, &tag)
        {
            names[0].push(tag.to_string());
        }
        if signature_subject(&tag).is_some() {
            continue;
        }
        for rule in &rules {
            if !live.registry.policy().would_meet(rule, repository, &digest).await? {
                names[if rule.mode == PolicyMode::Enforce { 1 } else { 2 }].push(tag.to_string());
                break;
            }
        }
    }
    for (found, names) in found.iter_mut().zip(names).filter(|(_, names)| !names.is_empty()) {
        found.push(format!("{repository} ({})", Effect::listed(&names)));
    }
    Ok(is_whole)
}

async fn quotas(live: &LiveSettings, old: &Settings, new: &Settings) -> Vec<Effect> {
    let added = Vec::from_iter(
        new.storage.quotas.iter().filter(|quota| !old.storage.quotas.contains(quota)).cloned(),
    );
    let registry = live.registry.for_clients();
    let uses = live.runtime.blocking("use of quotas", move || registry.use_of_quotas(&added)).await;
    let effect = |QuotaUse { quota, used }| {
        let fullest = if quota.each { "the fullest of " } else { "" };
        let outcome = if used >= quota.bytes { ", so pushes there are refused" } else { "" };
        let (name, used, limit) = (quota.name(), size(used), size(quota.bytes));
        Effect::new(EffectKind::Restricted, format!("{fullest}{name} uses {used} of {limit}{outcome}"))
    };
    match uses.map_err(Error::from).flatten() {
        Ok(uses) => uses.into_iter().map(effect).collect(),
        Err(error) => vec![unknown(error)],
    }
}

/// The new or changed upstreams, replication rules and webhooks.
fn requests(before: &InForce, after: &InForce, repositories: &[RepositoryName]) -> Vec<Effect> {
    let (old, new) = (&before.shared.settings, &after.shared);
    let covered = |covers: &dyn Fn(&RepositoryName) -> bool| {
        let names = Vec::from_iter(repositories.iter().filter(|name| covers(name)).map(ToString::to_string));
        if names.is_empty() { "none of the present repositories".to_owned() } else { Effect::listed(&names) }
    };
    let upstreams = new.upstreams.iter().filter(|part| !old.upstream.contains(&part.entry)).map(|part| {
        let address = &part.entry.address.0;
        format!("images of {} can be pulled from this registry as {}/NAME", address.host(), address.name())
    });
    let rules = new.rules.iter().filter(|part| !old.replication.contains(&part.entry)).map(|part| {
        let rule = &part.made;
        let deletions = match (rule.deletes, rule.direction) {
            (false, _) => "",
            (true, Direction::Push) => ". What is deleted here, also by retention, is deleted there",
            (true, _) => ". What is deleted there, also by retention, is deleted here",
        };
        format!(
            "the rule `{}` {}; here that concerns {}{deletions}",
            rule.name,
            rule.description(),
            covered(&|name| rule.covers(name))
        )
    });
    let webhooks = new.webhooks.iter().filter(|part| !old.webhook.contains(&part.entry)).map(|part| {
        let patterns = &part.made.repositories;
        let names =
            covered(&|name| patterns.is_empty() || patterns.iter().any(|one| one.matches(name.as_str())));
        format!(
            "{} learns of pushes and deletions in {names}",
            dockless_webhooks::without_secret(&part.made.url)
        )
    });
    upstreams.chain(rules).chain(webhooks).map(|text| Effect::new(EffectKind::Connected, text)).collect()
}
