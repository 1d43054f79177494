//! Decides whether a tag is up to date (its *currency*), and what a client gets if the tag's newest image is only on a
//! member (another node of the registry) that is unreachable.

use std::time::Duration;

use dockless_contents::{Doubt, Superseded, TagUse};
use dockless_fetch::RequestContext;
use dockless_local::{Error, Freshness};
use dockless_oci::{Digest, Reference};
use dockless_runtime::{BoxFuture, timeout};

use super::Gate;

/// How long a pull waits for the member that has the newest image, counted from the start of the request. Clients give
/// up after 30 seconds.
const AWAITED_FOR: Duration = Duration::from_secs(15);
/// The polling interval during that wait.
const ASKED_EVERY: Duration = Duration::from_secs(2);

/// What a read of a tag gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Currency {
    /// The newest image.
    Current,
    /// The newest image that this node knows; a newer one may exist.
    Unconfirmed(Doubt),
    /// The given earlier image, because the member that has the newest image has been unreachable for a long time.
    Previous(Digest),
    /// No image, because a newer image is known to exist but is unreachable.
    Refused(Superseded),
}

impl Currency {
    /// The image to serve instead of the tag's newest image, if any. Pass it to [`Gate::with_stand_in`].
    #[must_use]
    pub fn stand_in(&self) -> Option<&Digest> {
        match self {
            Self::Previous(image) => Some(image),
            Self::Current | Self::Unconfirmed(_) | Self::Refused(_) => None,
        }
    }

    /// The reason to mark the response as possibly outdated; `None` if the response needs no such mark.
    #[must_use]
    pub fn doubt(&self) -> Option<Doubt> {
        match self {
            Self::Unconfirmed(doubt) => Some(*doubt),
            Self::Previous(_) => Some(Doubt::PreviousImage),
            Self::Current | Self::Refused(_) => None,
        }
    }
}

impl<'a> Gate<'a> {
    /// Updates a tag from the other members or the upstream registry. If only an unreachable member has the newest
    /// image, a pull waits a while for that member.
    pub fn currency(
        self,
        context: &'a RequestContext,
        reference: &'a Reference,
        tag_use: TagUse,
    ) -> BoxFuture<'a, Result<Currency, Error>> {
        Box::pin(async move {
            let registry = self.registry;
            let repository = &context.repository;
            let Reference::Tag(tag) = reference else { return Ok(Currency::Current) };
            let clock = &*registry.local.runtime.clock;
            let began = clock.monotonic();
            let freshness = registry.resolver().refresh(repository, reference).await?;
            if let Some(mut superseded) = registry.contents().superseded(repository, tag).await? {
                // Check the permission first: a refusal reveals the name of a member and a digest.
                self.require_any(repository)?;
                // A client that copies, tags or signs the image must never get an earlier image instead.
                if tag_use == TagUse::Write {
                    return Ok(Currency::Refused(superseded));
                }
                loop {
                    // The member has been away for so long that pulls fall back to the previous image.
                    if superseded.is_overdue {
                        return Ok(Currency::Previous(superseded.previous));
                    }
                    let remaining = (began + AWAITED_FOR).saturating_sub(clock.monotonic());
                    let ask_again = async {
                        clock.sleep(ASKED_EVERY).await;
                        registry.resolver().refresh(repository, reference).await
                    };
                    let Ok(refreshed) = timeout(clock, remaining, ask_again).await else {
                        return Ok(Currency::Refused(superseded));
                    };
                    match registry.contents().superseded(repository, tag).await? {
                        Some(latest) => superseded = latest,
                        None => return Ok(self.currency_of(refreshed?)),
                    }
                }
            }
            Ok(self.currency_of(freshness))
        })
    }

    pub(super) fn currency_of(self, freshness: Freshness) -> Currency {
        match freshness {
            Freshness::Current => Currency::Current,
            Freshness::Stale => Currency::Unconfirmed(Doubt::Upstream),
            _ if self.registry.local.ledger.is_replicated() => Currency::Unconfirmed(Doubt::Cluster),
            Freshness::Unconfirmed | Freshness::Partial => Currency::Unconfirmed(Doubt::Members),
        }
    }
}
