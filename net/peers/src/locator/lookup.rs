//! Runs a [`Lookup`], which finds the members that have a repository: sends its requests, and collects the changes of
//! tags and manifests (*names*) that those members know.
//!
//! The lookup asks the members closest to the repository for their *directory* entry, which lists the *holders*
//! (members that have some of the repository) and the writers. A holder's *claim* says what it has, such as a replica.
//! A *lease* lets a member answer for a tag for a while without asking the replica holders. The *ledger* is a node's
//! metadata store.

use std::collections::BTreeSet;
use std::time::Duration;

use dockless_meta::{NodeId, Stamp};
use dockless_oci::{Reference, RepositoryName};
use dockless_overlay::table::closest;
use dockless_overlay::{
    ASKED_MAX, Claim, DIRECTORY_MEMBERS, Findings, Leasing, Listing, Lookup, Position, Purpose, Query, Reply,
};
use dockless_registry::ReceivedChange;
use dockless_runtime::UnixTime;
use dockless_runtime::{BoxFuture, timeout};
use dockless_transport::{Member, position_of_node};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::Locator;
use super::directory::checksum;
use super::positions::Positions;
use crate::calls::LOOKUP_ANSWER_MAX;
use crate::client::PeerError;
use crate::ledger;
use crate::peers::{Asked, ChangesQuery, GONE_AFTER, MemberChanges, NOTICED_WITHIN};
use crate::wire::{Hint, LookupAnswer, position};

/// How long a member may take before another one is asked in its place. On a LAN it answers in a millisecond.
const ANSWER_USUALLY: Duration = Duration::from_millis(500);

/// Replaces `ANSWER_USUALLY` for a member that must be connected first, which takes six round trips.
const CONNECTED_USUALLY: Duration = Duration::from_millis(1_500);

/// Replaces `LOOKUP_ANSWER_MAX` for a read, if the member has left `MISSES_MAX` requests in a row unanswered.
const WITHHELD_ANSWER_MAX: Duration = Duration::from_secs(1);
/// After this many unanswered requests in a row, a member counts as withholding its answers.
const MISSES_MAX: u32 = 2;

/// The time limit for a lookup: several steps across the world, each with new connections.
const LOOKUP_MAX: Duration = Duration::from_secs(10);

/// What a lookup is about.
#[derive(Clone, Copy)]
pub struct LookupRequest<'a> {
    pub repository: &'a RepositoryName,
    /// The tags and digests to look up; `None` for all.
    pub names: Option<&'a [Reference]>,
    /// Why the members are asked.
    pub purpose: Purpose,
    /// Whether to ask for a lease.
    pub leasing: Leasing,
    /// For each member, the ledger index up to which this node has merged its changes. The member sends only later
    /// ones.
    pub merged: Option<&'a Positions>,
}

impl<'a> LookupRequest<'a> {
    /// A request without a lease and without `merged` positions.
    pub fn new(repository: &'a RepositoryName, names: Option<&'a [Reference]>, purpose: Purpose) -> Self {
        Self { repository, names, purpose, leasing: Leasing::Never, merged: None }
    }

    fn reads_names(&self) -> bool {
        matches!(self.purpose, Purpose::Read | Purpose::Change)
    }

    /// The tag, if this is a read of one tag.
    fn read_tag(&self) -> Option<&'a Reference> {
        match self.names {
            Some([tag @ Reference::Tag(_)]) if self.purpose == Purpose::Read => Some(tag),
            _ => None,
        }
    }
}

/// The result of a lookup.
#[derive(Default)]
pub struct Outcome {
    pub found: Findings,
    /// The changes that the members know and this node accepts.
    pub changes: Vec<ReceivedChange>,
    /// The clocks of the members that answered, in milliseconds since 1970.
    pub clocks: Vec<UnixTime>,
    /// The ledger index that each member had before its answer.
    pub positions: Vec<(Member, u64)>,
    /// The members that have more names than fit into one answer.
    pub unfinished: Vec<Member>,
    /// The member that last announced a change of the first requested name.
    pub writer: Option<NodeId>,
    /// Whether a member reported that it has lost members that may be the only holders.
    pub holders_away: bool,
    /// The largest number of storage members that a responding member reaches.
    pub swarm_size: usize,
    /// Whether the time ran out before the closest members were asked.
    pub is_cut_short: bool,
}

