//! Follows the ledger, and tells the rules which tags have changed. In a swarm, a rule may run on another member, whose
//! ledger does not see the change. Also deletes the rows of rules that no member has any more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::{EventFollower, ImageChange, LedgerError, Origin, View};
use dockless_oci::{Digest, Reference, RepositoryName, Tag};
use dockless_registry::jobs::{RepositoryQuestion, Topology, Unanswered, Workers};
use dockless_registry::{Error, signature_subject};
use dockless_runtime::Worker;
use serde::{Deserialize, Serialize};

use super::runner::Runner;
use super::{JOB_PREFIX, Replication, rows};
use crate::{CHECK_EVERY, may_run};

/// Tells the member that runs a rule what has changed.
const NOTIFY: RepositoryQuestion<Notice, ()> = RepositoryQuestion::new("replication", Duration::from_secs(5));

/// The least time between two reads of the ledger.
const READ_EVERY: Duration = Duration::from_millis(100);

/// The names in one request to another member.
const NAMES_AT_ONCE: usize = 200;

/// The names that wait for a member that does not answer. Its next comparison finds the others.
const UNSENT_MAX: usize = 100_000;

/// The manifests that are searched for the tags above one, and the tags of each.
const MANIFESTS_MAX: usize = 1_000;

/// Rows are deleted when no member had their rule at two checks that are this far apart.
const SWEEP_EVERY: Duration = Duration::from_secs(30 * 60);

/// What a member tells the others about a rule.
#[derive(Serialize, Deserialize)]
pub(super) struct Offer {
    pub(super) is_on_push: bool,
    pub(super) rows: [String; 2],
}

/// A request: these tags or manifests of the repository have changed.
#[derive(Serialize, Deserialize)]
struct Notice {
    job: String,
    names: Vec<String>,
}

type Names = BTreeSet<(RepositoryName, Reference)>;

/// Runs until the ledger ends.
pub(super) async fn follow(replication: Arc<Replication>) {
    let (ledger, clock) = (&replication.ledger, &*replication.runtime.clock);
    let (mut applied, mut after, mut unsent) = (ledger.applied(), None, BTreeMap::<String, Names>::new());
    let (mut sweep_at, mut unused) = (clock.monotonic() + SWEEP_EVERY, BTreeSet::new());
    let mut worker = Worker::every(&replication.runtime, "following changes for replication", CHECK_EVERY);
    while worker.next_round_or(applied.changed()).await && ledger.check() != Err(LedgerError::Stopped) {
        applied.mark_unchanged();
        // Read first: a rule that starts afterwards compares all tags up to here itself.
        let position = ledger.view().ok().map(|view| EventFollower::after(view.index()));
        let workers = replication.registry.jobs().workers();
        let mut own = replication.runners();
        own.retain(|runner| runner.rule.is_on_push && runner.is_running());
        let elsewhere = run_elsewhere(&workers);
        unsent.retain(|job, _| elsewhere.contains_key(job));
        let is_idle = own.is_empty() && elsewhere.is_empty();
        if is_idle {
            after = position;
        } else {
            let mut news = Names::new();
            if read(&replication, after.as_mut(), &own, &mut news) != Ok(true) {
                own.iter().for_each(|runner| runner.note_unknown());
                after = position;
            }
            for (job, member) in &elsewhere {
                let names = unsent.entry(job.clone()).or_default();
                names.extend(news.iter().take(UNSENT_MAX.saturating_sub(names.len())).cloned());
                send(&replication, job, member, names).await;
            }
        }
        if sweep_at <= clock.monotonic() {
            sweep_at = clock.monotonic() + SWEEP_EVERY;
            if let Err(error) = sweep(&replication, &workers, &mut unused).await {
                tracing::debug!(%error, "cannot delete the state of a removed replication rule; trying again later");
            }
        }
        clock.sleep(if is_idle { CHECK_EVERY } else { READ_EVERY }).await;
    }
}

fn offers(workers: &Workers) -> impl Iterator<Item = (&String, Offer)> {
    let all = workers.all().filter_map(|one| one.offers.as_deref()).flatten();
    let rules = all.filter(|(job, _)| job.starts_with(JOB_PREFIX));
    rules.flat_map(|(job, entries)| {
        entries.iter().filter_map(move |entry| Some((job, Offer::deserialize(entry).ok()?)))
    })
}

/// The rules that another member of the swarm runs on each push, with that member.
fn run_elsewhere(workers: &Workers) -> BTreeMap<String, String> {
    if workers.topology != Topology::Swarm {
        return BTreeMap::new();
    }
    let jobs: BTreeSet<&String> =
        offers(workers).filter(|(_, offer)| offer.is_on_push).map(|(job, _)| job).collect();
    let member = |job: &String| {
        let first = *workers.ranked(job, |one| may_run(one, job)).first()?;
        (!workers.is_own(first)).then(|| (job.clone(), first.id.clone()))
    };
    jobs.into_iter().filter_map(member).collect()
}

