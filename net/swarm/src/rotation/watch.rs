//! Asks other members whether the secret of the swarm was replaced, and which machines are excluded from the swarm.
//!
//! A member with another secret cannot connect, so it looks lost (unreachable). Each round of questions therefore goes
//! mainly to lost members. An answer has the member's [`Generation`]: the number of its secret, and the exclusions.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dockless_meta::NodeId;
use dockless_peers::{Generation, Peers, Relation, State, Step};
use dockless_runtime::{Backoff, Clock, timeout};
use dockless_transport::{Member, Secret, SecretNote, SecretReport};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::Token;

/// The pauses between two rounds while the same members are lost.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// The shortest pause, which bounds the handshakes in a swarm whose members come and go all the time.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// How long a starting member waits for the answers before it exchanges anything.
const ANSWERED_WITHIN: Duration = Duration::from_millis(1_500);

/// The time limit of a round.
const ROUND_MAX: Duration = Duration::from_secs(15);

/// The number of lost members that are asked in one round.
const ASKED_MAX: usize = 16;

/// The line of JSON that a member includes when it answers a question about its secret.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Note {
    /// The sender's clock, in milliseconds since 1970.
    now_ms: u64,
    generation: Generation,
}

/// Returns the callback that writes this node's [`Note`], with its current generation.
pub(crate) fn note(clock: Arc<dyn Clock>, generation: Arc<Mutex<Generation>>) -> SecretNote {
    SecretNote(Arc::new(move || {
        let note = Note { now_ms: clock.unix_ms(), generation: generation.lock().clone() };
        serde_json::to_string(&note).unwrap_or_default()
    }))
}

/// An answer that this node must act on.
pub(crate) struct News {
    pub(crate) from: NodeId,
    /// The secret of this node when it asked.
    pub(crate) asked_with: Secret,
    /// The token of the other member.
    pub(crate) token: Token,
    pub(crate) step: Step,
    /// When the secret that this node uses was replaced, by this node's clock. `None` unless the other member's secret
    /// is its successor.
    pub(crate) replaced_ms: Option<u64>,
    /// How far this node's clock is ahead of that member's.
    pub(crate) ahead_ms: i64,
}

/// What a member knows about its current secret.
pub(crate) struct SecretWatch {
    pub(crate) peers: Arc<Peers>,
    pub(crate) state: State,
    pub(crate) token: Token,
    pub(crate) generation: Arc<Mutex<Generation>>,
    /// False from the start of the node until the members have had time to answer. The node exchanges no data
    /// meanwhile.
    pub(crate) is_confirmed: watch::Sender<bool>,
    /// The member that most recently said that this node is excluded.
    pub(crate) excluded_by: Mutex<Option<NodeId>>,
}

impl SecretWatch {
    pub(crate) fn generation(&self) -> Generation {
        self.generation.lock().clone()
    }

    /// The member that reports this node as excluded. Returns `None` while this node is connected to any member.
    pub(crate) fn excluded_by(&self) -> Option<Member> {
        let member = self.peers.member(&(*self.excluded_by.lock())?);
        let is_alone = self.peers.discovery.select(|other| other.connected.then_some(())).is_empty();
        is_alone.then_some(member)
    }

    /// Asks with back-off until an answer needs action. The back-off is reset when the set of lost members changes.
    pub(crate) async fn news(&self) -> News {
        let runtime = &self.peers.runtime;
        let discovery = &self.peers.discovery;
        let situation = || {
            let lost = discovery.select(|member| (!member.is_reachable()).then_some(member.node));
            let is_alone = discovery.select(|member| member.connected.then_some(())).is_empty();
            (BTreeSet::from_iter(lost), is_alone)
        };
        let mut backoff = BACKOFF;
        let mut round = 0;
        loop {
            let mut changes = discovery.changes();
            let before = situation();
            if let Some(news) = self.ask(round).await {
                return news;
            }
            round += 1;
            runtime.clock.sleep(PAUSE_MIN).await;
            let differs = async { while situation() == before && changes.changed().await.is_ok() {} };
            if timeout(&*runtime.clock, backoff.next_delay(&*runtime.entropy), differs).await.is_ok() {
                backoff = BACKOFF;
            }
        }
    }

