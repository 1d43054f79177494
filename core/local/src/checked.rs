//! The type [`Checked`]: a list together with whether it is complete.

use crate::error::Error;

/// How far a list can be relied on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// It is current, according to the nodes that answered.
    Current,
    /// Nodes that may know a newer change did not answer.
    Unconfirmed,
    /// The upstream registry did not answer, so it may have a newer change.
    Stale,
}

/// Whether a list is complete, or why it may not be.
pub type Completeness = Result<Freshness, Error>;

/// A result that may depend on the answers of other members, together with its completeness.
#[derive(Debug)]
#[must_use]
pub struct Checked<T> {
    found: T,
    completeness: Completeness,
}

impl<T> Checked<T> {
    pub fn new(found: T, completeness: Completeness) -> Self {
        Self { found, completeness }
    }

    /// A result to which no other member contributes.
    pub fn current(found: T) -> Self {
        Self::new(found, Ok(Freshness::Current))
    }

    /// Returns the result if it is complete.
    ///
    /// The freshness is [`Freshness::Unconfirmed`] if the result comes from this node's own replica while the node
    /// reaches no other member, or no leader.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if entries may be missing.
    pub fn complete(self) -> Result<(T, Freshness), Error> {
        Ok((self.found, self.completeness?))
    }

    /// Returns the result even if entries may be missing, together with its completeness. The caller should tell its
    /// user about missing entries.
    pub fn with_gap(self) -> (T, Completeness) {
        (self.found, self.completeness)
    }

    /// Takes into account another step on which the result depends. The worse completeness counts.
    pub fn and(self, other: Completeness) -> Self {
        match (&self.completeness, &other) {
            (Err(_), _) | (_, Ok(Freshness::Current)) => self,
            (Ok(_), _) => Self::new(self.found, other),
        }
    }

    /// Transforms the result, and keeps its completeness.
    pub fn map<U>(self, transform: impl FnOnce(T) -> U) -> Checked<U> {
        Checked::new(transform(self.found), self.completeness)
    }
}
