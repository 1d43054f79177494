//! Puts commands into the raft log through the leader, and finds out what became of them.
//!
//! Each command has a ticket: a random number that is stored in its log entry. When this node applies the entry, the
//! ticket delivers the outcome to the waiting caller. To *offer* a command is to send it to the leader.

use std::time::Duration;

use bytes::Bytes;
use dockless_meta::{Applied, Command, LedgerError, record};
use dockless_runtime::timeout;
use futures_util::FutureExt as _;
use tokio::sync::oneshot::error::TryRecvError;

use crate::entry::{LeaderId, Node, Proposal};
use crate::machine::Ticket;
use crate::message::{Answer, Proposed, Request};
use crate::peers::{Peers, Repeat};
use crate::raft_member::RaftMember;

/// How long a refused command waits until it is tried again.
const RETRY_AFTER: Duration = Duration::from_millis(25);

/// How often a waiting command checks whether the cluster still takes changes.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// How long the leader may take to say that a command is in the log.
const OFFER_MAX: Duration = Duration::from_secs(2);

/// How long a command waits for its outcome.
const OUTCOME_MAX: Duration = Duration::from_secs(30);

/// A command that is longer than this is sent alone, so that a batch fits into a message.
const BATCHED_BYTES_MAX: usize = 64 << 10;

/// What became of a proposal.
enum Outcome {
    Applied(Applied),
    /// The command never got into the log.
    Lost,
    /// The outcome is not known yet, and the leader is still the same.
    Pending,
}

fn unconfirmed() -> LedgerError {
    LedgerError::Unavailable(
        "the cluster did not confirm the change in time: it may still take effect; try again".to_owned(),
    )
}

/// Sends proposals to the leader, and returns the leader's answer for each proposal.
///
/// The request is not repeated after a failure, because the leader could refuse the second attempt although it had
/// accepted the first.
async fn send(peers: &Peers, leader: &Node, request: &Request, records: &[Bytes]) -> Vec<Proposed> {
    let common_outcome = match peers.exchange(leader, request, records, OFFER_MAX, Repeat::Never).await {
        Ok((Answer::ProposedAll(outcomes), _)) if outcomes.len() == records.len() => return outcomes,
        Ok((Answer::Proposed(proposed), _)) => proposed,
        // A refused connection means that nothing was sent, so the proposals are certainly not in the log.
        Err(error) if error.kind() == std::io::ErrorKind::ConnectionRefused => Proposed::Refused,
        _ => Proposed::Unknown,
    };
    vec![common_outcome; records.len()]
}

/// Proposes commands on behalf of a member.
pub(crate) struct Proposer<'a>(pub(crate) &'a RaftMember);

