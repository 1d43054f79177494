//! The one rule for mixed releases, in swarms and clusters: a release works beside the one before it.
//!
//! Each node announces the protocol that it speaks, and the oldest that it works with. Two nodes work together if each
//! speaks at least the other's minimum. Nothing else depends on the number: a receiver ignores fields that it does not
//! know, and answers "unsupported" to a request that it does not know.

/// The oldest release that this one works with. Its protocol is the minimum of [`Protocol::OWN`].
pub const PREVIOUS_RELEASE: &str = "0.4.0";

/// What a node announces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Protocol {
    /// Each release raises it by one.
    pub number: u32,
    /// The lowest number that the node works with; 0 if it announces none.
    pub minimum: u32,
}

/// Why this node does not work with a member.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Incompatible {
    #[error(
        "the member {0} runs a release before {PREVIOUS_RELEASE}: bring every member to {PREVIOUS_RELEASE} before any \
         goes further, or stop all members and upgrade them together"
    )]
    TooOld(String),
    #[error("the member {0} runs a release that no longer works with this one: upgrade this node")]
    TooNew(String),
}

impl Protocol {
    /// That of this release.
    pub const OWN: Self = Self { number: 6, minimum: 5 };

    /// Whether this node works with the member `name`, which has announced `self`.
    pub fn check(self, name: &str) -> Result<(), Incompatible> {
        if self.number < Self::OWN.minimum {
            return Err(Incompatible::TooOld(name.to_owned()));
        }
        if self.minimum > Self::OWN.number {
            return Err(Incompatible::TooNew(name.to_owned()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_works_with_the_previous_and_the_next_one() {
        let own = Protocol::OWN.number;
        let check = |number: u32| Protocol { number, minimum: number - 1 }.check("b");
        assert_eq!([own - 1, own, own + 1].map(check), [Ok(()), Ok(()), Ok(())]);
        assert_eq!(check(own - 2), Err(Incompatible::TooOld("b".to_owned())));
        assert_eq!(check(own + 2), Err(Incompatible::TooNew("b".to_owned())));
    }
}