    /// Asks some lost members, one that is connected, and the unknown nodes that have asked this one.
    pub(crate) async fn ask(&self, round: usize) -> Option<News> {
        let discovery = &self.peers.discovery;
        let own = self.generation();
        let is_starting = !*self.is_confirmed.borrow();
        let members = discovery.members().into_iter().filter(|member| !own.excludes(&member.node));
        let (connected, mut lost): (Vec<Member>, Vec<Member>) = members.partition(|member| member.connected);
        lost.retain(|member| is_starting || !member.idle);
        lost.sort_by_key(|member| std::cmp::Reverse(member.seen_ms));
        // Each round asks other members.
        let start = (round * ASKED_MAX).checked_rem(lost.len()).unwrap_or(0);
        lost.rotate_left(start);
        let connected_in_turn = round.checked_rem(connected.len()).map(|turn| &connected[turn]);
        // A node that was restored from a backup may know none of today's members. They know it, and ask it.
        let mut unknown = discovery.take_unknown_askers();
        unknown.retain(|asker| !own.excludes(&asker.node));
        let asked = lost.iter().take(ASKED_MAX).chain(connected_in_turn).chain(&unknown);
        let mut asking: FuturesUnordered<_> =
            asked.map(|member| discovery.ask_about_secret(member)).collect();
        let mut reports = Vec::new();
        // Evaluate the answers twice: first the quick ones, which a starting node waits for, and then the rest.
        for limit in [ANSWERED_WITHIN, ROUND_MAX] {
            let all = async {
                while let Some(report) = asking.next().await {
                    reports.extend(report.map(|report| (report, self.peers.runtime.clock.unix_ms())));
                }
            };
            // A member that has not answered within the limit counts as away.
            let _ = timeout(&*self.peers.runtime.clock, limit, all).await;
            match self.choose(std::mem::take(&mut reports)).await {
                Ok(Some(news)) => return Some(news),
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot tell whether the secret of the swarm was replaced")
                }
            }
            self.is_confirmed.send_if_modified(|is_confirmed| {
                let was_confirmed = std::mem::replace(is_confirmed, true);
                !was_confirmed
            });
        }
        None
    }

    /// Returns the first report that this node must act on.
    ///
    /// Each report comes with the time of its arrival. An excluded machine may claim that the others are excluded, so
    /// the reports are sorted by how many reports exclude their sender, fewest first.
    async fn choose(&self, reports: Vec<(SecretReport, u64)>) -> io::Result<Option<News>> {
        let own = self.generation();
        let exclusion =
            reports.iter().find(|(report, _)| report.is_exclusion() && !own.excludes(&report.node));
        if let Some((report, _)) = exclusion {
            *self.excluded_by.lock() = Some(report.node);
        }
        let read = |(report, at_ms): (SecretReport, u64)| {
            let mut note: Note = serde_json::from_str(&report.note).ok()?;
            note.generation = own.vetted(note.generation, &report.node);
            (!own.excludes(&report.node)).then_some((report, note, at_ms))
        };
        let mut reports: Vec<(SecretReport, Note, u64)> = reports.into_iter().filter_map(read).collect();
        let generations: Vec<_> = reports.iter().map(|(_, note, _)| note.generation.clone()).collect();
        reports.sort_by_cached_key(|(report, ..)| {
            let exclusions = generations.iter().filter(|other| other.excludes(&report.node)).count();
            (exclusions, report.successor.is_empty())
        });
        for (report, note, at_ms) in reports {
            let token = match report.successor.parse::<Token>() {
                Ok(token) => token,
                Err(_) if report.is_about_current && report.successor.is_empty() => self.token.clone(),
                // The member still uses an older secret, and will ask this node for the new one.
                Err(_) => continue,
            };
            let relation = Relation::of(&token.secret, &self.token.secret, report.is_about_current);
            let was_replaced = relation != Relation::Same && self.state.is_replaced(&token).await?;
            // This node has the current secret, but its key is excluded. It must act, so that it gets a new key.
            let has_old_key = relation == Relation::Same && own.excludes(&self.peers.discovery.id());
            let step = own.step(&note.generation, relation, was_replaced);
            if let Some(step) = step.or(has_old_key.then(|| Step::Learn(own.clone()))) {
                let ahead_ms = at_ms.cast_signed().wrapping_sub(note.now_ms.cast_signed());
                let issued_ms = note.generation.issued_ms.saturating_add_signed(ahead_ms);
                let replaced_ms = (relation == Relation::Successor).then_some(issued_ms);
                let asked_with = self.token.secret.clone();
                return Ok(Some(News { from: report.node, asked_with, token, step, replaced_ms, ahead_ms }));
            }
        }
        Ok(None)
    }
}