enum Event {
    Answered(Box<(Member, MemberChanges)>),
    Failed(NodeId, PeerError),
    Overdue(NodeId),
}

impl Locator {
    /// Asks the members that know of a repository. The requests also tell them this node's claim on the repository.
    pub async fn look_up(&self, subject: LookupRequest<'_>) -> Outcome {
        let LookupRequest { repository, names, purpose, .. } = subject;
        let clock = &*self.peers.runtime.clock;
        let begun = clock.monotonic();
        let key = position(repository);
        let claim = if purpose == Purpose::Change { Some(Claim::Original) } else { self.claim(repository) };
        let known = self.directory_members();
        let closest_checksum = checksum(key, &known);
        let (mut lookup, avoided) = self.begin_lookup(subject, claim, known);
        let parameters = self.parameters(subject, (!lookup.needs_hints()).then_some(closest_checksum));
        let is_unknown = purpose == Purpose::Read && !ledger::knows(&self.peers.registry, repository, names);
        // Without replication, each holder may have names that the others lack.
        let needs_all = names.is_none() && self.peers.sharing.settings.copies == 1;

        // Send the requests that are due and handle their results, until the lookup waits for nothing more.
        let mut outcome = Outcome::default();
        let mut closer_members = Vec::new();
        let mut events: FuturesUnordered<BoxFuture<'_, Event>> = FuturesUnordered::new();
        loop {
            for node in lookup.due() {
                self.peers.lookups.requests.inc();
                let overdue_after =
                    if self.peers.member(&node).connected { ANSWER_USUALLY } else { CONNECTED_USUALLY };
                events.push(Box::pin(self.ask_in_lookup(node, subject, claim, &parameters)));
                events.push(Box::pin(async move {
                    clock.sleep(overdue_after).await;
                    Event::Overdue(node)
                }));
            }
            let is_still_unknown = is_unknown && outcome.changes.is_empty();
            if !lookup.waits(needs_all || is_still_unknown) {
                break;
            }
            let remaining = (begun + LOOKUP_MAX).saturating_sub(clock.monotonic());
            match timeout(clock, remaining, events.next()).await {
                Ok(Some(Event::Answered(answer))) => {
                    let (member, mut answer) = *answer;
                    let writer =
                        answer.entry.as_ref().and_then(|entry| entry.announced_by.as_ref()?.parse().ok());
                    outcome.writer = writer.or(outcome.writer);
                    let reply = self.reply_of(&member, subject, &mut answer, &avoided);
                    closer_members.extend(reply.closer.iter().map(|(node, _)| *node));
                    lookup.on_reply(member.node, reply);
                    if subject.reads_names() {
                        outcome.changes.extend(answer.changes);
                    }
                    outcome.clocks.extend(answer.clock.map(UnixTime::from_ms));
                    outcome.holders_away |= answer.holders_away;
                    outcome.swarm_size = outcome.swarm_size.max(answer.connected);
                    match answer.next {
                        Some(_) => outcome.unfinished.push(member),
                        None => outcome.positions.extend(answer.position.map(|position| (member, position))),
                    }
                }
                Ok(Some(Event::Failed(node, error))) => {
                    tracing::debug!(%repository, ?node, %error, "a lookup request to a member failed; the lookup continues without it");
                    if matches!(error, PeerError::Timeout(_)) {
                        self.peers.statuses.note_silence(node);
                    }
                    lookup.on_failure(node);
                }
                Ok(Some(Event::Overdue(node))) => lookup.on_overdue(node),
                Ok(None) | Err(_) => {
                    outcome.is_cut_short = true;
                    break;
                }
            }
        }
        drop(events);

        // Record what the lookup has found.
        self.peers.lookups.ended.inc();
        outcome.found = lookup.finish();
        if !outcome.found.is_passed_on && !outcome.is_cut_short {
            for node in &outcome.found.silent {
                self.peers.statuses.doubt(node);
            }
            self.note_registration(repository, claim, &outcome.found, begun);
        }
        if self.needs_window(subject) {
            self.connect_to_replica_holders(repository, &closer_members).await;
        }
        // Cache only the results of reads, because only readers are notified when the next change begins.
        if matches!(purpose, Purpose::Read | Purpose::Locate) {
            self.note_holders(repository, &outcome.found, begun);
        }
        outcome
    }

