//! Reads the events of a ledger in order, and reports when some were missed.
//!
//! The ledger is a node's metadata database. Each change of it is a numbered command, whose events say what changed. A
//! `View` is the ledger after one command. Old events are trimmed (deleted).

use crate::event::EVENTS_PAGE_MAX;
use crate::{CommandChanges, Event, LedgerError, View};

/// A position in the events of a ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventFollower {
    /// The number of the last command whose events were read.
    after: u64,
}

/// Events were trimmed before they were read, or the node's ledger was replaced.
///
/// The follower continues with the oldest remaining events that it has not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissedEvents;

impl EventFollower {
    /// Creates a follower that begins after the command with the number `index`.
    #[must_use]
    pub fn after(index: u64) -> Self {
        Self { after: index }
    }

    /// Whether the follower has read all events of a view.
    #[must_use]
    pub fn is_at_end(&self, view: &View) -> bool {
        self.after == view.index()
    }

    /// The next events, each with the number of its command. The list is empty once all events have been read.
    pub fn next_events(
        &mut self,
        view: &View,
    ) -> Result<Result<Vec<(u64, Event)>, MissedEvents>, LedgerError> {
        self.advance(view, view.events(self.after, EVENTS_PAGE_MAX), |(index, _)| *index)
    }

    /// Like [`EventFollower::next_events`], but returns the pushes and deletions of each command.
    pub fn next_changes(
        &mut self,
        view: &View,
    ) -> Result<Result<Vec<CommandChanges>, MissedEvents>, LedgerError> {
        self.advance(view, view.changes_after(self.after, EVENTS_PAGE_MAX), |command| command.index)
    }

    /// Visits the events up to the end. Returns false if some were missed, or there are more than `limit`.
    pub fn visit_rest<E: From<LedgerError>>(
        mut self,
        view: &View,
        limit: usize,
        mut visit: impl FnMut(Event) -> Result<(), E>,
    ) -> Result<bool, E> {
        let mut seen = 0;
        while !self.is_at_end(view) {
            let Ok(events) = self.next_events(view)? else { return Ok(false) };
            seen += events.len();
            if seen > limit {
                return Ok(false);
            }
            for (_, event) in events {
                visit(event)?;
            }
        }
        Ok(true)
    }

    /// Moves the position to the end of `page`, or past the events that were missed.
    fn advance<T>(
        &mut self,
        view: &View,
        page: Result<Vec<T>, LedgerError>,
        index_of: impl Fn(&T) -> u64,
    ) -> Result<Result<Vec<T>, MissedEvents>, LedgerError> {
        // A position beyond the end means that the ledger was replaced.
        if self.after > view.index() {
            self.after = view.index();
            return Ok(Err(MissedEvents));
        }
        match page {
            Ok(page) => {
                self.after = page.last().map_or(view.index(), index_of);
                Ok(Ok(page))
            }
            Err(LedgerError::Trimmed { first }) => {
                self.after = first.saturating_sub(1);
                Ok(Err(MissedEvents))
            }
            Err(error) => Err(error),
        }
    }
}