/// Tells the `own` rules of the next commands, and adds the changes that were made on this member to `news`. Returns
/// false if some were missed.
fn read(
    replication: &Replication,
    follower: Option<&mut EventFollower>,
    own: &[Arc<Runner>],
    news: &mut Names,
) -> Result<bool, LedgerError> {
    let view = replication.ledger.view()?;
    let Some(Ok(commands)) = follower.map(|follower| follower.next_changes(&view)).transpose()? else {
        return Ok(false);
    };
    for (change, origin) in commands.iter().flat_map(|command| &command.changes) {
        for name in changed_names(&view, change)? {
            if !own.is_empty() {
                let tags = tags_above(&view, &change.repository, name.clone())?;
                own.iter().for_each(|runner| runner.note(&change.repository, tags.iter().cloned()));
            }
            if matches!(origin, Origin::Own(_)) {
                news.insert((change.repository.clone(), name));
            }
        }
    }
    Ok(true)
}

/// The tag of a change, and the manifest that has got an attachment or a platform by it.
fn changed_names(view: &View, change: &ImageChange) -> Result<Vec<Reference>, LedgerError> {
    let mut names = Vec::from_iter(change.tag.clone().map(Reference::Tag));
    if let Some(digest) = change.digest.as_ref().filter(|_| !change.deleted) {
        let subject = view.facts(&change.repository, digest)?.and_then(|facts| facts.subject);
        let other = match &change.tag {
            Some(tag) => signature_subject(tag),
            None => Some(digest.clone()),
        };
        names.extend(subject.or(other).map(Reference::Digest));
    }
    Ok(names)
}

/// A tag itself, or the tags of the images that a manifest is part of or attached to.
fn tags_above(view: &View, repository: &RepositoryName, name: Reference) -> Result<Vec<Tag>, LedgerError> {
    let mut open: Vec<Digest> = match name {
        Reference::Tag(tag) => return Ok(vec![tag]),
        Reference::Digest(digest) => vec![digest],
    };
    let (mut tags, mut seen) = (Vec::new(), BTreeSet::new());
    while let Some(digest) = open.pop() {
        if seen.len() < MANIFESTS_MAX && seen.insert(digest.clone()) {
            tags.extend(view.tags_of(repository, &digest, MANIFESTS_MAX)?);
            open.extend(view.referencing(repository, &digest, MANIFESTS_MAX)?);
            open.extend(view.facts(repository, &digest)?.and_then(|facts| facts.subject));
        }
    }
    Ok(tags)
}

/// Sends names to the member that runs a rule, and keeps those that it has not taken.
async fn send(replication: &Replication, job: &str, member: &str, names: &mut Names) {
    let jobs = replication.registry.jobs();
    while let Some((repository, _)) = names.first().cloned() {
        let batch: Vec<_> =
            names.iter().take_while(|(other, _)| *other == repository).take(NAMES_AT_ONCE).cloned().collect();
        let notice =
            Notice { job: job.to_owned(), names: batch.iter().map(|(_, name)| name.to_string()).collect() };
        if jobs.shares_with(member, &repository) {
            let sent = NOTIFY.ask(jobs, member, &repository, &notice).await;
            if !matches!(sent, Ok(()) | Err(Unanswered::Refused)) {
                return;
            }
        }
        for name in &batch {
            names.remove(name);
        }
    }
}

/// Deletes the rows that were `unused` at the previous check too, and notes those that are now.
async fn sweep(
    replication: &Replication,
    workers: &Workers,
    unused: &mut BTreeSet<String>,
) -> Result<(), Error> {
    let before = std::mem::take(unused);
    if !workers.is_settled || !workers.knows_all_offers() {
        return Ok(());
    }
    *unused = rows::owners(&replication.ledger.view()?)?;
    for owner in offers(workers).flat_map(|(_, offer)| offer.rows) {
        unused.remove(&owner);
    }
    for owner in before.iter().filter(|owner| unused.contains(*owner)).collect::<Vec<_>>() {
        rows::delete(&*replication.ledger, owner).await?;
    }
    Ok(())
}

/// Starts to take the notices of other members.
pub(super) fn answer_members(replication: &Arc<Replication>) {
    NOTIFY.answer(
        replication.registry.jobs(),
        replication,
        |this, asker, Notice { job, names }| async move {
            let runner = this.runners().into_iter().find(|one| one.rule.job() == job && one.rule.is_on_push);
            let runner = runner.filter(|runner| runner.is_running());
            let runner = runner.ok_or_else(|| Unanswered::failed("this member does not run the rule"))?;
            let view = this.ledger.view().map_err(Unanswered::failed)?;
            for name in names.iter().filter_map(|name| Reference::parse(name).ok()) {
                let tags = tags_above(&view, &asker.repository, name).map_err(Unanswered::failed)?;
                runner.note(&asker.repository, tags);
            }
            Ok(())
        },
    );
}
