//! Lets the members of a cluster act as workers for the registry's jobs: tracks which members are available, and
//! answers their queries.
//!
//! In a survey, a member asks all other members for their status. A member fails a survey if it does not answer or
//! accepts no changes. Each answer also lists the jobs that the member offers.

use std::collections::BTreeMap;

use dockless_registry::jobs::{Message, Unanswered};
use serde_json::Value;

use crate::member_error::MemberError;
use crate::message::Answer;
use crate::raft_member::RaftMember;

/// After this many failed surveys in a row, the jobs of a member go to the next worker. A member that is only joining,
/// or waiting for an election, fails fewer surveys than this.
const LOST_AFTER: u8 = 3;

/// Maps the id of each surveyed member to the number of surveys in a row that it has failed.
#[derive(Clone, Default)]
pub(crate) struct FailedSurveys(BTreeMap<u64, u8>);

impl FailedSurveys {
    /// Records a survey, given as pairs of a member's id and whether that member accepts changes. Forgets the members
    /// that are not in the survey.
    pub(crate) fn record(&mut self, survey: impl Iterator<Item = (u64, bool)>) {
        let failures = |id| self.0.get(&id).copied().unwrap_or(0).saturating_add(1);
        self.0 = survey.map(|(id, is_writable)| (id, if is_writable { 0 } else { failures(id) })).collect();
    }

    /// Whether a member has failed too many surveys in a row. A member that was never surveyed is not lost: otherwise
    /// that member and this node could both choose themselves for a job.
    pub(crate) fn is_lost(&self, id: u64) -> bool {
        self.0.get(&id).is_some_and(|failures| *failures >= LOST_AFTER)
    }

    pub(crate) fn was_surveyed(&self, id: u64) -> bool {
        self.0.contains_key(&id)
    }
}

/// Answers a job query from the member whose public key is `key`.
pub(crate) async fn answer_query(
    member: &RaftMember,
    key: &str,
    kind: &str,
    body: Value,
) -> Result<Answer, MemberError> {
    let sender = member.others().iter().find(|(_, node)| node.key == key).map(|(id, _)| id.to_string());
    let sender = sender.ok_or(MemberError::NotAllowed("only a member can ask about another one"))?;
    let registry = &member.content.get().ok_or(MemberError::STARTING)?.registry;
    Ok(match registry.jobs().answer(&sender, Message { kind, repository: None, body }).await {
        Ok(answer) => Answer::Query(Some(answer)),
        Err(Unanswered::Refused) => Answer::Query(None),
        Err(error) => Answer::refused(&error),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_lost_only_after_failed_surveys_in_a_row() {
        let mut failed = FailedSurveys::default();
        assert!(!failed.is_lost(7) && !failed.was_surveyed(7));
        let lost = [false, false, true, false, false, false, false, true].map(|is_writable| {
            failed.record([(7, is_writable)].into_iter());
            failed.is_lost(7)
        });
        assert_eq!(lost, [false, false, false, false, false, true, true, false]);
    }
}
