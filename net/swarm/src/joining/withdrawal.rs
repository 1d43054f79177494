//! Takes back pushes that must not become images of the swarm: those that came from an excluded machine, and those that a
//! new member took without a login before it knew that its swarm needs one.

use std::collections::BTreeMap;

use dockless_meta::NameChange;
use dockless_registry::access::merge::LOGINS_ROW;
use dockless_registry::{InternalRegistry, WITHDRAWN_PREFIX, Withdrawal};
use dockless_transport::Member;

use super::Joining;
use crate::error::SwarmError;
use crate::rotation::LATE_FILE;
use crate::rotation::late::LateExclusion;

/// The file with the time at which the node joined, in milliseconds since 1970. Earlier content counts as brought into
/// the swarm, and is not withdrawn for lack of a login.
const JOINED_FILE: &str = "joined";

impl Joining {
    pub(crate) async fn note_joining(&self) {
        // Without the file, all that was pushed after the swarm got its logins is withdrawn.
        let _full_disk = self.state.save(JOINED_FILE, &self.runtime.clock.unix_ms()).await;
    }

    /// Withdraws the pushes that this node took without a login, if the node is about to connect with logins for the
    /// first time. Until then, members with logins take nothing from this node.
    pub(crate) async fn withdraw_open_pushes(
        &self,
        registry: &InternalRegistry,
        members: &[Member],
    ) -> Result<(), SwarmError> {
        let was_open = registry.stored().view()?.member()?.is_some_and(|member| !member.accounts);
        if !was_open {
            return Ok(());
        }
        let logins_ms =
            self.accounts.store.read(|table| table.record(LOGINS_ROW)?.written_ms()).await.flatten();
        // A member that was there before the logins took its pushes by the rules of that time.
        let met_ms = members.iter().map(|member| member.met_ms).min();
        let Some(logins_ms) = logins_ms else { return Ok(()) };
        let has_joined_later = met_ms.is_some_and(|met_ms| met_ms > logins_ms);
        if !has_joined_later {
            return Ok(());
        }
        let since_ms = logins_ms.max(self.state.load(JOINED_FILE).await);
        let applies_to = |change: &NameChange, _| {
            !change.accounts
                && change.stamp.time_ms >= since_ms
                && !self.settings.is_writer(&change.stamp.node)
        };
        let count = Withdrawal { registry, applies_to: &applies_to }.run().await?;
        if count > 0 {
            tracing::warn!(
                count,
                "this swarm needs logins, so the manifests that were pushed here without one are now below {WITHDRAWN_PREFIX}"
            );
        }
        Ok(())
    }

    /// Takes back what came from excluded machines before this node learned of their exclusion.
    pub(crate) async fn take_back_from_excluded(
        &self,
        registry: &InternalRegistry,
    ) -> Result<(), SwarmError> {
        let late: BTreeMap<String, LateExclusion> = self.state.load(LATE_FILE).await;
        if late.is_empty() {
            return Ok(());
        }
        let excluded = late.iter().filter_map(|(id, exclusion)| Some((id.parse().ok()?, exclusion.here_ms)));
        let distrusted_ms = self.accounts.store.distrust(excluded.collect()).await?;
        let applies_to = |change: &NameChange, arrived_ms: Option<u64>| {
            // The excluded machine may have added the retention rule or the user that made a deletion.
            let is_doubtful_deletion = change.target.is_none()
                && distrusted_ms
                    .is_some_and(|since_ms| arrived_ms.unwrap_or(change.stamp.time_ms) >= since_ms);
            is_doubtful_deletion
                || late.iter().any(|(id, exclusion)| exclusion.covers(id, change, arrived_ms))
        };
        let count = Withdrawal { registry, applies_to: &applies_to }.run().await?;
        if count > 0 {
            tracing::warn!(
                count,
                "the manifests that may have come from an excluded machine since its exclusion are now below {WITHDRAWN_PREFIX}"
            );
        }
        Ok(self.state.save(LATE_FILE, &BTreeMap::<String, LateExclusion>::new()).await?)
    }
}