    /// Whether the lookup must ask for the placement window: the members from which replica holders are chosen.
    ///
    /// The window is needed if the replica holders may differ from the members that a lookup meets anyway.
    fn needs_window(&self, subject: LookupRequest<'_>) -> bool {
        let settings = &self.peers.sharing.settings;
        matches!(subject.purpose, Purpose::Change | Purpose::Register)
            && (!settings.zone.is_empty()
                || settings.copies > DIRECTORY_MEMBERS
                || self.replicas.is_spread(subject.repository))
    }

    /// The query parameters of a lookup. `checksum` covers the closest members that this node knows. A member that
    /// computes the same checksum does not name these members in its answer.
    fn parameters(&self, subject: LookupRequest<'_>, checksum: Option<u64>) -> String {
        let purpose = match subject.purpose {
            Purpose::Read => "read",
            Purpose::Change => "change&changing",
            Purpose::Locate => "locate",
            Purpose::Register => "register",
        };
        let leasing = match subject.leasing {
            Leasing::Never => "",
            Leasing::Takes => "&leasing",
            Leasing::Renews(_) => "&leasing&renewing",
        };
        let window = if self.needs_window(subject) { "&window" } else { "" };
        let closest = checksum.map(|checksum| format!("&closest={checksum}")).unwrap_or_default();
        format!("&lookup={purpose}{closest}{leasing}{window}")
    }

    /// Creates the lookup, with this node's own directory entry as the first reply. Also returns the members that the
    /// lookup avoids because they are silent or lost.
    fn begin_lookup(
        &self,
        subject: LookupRequest<'_>,
        claim: Option<Claim>,
        known: Vec<(NodeId, Position)>,
    ) -> (Lookup, BTreeSet<NodeId>) {
        let LookupRequest { repository, names, purpose, leasing, .. } = subject;
        let own_id = self.peers.discovery.id();
        let key = position(repository);
        let query = Query {
            claim,
            is_read: false,
            is_change: purpose == Purpose::Change,
            is_notice: false,
            wants_lease: matches!(leasing, Leasing::Renews(_)),
        };
        let (listing, away) = self.consult(repository, own_id, query);
        // Whether this node's directory is complete enough that even an empty entry counts as an answer.
        let counts = purpose == Purpose::Register || self.peers.own_status(None).is_established;
        // A change registers a claim that becomes true only after the change, so this node's own reply uses its current
        // claim.
        let claim = if purpose == Purpose::Change { self.claim(repository) } else { claim };
        let tag = subject.read_tag();
        let announcement = tag.and_then(|tag| self.announcement(repository, tag));
        let change =
            tag.and_then(|tag| self.peers.registry.stored().view().ok()?.change(repository, tag).ok()?);
        let change = change.map(|change| change.stamp);
        let reply = Reply { counts, claim, listing, away, change, announcement, ..Reply::default() };
        // Include members that were just lost: their absence shows the lookup that the directory entry may have been
        // lost with them.
        let now_ms = self.peers.runtime.clock.unix_ms();
        let noticed_ms = NOTICED_WITHIN.as_millis() as u64;
        let lost = self.peers.discovery.select(|member| {
            let is_lost = !member.is_reachable() && !member.is_cache && now_ms < member.seen_ms + noticed_ms;
            is_lost.then_some((member.node, member.position))
        });
        let mut avoided = self.peers.statuses.silent();
        avoided.extend(lost.iter().map(|(node, _)| *node));
        let mut lookup =
            Lookup::new(own_id, self.peers.position, key, purpose, known.into_iter().chain(lost), reply);
        for node in &avoided {
            lookup.avoid(*node);
        }
        // Only a lookup of a single name can use a lease.
        if let Some([_]) = names {
            lookup.accept_leases(leasing);
        }
        if subject.reads_names() {
            // Also ask members whose names the directory may not list.
            let unregistered = self.unregistered(|_| false);
            lookup.include(closest(key, unregistered.into_iter(), ASKED_MAX).into_iter());
            lookup.include(self.replicas.senders(repository).into_iter());
        }
        (lookup, avoided)
    }

