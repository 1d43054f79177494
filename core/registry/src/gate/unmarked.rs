//! Decides what clients get that see no mark on an unconfirmed answer: those of S3, Docker V1, AppC and signed files.
//! They would act on outdated content as if it were current, so they get [`Error::Unavailable`] instead.

use dockless_contents::{Doubt, TagUse};
use dockless_fetch::RequestContext;
use dockless_local::{Error, Freshness};
use dockless_oci::{Reference, RepositoryName};
use dockless_runtime::BoxFuture;

use super::Gate;
use super::currency::Currency;

/// Why an answer with this doubt is refused, if it is.
fn refusal(doubt: Doubt, is_one_of_two: bool) -> Option<&'static str> {
    match doubt {
        // A mirror is there to bridge the outages of its registry.
        Doubt::Upstream => None,
        // Two storage members have no majority without each other, so a refusal would let either stop the swarm.
        Doubt::Members if is_one_of_two => None,
        Doubt::Cluster => Some("this node does not follow its cluster, which may have a newer version"),
        Doubt::Members | Doubt::PreviousImage | Doubt::OneCopy => {
            Some("members of the swarm that may have a newer version do not answer")
        }
    }
}

impl<'a> Gate<'a> {
    /// Updates the tag of an image, and fails unless it has its newest image.
    pub async fn confirm_image(
        self,
        context: &'a RequestContext,
        reference: &'a Reference,
    ) -> Result<(), Error> {
        match self.currency(context, reference, TagUse::Write).await? {
            Currency::Refused(superseded) => Err(superseded.into()),
            currency => self.require_no(currency.doubt()),
        }
    }

    /// Updates the tag of an object or a list of files, and fails unless it is current. Unlike an image, it can be
    /// replaced while a member is away that had begun to change it.
    pub fn confirm_record(
        self,
        repository: &'a RepositoryName,
        reference: &'a Reference,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(
            async move { self.confirm_list(self.registry.resolver().refresh(repository, reference).await?) },
        )
    }

    /// Fails unless tags that were listed with this freshness are current.
    pub fn confirm_list(self, freshness: Freshness) -> Result<(), Error> {
        self.require_no(self.currency_of(freshness).doubt())
    }

    fn require_no(self, doubt: Option<Doubt>) -> Result<(), Error> {
        match doubt.and_then(|doubt| refusal(doubt, self.registry.contents().is_one_of_two())) {
            Some(why) => Err(Error::Unavailable(format!("{why}: try another member, or again later"))),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_mirror_and_one_of_two_members_answer_in_doubt() {
        // Whether it is refused in general, and by one of two storage members.
        for (doubt, expected) in [
            (Doubt::Upstream, [false, false]),
            (Doubt::Members, [true, false]),
            (Doubt::Cluster, [true, true]),
            (Doubt::PreviousImage, [true, true]),
        ] {
            assert_eq!([false, true].map(|in_pair| refusal(doubt, in_pair).is_some()), expected, "{doubt:?}");
        }
    }
}
