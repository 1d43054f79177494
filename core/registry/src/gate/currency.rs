//! Decides whether a tag is up to date, and what a client gets if the image last pushed to it is out of reach.

use std::time::Duration;

use dockless_contents::{Doubt, Superseded, TagUse};
use dockless_fetch::RequestContext;
use dockless_local::{Error, Freshness};
use dockless_oci::{Digest, Reference};
use dockless_runtime::{BoxFuture, timeout};

use super::Gate;

/// How long after its arrival a pull waits for the member with the newest image. Clients give up after 30 seconds.
const AWAITED_FOR: Duration = Duration::from_secs(15);
const ASKED_EVERY: Duration = Duration::from_secs(2);

/// What a read of a tag gets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Currency {
    /// The newest image.
    Current,
    /// The newest image that this node knows; a newer one may exist.
    Unconfirmed(Doubt),
    /// This earlier image, because the member with the newest one has been away for long.
    Previous(Digest),
    /// Nothing: a newer image is known, and out of reach.
    Refused(Superseded),
}

impl Currency {
    /// The argument of [`Gate::with_stand_in`].
    #[must_use]
    pub fn stand_in(&self) -> Option<&Digest> {
        match self {
            Self::Previous(image) => Some(image),
            Self::Current | Self::Unconfirmed(_) | Self::Refused(_) => None,
        }
    }

    /// Why the response must be marked as possibly outdated, if it must.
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
    /// Updates a tag from the other members or the upstream registry. A pull waits a while for a member that alone has
    /// the newest image.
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
                // Check the permission first: a refusal reveals a member and a digest.
                self.require_any(repository)?;
                if tag_use == TagUse::Write {
                    return Ok(Currency::Refused(superseded));
                }
                loop {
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

    fn currency_of(self, freshness: Freshness) -> Currency {
        match freshness {
            Freshness::Current => Currency::Current,
            Freshness::Stale => Currency::Unconfirmed(Doubt::Upstream),
            _ if self.registry.local.ledger.is_replicated() => Currency::Unconfirmed(Doubt::Cluster),
            Freshness::Unconfirmed | Freshness::Partial => Currency::Unconfirmed(Doubt::Members),
        }
    }
}