    async fn ask_in_lookup(
        &self,
        node: NodeId,
        subject: LookupRequest<'_>,
        claim: Option<Claim>,
        parameters: &str,
    ) -> Event {
        let Some(member) = self.peers.discovery.reach(&node).await else {
            return Event::Failed(node, PeerError::NotConnected);
        };
        let may_read = self.peers.sharing.may_read(Some(&member), subject.repository);
        if subject.purpose == Purpose::Register && !may_read {
            return Event::Answered(Box::new((member, MemberChanges::default())));
        }
        let claim_json =
            if may_read { claim.and_then(|claim| serde_json::to_value(claim).ok()) } else { None };
        let claim_name = claim_json.as_ref().and_then(|json| json.as_str());
        let claim_parameter = claim_name.map(|name| format!("&claim={name}"));
        let query = ChangesQuery {
            names: subject.names,
            since: subject.merged.and_then(|merged| merged.find(&member, subject.repository)),
            parameters: &format!("{parameters}{}", claim_parameter.unwrap_or_default()),
        };
        let is_reading = matches!(subject.purpose, Purpose::Read | Purpose::Locate);
        let is_withholding = is_reading && self.peers.misses(&node, Asked::Lookup) >= MISSES_MAX;
        let limit = if is_withholding { WITHHELD_ANSWER_MAX } else { LOOKUP_ANSWER_MAX };
        let asking = Box::pin(self.peers.page_of_changes(&member, subject.repository, query, None, limit));
        let answer = if is_reading {
            self.peers.unless_silent(&node, Asked::Lookup, GONE_AFTER, asking).await
        } else {
            asking.await
        };
        match answer {
            Ok(answer) => Event::Answered(Box::new((member, answer))),
            Err(error) => Event::Failed(node, error),
        }
    }

    /// Reads the directory entry of an answer, and remembers how to reach the members that it names.
    fn reply_of(
        &self,
        member: &Member,
        subject: LookupRequest<'_>,
        answer: &mut MemberChanges,
        avoided: &BTreeSet<NodeId>,
    ) -> Reply {
        self.peers.statuses.note_heard(&member.node);
        let change = subject.read_tag().and_then(|tag| {
            let now_ms = self.peers.runtime.clock.unix_ms();
            let stamps =
                answer.changes.iter().filter(|change| change.name == *tag).map(|change| change.stamp);
            // Ignore a change with a future timestamp. It is not merged, so it must not be mistaken for the change that
            // a writer has announced.
            let latest = stamps.max()?;
            let is_plausible =
                latest.time_ms <= now_ms || latest.time_ms <= self.peers.newest_plausible().as_ms();
            is_plausible.then_some(latest)
        });
        let Some(entry) = answer.entry.take() else {
            // No directory entry: the member does not share the repository.
            let listing = Listing { writers: std::mem::take(&mut answer.writers), ..Listing::default() };
            return Reply { listing, change, ..Reply::default() };
        };
        let LookupAnswer {
            status,
            claim,
            holders,
            writers,
            readers,
            closer,
            away,
            announcement,
            is_hot,
            lease_ms,
            ..
        } = entry;
        self.peers.statuses.note(member, status);
        let introduce = |hint: Hint| {
            let contact = hint.contact()?;
            self.peers.discovery.introduce(&contact);
            Some(contact.node)
        };
        let introduce_all = |hints: Vec<Hint>| {
            hints.into_iter().take(2 * ASKED_MAX).filter_map(introduce).collect::<Vec<_>>()
        };
        let holders = holders
            .into_iter()
            .take(2 * ASKED_MAX)
            .filter_map(|(hint, claim)| Some((introduce(hint)?, claim)));
        let mut closer = introduce_all(closer);
        // Drop members that are known to be unreachable, because this node redials them separately.
        closer.retain(|node| {
            avoided.contains(node)
                || self.peers.discovery.member(node).is_none_or(|known| known.is_reachable())
        });
        let has_accounts = self.peers.sharing.has_accounts();
        let is_believed = (status.is_established || subject.purpose == Purpose::Register) && !member.is_cache;
        // Ignore the lease of a member that differs in access control: it may have accepted other changes.
        let lease = if member.accounts == has_accounts { lease_ms } else { None };
        Reply {
            counts: is_believed && (member.accounts || !has_accounts),
            claim,
            listing: Listing {
                writers: introduce_all(writers),
                holders: holders.collect(),
                readers: introduce_all(readers),
                is_hot,
            },
            away: away.iter().filter_map(|id| id.parse().ok()).collect(),
            closer: closer.into_iter().map(|node| (node, position_of_node(&node))).collect(),
            lease: lease.map(Duration::from_millis),
            change,
            announcement: announcement
                .and_then(|(hint, time_ms)| Some(Stamp { time_ms, node: introduce(hint)? })),
        }
    }
}
