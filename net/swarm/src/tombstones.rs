//! Removes tombstones, the records of deletions, once every member has learnt them.
//!
//! A member that has missed a deletion would bring the image back if no tombstone were left. So age alone removes none.
//! A node that has old tombstones does this:
//!
//! 1. It calls the roll: it asks each member that it knows, and each member that one of these knows or misses. Unless
//!    all of them answer, it keeps its tombstones.
//! 2. It sends the tombstones to all members that may read their repository. Each stores them, and names those that it
//!    could not apply.
//! 3. It tells these members to remove the tombstones that all have applied. If each removed them at its own time, it
//!    would get them back from the others.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::{NameChange, NewStamp, NodeId, Restamp, View};
use dockless_oci::{Reference, RepositoryName};
use dockless_overlay::table::MEMBERS_MAX;
use dockless_peers::calls::{self, Outgoing};
use dockless_peers::wire::{Change, Hint, Roll};
use dockless_peers::{PeerError, Peers, Request, Response, label};
use dockless_registry::Error;
use dockless_runtime::Worker;
use dockless_transport::Member;
use futures_util::future::join_all;
use http::StatusCode;

/// How long a tombstone is kept at least. Until then it also reaches a node that has left, or a restored one.
const KEPT_AT_LEAST: Duration = Duration::from_secs(90 * 24 * 3600);

/// How long a starting node waits for the members to connect, before it looks for old tombstones.
const FIRST_SEARCH_AFTER: Duration = Duration::from_secs(60);

/// How often a node looks for old tombstones. Each search reads all names.
const SEARCH_EVERY: Duration = Duration::from_secs(6 * 3600);

/// The number of names that are read at once, and the maximum number of tombstones in a request: about 170 kB.
const PAGE: usize = 500;

/// The number of members that are asked at the same time.
const ASKED_AT_ONCE: usize = 16;

