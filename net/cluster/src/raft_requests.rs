//! Passes the messages of other members to a raft group.

use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, TransferLeaderRequest, VoteRequest};
use openraft::storage::RaftStateMachine;

use crate::entry::{RaftEntry, Types};
use crate::member_error::MemberError;
use crate::message::{Answer, Appended, Request};
use crate::rollback::ElectionFloor;

/// Passes a request to one of the two raft groups: the group for the registry's metadata, or the group for volumes.
///
/// `entries` are the log entries that came with a [`Request::Append`].
pub(crate) async fn answer_raft<M: RaftStateMachine<Types>>(
    raft: &openraft::Raft<Types, M>,
    election_floor: &ElectionFloor,
    request: Request,
    entries: Vec<RaftEntry>,
) -> Result<Answer, MemberError> {
    Ok(match request {
        Request::Append { vote, previous, committed } => {
            let request = AppendEntriesRequest {
                vote: vote.into(),
                prev_log_id: previous.map(Into::into),
                leader_commit: committed.map(Into::into),
                entries,
            };
            Answer::Appended(match raft.append_entries(request).await.map_err(MemberError::raft)? {
                AppendEntriesResponse::Success => Appended::All,
                AppendEntriesResponse::PartialSuccess(last) => Appended::UpTo(last.map(Into::into)),
                AppendEntriesResponse::Conflict => Appended::Conflict,
                AppendEntriesResponse::HigherVote(vote) => Appended::HigherVote(vote.into()),
            })
        }
        Request::Vote { vote, last, transfer, only_asked } => {
            // Refuse a candidate whose log lacks entries that a running member has already applied.
            election_floor.check(last.map(Into::into))?;
            let request = VoteRequest {
                vote: vote.into(),
                last_log_id: last.map(Into::into),
                leadership_transfer: transfer,
            };
            let asked = if only_asked { raft.pre_vote(request).await } else { raft.vote(request).await };
            let answer = asked.map_err(MemberError::raft)?;
            Answer::Voted {
                vote: answer.vote.into(),
                granted: answer.vote_granted,
                last: answer.last_log_id.map(Into::into),
            }
        }
        Request::Lead { vote, node, last } => {
            let request = TransferLeaderRequest::new(vote.into(), node, last.map(Into::into));
            raft.handle_transfer_leader(request)
                .await
                .map_err(MemberError::raft)?
                .map_err(MemberError::raft)?;
            Answer::Done
        }
        _ => return Err(MemberError::Protocol("the request is not a raft message")),
    })
}
