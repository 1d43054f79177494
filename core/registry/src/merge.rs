//! Merging the changes of other swarm nodes into the ledger.

use dockless_meta::{CHANGES_MAX, Command, Member, NameChange};

use crate::error::Error;
use crate::registry::Registry;

impl Registry {
    /// From now on, changes of this registry are stamped as those of `member`, or not stamped if it is `None`.
    pub async fn set_member(&self, member: Option<Member>) -> Result<(), Error> {
        if self.inner.view()?.member()? != member {
            self.inner.submit(Command::SetMember { member }).await??;
        }
        Ok(())
    }

    /// Applies changes of other nodes that are newer than what is known here. The caller has to verify their
    /// signatures.
    pub async fn merge_changes(&self, changes: Vec<NameChange>) -> Result<(), Error> {
        let view = self.inner.view()?;
        let mut newer = Vec::new();
        for change in changes {
            let known = view.change(&change.repository, &change.name)?;
            if known.is_none_or(|known| known.stamp < change.stamp)
                && self.upstream_permits(&view, &change)?
            {
                newer.push(change);
            }
        }
        for changes in newer.chunks(CHANGES_MAX) {
            self.inner.submit(Command::MergeChanges { changes: changes.to_vec() }).await??;
        }
        Ok(())
    }

    /// Forgets deletions from before a time (milliseconds since 1970), which all nodes must have received by now.
    pub async fn forget_deletions(&self, before_ms: u64) -> Result<(), Error> {
        self.inner.submit(Command::ForgetDeletions { before_ms }).await??;
        Ok(())
    }
}
