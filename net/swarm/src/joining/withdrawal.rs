//! Withdraws pushes that must not become images of the swarm, by moving them to repositories that are not shared.
//!
//! There are two kinds. Some pushes came from a machine that was excluded from the swarm. Others were accepted without
//! a login by a new member, which did not know yet that its swarm requires logins.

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
        // Ignore a failure. Without the file, the withdrawal covers everything that was pushed since the swarm began to
        // require logins.
        let _full_disk = self.state.save(JOINED_FILE, &self.runtime.clock.unix_ms()).await;
    }

    /// Withdraws the pushes that this node accepted without a login, if the node is about to require logins for the
    /// first time. Until then, members that require logins accept nothing from this node.
    pub(crate) async fn withdraw_open_pushes(
        &self,
        registry: &InternalRegistry,
        members: &[Member],
    ) -> Result<(), SwarmError> {
        let was_open = registry.stored().view()?.member()?.is_some_and(|member| !member.accounts);
        if !was_open {
            return Ok(());
        }
        // The time at which the swarm began to require logins.
        let logins_ms =
            self.accounts.store.read(|table| table.record(LOGINS_ROW)?.written_ms()).await.flatten();
        // Withdraw nothing if this node was a member before logins were required, because its pushes were legitimate
        // then.
        let met_ms = members.iter().map(|member| member.met_ms).min();
        let Some(logins_ms) = logins_ms else { return Ok(()) };
        let has_joined_later = met_ms.is_some_and(|met_ms| met_ms > logins_ms);
        if !has_joined_later {
            return Ok(());
        }
        let since_ms = logins_ms.max(self.state.load(JOINED_FILE).await);
        // Select the changes made on nodes without logins, except on nodes that the settings trust as writers.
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
        // The exclusions that this node learned of late, keyed by the id of the excluded machine.
        let late: BTreeMap<String, LateExclusion> = self.state.load(LATE_FILE).await;
        if late.is_empty() {
            return Ok(());
        }
        let excluded = late.iter().filter_map(|(id, exclusion)| Some((id.parse().ok()?, exclusion.here_ms)));
        // The time since which the accounts and settings may contain changes by an excluded machine, if any.
        let distrusted_ms = self.accounts.store.distrust(excluded.collect()).await?;
        let applies_to = |change: &NameChange, arrived_ms: Option<u64>| {
            // Also withdraw the deletions since then: the excluded machine may have added the retention rule or the
            // user that caused them.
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
