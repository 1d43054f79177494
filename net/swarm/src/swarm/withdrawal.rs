//! A new member that has reached nobody cannot know whether its swarm needs logins, so it takes pushes without one. They
//! must not become images of a swarm that had needed logins all the time.

use dockless_meta::NameChange;
use dockless_registry::access::merge::LOGINS_ROW;
use dockless_registry::{InternalRegistry, WITHDRAWN_PREFIX, Withdrawal};
use dockless_transport::Member;

use super::{Swarm, SwarmError};

/// The file with the time at which the node joined, in milliseconds since 1970. What it had before, it has brought.
const JOINED_FILE: &str = "joined";

impl Swarm {
    pub(super) async fn note_joining(&self) {
        // Without the file, all that was pushed after the swarm got its logins is withdrawn.
        let _full_disk = self.state.save(JOINED_FILE, &self.runtime.clock.unix_ms()).await;
    }

    /// Withdraws those pushes if the node is about to connect with logins for the first time. Until then, members with
    /// logins take nothing from it.
    pub(super) async fn withdraw_open_pushes(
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
        let Some(logins_ms) = logins_ms.filter(|logins_ms| met_ms > Some(*logins_ms)) else { return Ok(()) };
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
}