impl Proposer<'_> {
    /// Puts a command into the log, and waits until this node has applied it.
    ///
    /// The command is proposed again only if it is certain not to be in the log, so that it is applied once.
    pub(crate) async fn propose(
        &self,
        command: &Command,
        time_ms: Option<u64>,
    ) -> Result<Applied, LedgerError> {
        let member = self.0;
        let clock = &member.runtime.clock;
        let record = Bytes::from(record::encode(time_ms.unwrap_or_else(|| clock.unix_ms()), command));
        let mut number = [0; 8];
        member.runtime.entropy.fill(&mut number);
        let number = u64::from_le_bytes(number);
        let mut ticket = member.tickets.ticket(number);
        let until = clock.monotonic() + OUTCOME_MAX;
        loop {
            member.check()?;
            member.check_record(&record).map_err(|error| LedgerError::Unavailable(error.to_string()))?;
            if clock.monotonic() > until {
                return Err(unconfirmed());
            }
            let Some(leader) = member.leader() else {
                clock.sleep(RETRY_AFTER).await;
                continue;
            };
            let proposal = Proposal { ticket: number, record: record.clone() };
            // The offer has a time limit, because a leader without a majority does not answer. The ticket then delivers
            // the outcome of the command.
            let mut offered = self.offer_within(leader, &proposal).await;
            if offered == Proposed::Refused {
                clock.sleep(RETRY_AFTER).await;
                continue;
            }
            loop {
                let is_taken = offered == Proposed::Taken;
                match self.outcome(&mut ticket, leader, until, is_taken).await? {
                    Outcome::Applied(applied) => {
                        // The applied command proves that this node follows a quorum. Before returning, wait for the
                        // other nodes to apply it too.
                        member.note_agreement();
                        member.until_shown(applied.index).await;
                        return Ok(applied);
                    }
                    Outcome::Lost => break,
                    // Offer again: the first offer may not have arrived. The leader appends a ticket only once.
                    Outcome::Pending => offered = self.offer_within(leader, &proposal).await,
                }
            }
        }
    }

    async fn offer_within(&self, leader: LeaderId, proposal: &Proposal) -> Proposed {
        let offered = self.offer(leader, proposal.clone());
        timeout(&*self.0.runtime.clock, OFFER_MAX, offered).await.unwrap_or(Proposed::Unknown)
    }

    async fn offer(&self, leader: LeaderId, proposal: Proposal) -> Proposed {
        let member = self.0;
        if leader.node_id == member.id {
            return member.propose(leader, proposal).await;
        }
        let Some(node) = member.members().nodes.remove(&leader.node_id) else { return Proposed::Refused };
        let LeaderId { term, node_id: leader } = leader;
        if proposal.record.len() > BATCHED_BYTES_MAX {
            let request = Request::Propose { term, leader, ticket: proposal.ticket };
            let mut answers = send(&member.peers, &node, &request, &[proposal.record]).await;
            return answers.pop().unwrap_or(Proposed::Unknown);
        }
        let peers = member.peers.clone();
        let send_all = move |proposals: Vec<Proposal>| {
            let peers = peers.clone();
            let node = node.clone();
            let (tickets, records): (Vec<u64>, Vec<Bytes>) =
                proposals.into_iter().map(|proposal| (proposal.ticket, proposal.record)).unzip();
            async move { send(&peers, &node, &Request::ProposeAll { term, leader, tickets }, &records).await }
                .boxed()
        };
        member
            .proposals
            .offers
            .ask(&member.runtime, (term, leader), proposal, send_all)
            .await
            .unwrap_or(Proposed::Unknown)
    }

    /// Waits for the outcome of a command that was offered to a leader. `is_taken` says that the leader has confirmed it.
    async fn outcome(
        &self,
        ticket: &mut Ticket<'_>,
        leader: LeaderId,
        until: Duration,
        is_taken: bool,
    ) -> Result<Outcome, LedgerError> {
        let member = self.0;
        let clock = &member.runtime.clock;
        let mut term = member.term.clone();
        loop {
            tokio::select! {
                biased;
                // The ticket closes when this node installs a snapshot, which may or may not contain the change.
                applied = &mut ticket.outcome => {
                    return applied.map(Outcome::Applied).map_err(|_| unconfirmed());
                }
                // After an entry of a later term, no entry of this leader can follow. Outcomes are delivered before the
                // term is published, so a command without an outcome is lost.
                later = term.wait_for(|term| *term > leader.term) => {
                    later.map_err(|_| LedgerError::Stopped)?;
                    return match ticket.outcome.try_recv() {
                        Ok(applied) => Ok(Outcome::Applied(applied)),
                        Err(TryRecvError::Empty) => Ok(Outcome::Lost),
                        Err(TryRecvError::Closed) => Err(unconfirmed()),
                    };
                }
                () = clock.sleep(LOOK_EVERY) => {
                    if member.check().is_err() || clock.monotonic() > until {
                        return Err(unconfirmed());
                    }
                    if !is_taken && member.leader() == Some(leader) {
                        return Ok(Outcome::Pending);
                    }
                }
            }
        }
    }
}
