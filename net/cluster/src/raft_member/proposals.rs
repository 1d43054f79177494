//! Makes the leader append each proposal (a command for the raft log) only once, however often it arrives. The leader
//! recognizes a repeated proposal by its ticket, a random number that the proposing node has chosen.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use parking_lot::Mutex;

use super::RaftMember;
use crate::batches::Batches;
use crate::entry::{LeaderId, Proposal};
use crate::message::Proposed;

/// How long a ticket is remembered. Within this time, the same proposal may arrive again on another connection.
const REPEATED_WITHIN: Duration = Duration::from_secs(60);

/// The proposals on their way to and from this node.
#[derive(Default)]
pub(crate) struct Proposals {
    /// The proposals that this node received as the leader.
    received: Mutex<ProposedTickets>,
    /// This node's own proposals, batched by the term and the id of their leader.
    pub(crate) offers: Batches<(u64, u64), Proposal, Proposed>,
}

/// The tickets of the latest proposals that this node received as the leader of a term.
///
/// They are forgotten when the term changes, because a proposal that was lost in one term may be sent again in the
/// next.
#[derive(Default)]
struct ProposedTickets {
    term: u64,
    known: HashSet<u64>,
    /// The tickets of `known` with the times of their arrival, oldest first.
    latest: VecDeque<(Duration, u64)>,
}

impl ProposedTickets {
    /// Records a ticket, and returns whether it is new in this term.
    fn note(&mut self, term: u64, ticket: u64, now: Duration) -> bool {
        if self.term != term {
            *self = Self { term, ..Self::default() };
        }
        while let Some(&(received_at, expired)) = self.latest.front()
            && now.saturating_sub(received_at) > REPEATED_WITHIN
        {
            self.latest.pop_front();
            self.known.remove(&expired);
        }
        let is_new = self.known.insert(ticket);
        if is_new {
            self.latest.push_back((now, ticket));
        }
        is_new
    }
}

impl RaftMember {
    /// Appends a proposal to the log if this node is still the leader, in the term that `leader` names.
    ///
    /// Keeping the tickets only in memory is enough to detect repeats, because no node leads again in the same term
    /// after a restart.
    pub(crate) async fn propose(&self, leader: LeaderId, proposal: Proposal) -> Proposed {
        if !self.leads() || self.check_record(&proposal.record).is_err() {
            return Proposed::Refused;
        }
        let ticket = proposal.ticket;
        if !self.proposals.received.lock().note(leader.term, ticket, self.runtime.clock.monotonic()) {
            return Proposed::Unknown;
        }
        let (responder, outcome) = ProgressResponder::complete_only();
        if self.raft.write(proposal).with_leader(leader).responder(responder).await.is_err() {
            return Proposed::Unknown;
        }
        match outcome.await {
            Ok(Ok(_)) => Proposed::Taken,
            Ok(Err(ClientWriteError::ForwardToLeader(_))) => {
                // The proposal was not appended, so forget its ticket: it may be sent again.
                self.proposals.received.lock().known.remove(&ticket);
                Proposed::Refused
            }
            _ => Proposed::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proposal_is_taken_once_in_each_term() {
        let mut tickets = ProposedTickets::default();
        let at = Duration::from_secs;
        assert!(tickets.note(1, 7, at(0)) && !tickets.note(1, 7, at(1)));
        // It was lost with the first term.
        assert!(tickets.note(3, 7, at(2)) && !tickets.note(3, 7, at(3)));
        assert!(tickets.note(3, 8, at(3) + REPEATED_WITHIN) && tickets.known.len() == 1);
    }
}
