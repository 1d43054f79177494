//! Tracks whether this member keeps up with a quorum of its cluster. The evidence is the leader's recent answers, and
//! the surveys, in which this member asks all other members for their status.
//!
//! A member accepts changes only while it is [`Following::Current`]. To be current, it must have caught up with the
//! leader within the last [`AGREED_WITHIN`]. So a member that is cut off refuses changes by itself, without being told.
//!
//! Example: a member loses its network. Three seconds later its state is `NoQuorum`. When the network returns, the
//! leader answers, and the member is `Behind` until it has applied what the leader had committed. Then it is `Current`
//! again.

use std::time::Duration;

use parking_lot::Mutex;

/// How long a member counts as current after it last caught up with its leader. An election takes about a second.
pub(crate) const AGREED_WITHIN: Duration = Duration::from_secs(3);

/// This member counts as overtaken after this many surveys in a row in which other members accept changes and it does
/// not. A shorter run can be an accident of timing.
const OVERTAKEN_AFTER_SURVEYS: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Following {
    /// A moment ago, this member had applied everything that a leader with a quorum had committed.
    Current,
    /// The cluster accepts changes, and this member does not keep up.
    Behind,
    /// This member knows of no member that accepts changes.
    NoQuorum,
}

/// What this member last heard from its cluster. Times are monotonic.
#[derive(Default)]
pub(crate) struct Contact(Mutex<State>);

#[derive(Default)]
struct State {
    /// When this node last had everything that a leader with a quorum had.
    agreed_at: Option<Duration>,
    /// Whether a leader with a quorum answered the last status request.
    sees_leader: bool,
    /// The number of surveys in a row in which another member accepted changes, and this member did not.
    surveys_behind: u64,
    /// Before its first survey, a node does not know whether it was removed.
    has_surveyed: bool,
}

impl Contact {
    pub(crate) fn following(&self, now: Duration) -> Following {
        let State { agreed_at, has_surveyed, .. } = *self.0.lock();
        if has_surveyed && agreed_at.is_some_and(|at| now.saturating_sub(at) <= AGREED_WITHIN) {
            Following::Current
        } else if self.others_take_changes() {
            Following::Behind
        } else {
            Following::NoQuorum
        }
    }

    pub(crate) fn others_take_changes(&self) -> bool {
        let sees_leader = self.0.lock().sees_leader;
        sees_leader || self.is_overtaken()
    }

    /// Whether other members have accepted changes for several seconds, while this member could not.
    pub(crate) fn is_overtaken(&self) -> bool {
        self.0.lock().surveys_behind >= OVERTAKEN_AFTER_SURVEYS
    }

    /// Records that this member has caught up with a leader that has a quorum.
    pub(crate) fn note_agreement(&self, now: Duration) {
        self.0.lock().agreed_at = Some(now);
    }

    /// Records whether a leader with a quorum has answered.
    pub(crate) fn note_leader_answer(&self, sees_leader: bool) {
        self.0.lock().sees_leader = sees_leader;
    }

    /// Records the result of a survey: whether another member accepts changes while this member does not.
    pub(crate) fn note_answers(&self, is_behind: bool) {
        let mut state = self.0.lock();
        state.surveys_behind = if is_behind { state.surveys_behind + 1 } else { 0 };
    }

    /// Records that this member has acted on all answers to a survey.
    pub(crate) fn note_surveyed(&self) {
        self.0.lock().has_surveyed = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_current_only_after_a_survey_and_a_recent_agreement() {
        let contact = Contact::default();
        let at = Duration::from_secs;
        contact.note_agreement(at(10));
        assert_eq!(contact.following(at(10)), Following::NoQuorum);
        contact.note_surveyed();
        assert_eq!(contact.following(at(13)), Following::Current);
        assert_eq!(contact.following(at(14)), Following::NoQuorum);
        contact.note_leader_answer(true);
        assert_eq!(contact.following(at(14)), Following::Behind);
    }

    #[test]
    fn only_surveys_in_a_row_show_that_a_member_is_overtaken() {
        let contact = Contact::default();
        let overtaken = [true, true, true, false, true, true, true, true].map(|is_behind| {
            contact.note_answers(is_behind);
            contact.is_overtaken()
        });
        assert_eq!(overtaken, [false, false, false, false, false, false, false, true]);
    }
}