/// Why old tombstones stay for now.
#[derive(Debug, thiserror::Error)]
enum Obstacle {
    #[error(
        "the member {} does not answer; if it is gone for good, run `dockless swarm forget {:.8}`",
        label(.0),
        .0.node.to_string()
    )]
    Absent(Box<Member>),
    /// 0.4.0 does not know these requests.
    #[error("the member {0} runs an earlier release; upgrade it")]
    Outdated(String),
    #[error("the member {0} did not confirm them, because {1}")]
    Unconfirmed(String, #[source] PeerError),
    #[error("this node has not reached its swarm")]
    NotConnected,
    #[error("the swarm has {MEMBERS_MAX} or more other members, too many to ask all")]
    TooManyMembers,
    #[error(transparent)]
    Registry(#[from] Error),
}

/// Removes old tombstones until the node leaves the swarm.
pub(crate) async fn keep_removing(peers: Arc<Peers>) {
    let mut worker = Worker::every(&peers.runtime, "removing the records of old deletions", SEARCH_EVERY)
        .first_after(FIRST_SEARCH_AFTER);
    while worker.next_round().await {
        let result = match Box::pin(remove_old(&peers)).await {
            Ok(()) => Ok(()),
            Err(Obstacle::Registry(error)) => Err(error),
            // Waiting for other members is no failure of this node.
            Err(obstacle) => {
                tracing::warn!(
                    "the records of deletions older than 90 days are kept until all members have them: {obstacle}"
                );
                Ok(())
            }
        };
        worker.record(&result);
    }
}

fn old_before_ms(peers: &Peers) -> u64 {
    peers.runtime.clock.unix_ms().saturating_sub(KEPT_AT_LEAST.as_millis() as u64)
}

fn is_old_tombstone(change: &NameChange, before_ms: u64) -> bool {
    change.target.is_none() && change.stamp.time_ms < before_ms
}

async fn remove_old(peers: &Peers) -> Result<(), Obstacle> {
    let before_ms = old_before_ms(peers);
    // An agent only caches another registry, which decides what is deleted.
    if peers.sharing.settings.is_agent || peers.guest.is_some() {
        return Ok(peers.registry.forget_deletions(before_ms).await?);
    }
    let repositories = repositories_with_old_tombstones(peers, before_ms).await?;
    if repositories.is_empty() {
        return Ok(());
    }
    let members = call_roll(peers).await?;
    for repository in &repositories {
        // The deletions in a mirror concern only the cache of one node.
        let is_exchanged = !peers.registry.is_mirrored(repository);
        let may_read = |member: &&Member| is_exchanged && peers.sharing.may_read(Some(member), repository);
        let readers = Vec::from_iter(members.iter().filter(may_read));
        let mut after = None;
        loop {
            let (tombstones, next) = applied_here(peers, repository, after.as_ref(), before_ms)?;
            if !tombstones.is_empty() {
                remove_everywhere(peers, &readers, repository, tombstones).await?;
            }
            after = next;
            if after.is_none() {
                break;
            }
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}

async fn repositories_with_old_tombstones(
    peers: &Peers,
    before_ms: u64,
) -> Result<BTreeSet<RepositoryName>, Error> {
    let job = peers.runtime.job("finding old deletions");
    let view = peers.registry.stored().view()?.for_job(&job);
    let find = move || {
        let found = RefCell::new(BTreeSet::new());
        let searched = view.find_changes(|change, _| {
            if is_old_tombstone(change, before_ms) {
                found.borrow_mut().insert(change.repository.clone());
            }
            false
        });
        searched.map(|_| found.into_inner())
    };
    Ok(peers.runtime.blocking("find old deletions", find).await??)
}

/// The old tombstones in one page of a repository's names that this node has applied, and where the next page begins.
fn applied_here(
    peers: &Peers,
    repository: &RepositoryName,
    after: Option<&Reference>,
    before_ms: u64,
) -> Result<(Vec<NameChange>, Option<Reference>), Error> {
    let view = peers.registry.stored().view()?;
    let (changes, next) = view.changes(repository, after, PAGE)?;
    let mut tombstones = Vec::new();
    for change in changes {
        if is_old_tombstone(&change, before_ms) && is_applied(&view, &change)? {
            tombstones.push(change);
        }
    }
    Ok((tombstones, next))
}

/// Whether this node has nothing left that a tombstone deletes.
fn is_applied(view: &View, tombstone: &NameChange) -> Result<bool, Error> {
    let NameChange { repository, name, stamp, .. } = tombstone;
    if let Some(push) = view.change(repository, name)?.filter(|known| known.target.is_some()) {
        return Ok(push.stamp >= *stamp);
    }
    let Reference::Digest(digest) = name else { return Ok(true) };
    Ok(view.manifest_head(repository, digest)?.is_none() && view.tags_of(repository, digest, 1)?.is_empty())
}

/// All other members of the swarm, if all of them answer.
async fn call_roll(peers: &Peers) -> Result<Vec<Member>, Obstacle> {
    let own = peers.discovery.id();
    let mut unasked = [peers.discovery.members(), peers.unlisted_absentees()].concat();
    if unasked.is_empty() && !peers.is_only_member() {
        return Err(Obstacle::NotConnected);
    }
    let mut named = BTreeSet::from_iter(unasked.iter().map(|member| member.node));
    let mut present = Vec::new();
    while !unasked.is_empty() {
        if named.len() >= MEMBERS_MAX {
            return Err(Obstacle::TooManyMembers);
        }
        let asked = unasked.split_off(unasked.len().saturating_sub(ASKED_AT_ONCE));
        for answer in
            join_all(Vec::from_iter(asked.into_iter().map(|member| ask_for_roll(peers, member)))).await
        {
            let (member, Roll { members, absentees }) = answer?;
            present.push(member);
            for contact in members.into_iter().filter_map(Hint::contact) {
                if contact.node != own && !peers.has_departed(&contact.node) && named.insert(contact.node) {
                    peers.discovery.introduce(&contact);
                    unasked.push(peers.member(&contact.node));
                }
            }
            for (id, name) in absentees {
                if let Ok(node) = id.parse::<NodeId>()
                    && node != own
                    && named.insert(node)
                {
                    unasked.push(Member::named(node, &name));
                }
            }
        }
    }
    Ok(present)
}

/// Returns the member as it describes itself now, and the members that it knows.
async fn ask_for_roll(peers: &Peers, member: Member) -> Result<(Member, Roll), Obstacle> {
    let Some(described) = peers.discovery.reach(&member.node).await else {
        return Err(Obstacle::Absent(Box::new(member)));
    };
    match peers.client.json(&member.node, calls::ListMembers::request()).await {
        Ok(Some(roll)) => Ok((described, roll)),
        Ok(None) => Err(Obstacle::Outdated(label(&described))),
        Err(error) => Err(Obstacle::Unconfirmed(label(&described), error)),
    }
}

/// Handles [`calls::ListMembers`].
pub(crate) fn on_roll_request(peers: &Peers) -> Response {
    let absentees =
        peers.unlisted_absentees().into_iter().map(|member| (member.node.to_string(), member.name));
    calls::ListMembers::respond(&Roll {
        absentees: absentees.collect(),
        members: peers.discovery.select(|member| Some(Hint::of(member))),
    })
}

/// Steps 2 and 3, for some tombstones of one repository.
async fn remove_everywhere(
    peers: &Peers,
    members: &[&Member],
    repository: &RepositoryName,
    mut tombstones: Vec<NameChange>,
) -> Result<(), Obstacle> {
    let request = |tombstones: &[NameChange]| {
        let signed = tombstones.iter().map(|change| peers.signed(change.clone())).collect();
        calls::SendTombstones::request(repository, &signed)
    };
    let unapplied = send_to_all(peers, members, request(&tombstones)).await?;
    tombstones.retain(|tombstone| !unapplied.contains(&tombstone.name.to_string()));
    if tombstones.is_empty() {
        return Ok(());
    }
    send_to_all(peers, members, request(&tombstones).flag("remove")).await?;
    Ok(remove_here(peers, &tombstones).await?)
}

/// Returns the names whose tombstones some member has not applied.
async fn send_to_all(
    peers: &Peers,
    members: &[&Member],
    request: Outgoing<Vec<String>>,
) -> Result<BTreeSet<String>, Obstacle> {
    let mut unapplied = BTreeSet::new();
    for members in members.chunks(ASKED_AT_ONCE) {
        let mut sending = Vec::new();
        for member in members {
            sending.push(peers.client.json(&member.node, request.clone()));
        }
        for (member, answer) in members.iter().zip(join_all(sending).await) {
            let names = answer.map_err(|error| Obstacle::Unconfirmed(label(member), error))?;
            unapplied.extend(names.ok_or_else(|| Obstacle::Outdated(label(member)))?);
        }
    }
    Ok(unapplied)
}

/// Removes those of the tombstones that are old and still the latest change of their name.
async fn remove_here(peers: &Peers, tombstones: &[NameChange]) -> Result<(), Error> {
    let before_ms = old_before_ms(peers);
    let view = peers.registry.stored().view()?;
    let mut removals = Vec::new();
    for NameChange { repository, name, stamp, .. } in tombstones {
        let known = view.change(repository, name)?;
        if known.is_some_and(|known| known.stamp == *stamp && is_old_tombstone(&known, before_ms)) {
            let (repository, name) = (repository.clone(), name.clone());
            removals.push(Restamp {
                repository,
                name,
                from_ms: Some(stamp.time_ms),
                to: NewStamp::Forgotten,
            });
        }
    }
    drop(view);
    peers.registry.restamp(removals).await
}

/// Handles [`calls::SendTombstones`]. `repository` is `None` if this node does not share it with the sender.
pub(crate) async fn on_tombstones(
    peers: &Peers,
    sender: &Member,
    repository: Option<&RepositoryName>,
    request: &Request,
) -> Response {
    let Some(changes) = calls::SendTombstones::read(&request.body) else {
        return Response::refusal(StatusCode::BAD_REQUEST, "this is not a valid list of deletions");
    };
    let Some(repository) = repository.filter(|name| !peers.registry.is_mirrored(name)) else {
        return calls::SendTombstones::respond(&Vec::new());
    };
    let verified = changes.iter().cloned().filter_map(Change::verified);
    let tombstones =
        Vec::from_iter(verified.filter(|change| change.repository == *repository && change.target.is_none()));
    if tombstones.len() < changes.len() {
        return Response::refusal(StatusCode::BAD_REQUEST, "not all of these are signed deletions");
    }
    let handled = if request.get("remove").is_none() {
        apply(peers, sender, repository, changes, &tombstones).await
    } else if peers.sharing.trusts_names_of(sender) && !peers.sharing.excludes(sender, repository) {
        remove_here(peers, &tombstones).await.map(|()| Vec::new())
    } else {
        Ok(Vec::new())
    };
    match handled {
        Ok(unapplied) => calls::SendTombstones::respond(&unapplied),
        Err(error) => Response::refusal(StatusCode::SERVICE_UNAVAILABLE, &error.to_string()),
    }
}

/// Merges tombstones, given both as they were sent and as verified. Returns the names that are not deleted afterwards.
async fn apply(
    peers: &Peers,
    sender: &Member,
    repository: &RepositoryName,
    changes: Vec<Change>,
    tombstones: &[NameChange],
) -> Result<Vec<String>, Error> {
    if !peers.sharing.excludes(sender, repository) {
        peers.merge(repository, peers.accepted(sender, repository, changes)).await?;
    }
    let view = peers.registry.stored().view()?;
    let mut unapplied = Vec::new();
    for tombstone in tombstones {
        if !is_applied(&view, tombstone)? {
            unapplied.push(tombstone.name.to_string());
        }
    }
    Ok(unapplied)
}
