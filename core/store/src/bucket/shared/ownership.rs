//! Decides which ledger (metadata database) owns a shared prefix in a bucket. A removed member, a restored backup and a
//! copied data directory each have a copy of the registry's ledger. Without this check, they would delete objects that
//! the registry still needs.
//!
//! The marker object `PREFIX/owner` and a row of the owning ledger contain the same random id. A single node is a node
//! that is in no cluster. The id changes whenever such a node starts or creates a cluster, so that no copy of the
//! ledger matches the marker any more.

use std::sync::Arc;
use std::time::Duration;

use dockless_meta::{AccountChange, Command, Ledger, LedgerError, View};
use dockless_runtime::entropy::hex_id;
use futures_util::TryStreamExt as _;
use object_store::path::Path;
use serde::{Deserialize, Serialize};

use super::{Shared, parse_name};
use crate::bucket::owner::refused;
use crate::bucket::{BucketFault, failed, metadata, of_ledger};
use crate::error::StoreError;

/// The key of the ledger row that holds the `Ownership` as JSON. The row is stored in the table of accounts.
const ROW: &str = dockless_meta::RowKind::BucketOwner.prefix();

/// The maximum number of steps in `confirm_ownership`. Changing the id takes three steps, and other members may
/// interfere with each step.
const STEPS_MAX: usize = 10;

/// How many blobs of the ledger are examined to find one that should be in the prefix. If the object of that blob is
/// missing, the configured prefix is wrong.
const SAMPLE_BLOBS: usize = 100;

/// How many times a member catches up with the cluster's log before it concludes that the marker belongs to another
/// registry.
const CATCH_UPS_MAX: usize = 2;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Ownership {
    id: String,
    /// The id of a single node's data directory; `None` for a cluster.
    node: Option<String>,
    /// The marker's previous text, kept until the marker is known to have `id`. Empty if there was no marker.
    previous: Option<String>,
}

/// The id under which the registry of a ledger owns its prefix.
pub(super) fn owner_id(view: &View) -> Result<Option<String>, LedgerError> {
    Ok(Ownership::read(view)?.map(|row| row.id))
}

impl Ownership {
    fn read(view: &View) -> Result<Option<Self>, LedgerError> {
        let row = view.accounts(ROW, None, 1)?.pop().filter(|(key, _)| key == ROW);
        let damaged =
            |error| LedgerError::Damaged(format!("the owner of the shared bucket is unreadable: {error}"));
        row.map(|(_, value)| serde_json::from_str(&value).map_err(damaged)).transpose()
    }

    /// Replaces the row, unless somebody else has changed it.
    async fn replace(ledger: &dyn Ledger, before: Option<&Self>, after: &Self) -> Result<(), LedgerError> {
        let text = |row: &Self| serde_json::to_string(row).unwrap_or_default();
        let change =
            AccountChange { key: ROW.to_owned(), before: before.map(text), after: Some(text(after)) };
        ledger.submit(Command::ChangeAccounts { changes: vec![change] }).await.map(drop)
    }

    /// A row that matches no marker.
    fn disowned() -> Self {
        Self { id: "none".to_owned(), node: Some(String::new()), previous: None }
    }

    fn matches_marker(&self, marker: &str) -> bool {
        self.id == marker || self.previous.as_deref() == Some(marker)
    }
}

/// Makes the ledger of a single node forget the prefix of the cluster that it comes from.
///
/// Must be called before the node creates a new cluster. Otherwise the new cluster would be mistaken for the old
/// cluster.
///
/// # Errors
/// If the ledger cannot be read or changed.
pub async fn forget_cluster(ledger: &dyn Ledger) -> Result<(), LedgerError> {
    let row = Ownership::read(&ledger.view()?)?;
    match row.filter(|row| row.node.is_none()) {
        Some(row) => Ownership::replace(ledger, Some(&row), &Ownership::disowned()).await,
        None => Ok(()),
    }
}

/// Whether `marker` belongs to a different registry than the ledger in `view`. `node` is the id of a single node, or
/// `None` for a member of a cluster.
pub(in crate::bucket) fn is_foreign(
    view: &View,
    marker: &str,
    node: Option<&str>,
) -> Result<bool, StoreError> {
    if marker.is_empty() {
        return Ok(false);
    }
    let Some(row) = Ownership::read(view).map_err(of_ledger)? else { return Ok(true) };
    let is_of_other_node = node.is_some() && row.node.as_deref() != node;
    Ok(!row.matches_marker(marker) || is_of_other_node)
}

impl Shared {
    /// Fails if the prefix belongs to another registry. Unlike [`Shared::confirm_ownership`], it changes nothing and
    /// needs no quorum.
    pub(in crate::bucket) async fn refuse_foreign(&self) -> Result<(), StoreError> {
        let marker = self.marker().await?;
        if is_foreign(&self.view()?, &marker, self.single_node_id().as_deref())? {
            return Err(refused(self.refusal(self.ownership()?.as_ref())));
        }
        Ok(())
    }

    /// Predicts whether [`Shared::confirm_ownership`] would fail, as far as that is possible without changing anything.
    pub(in crate::bucket) async fn check(self: &Arc<Self>) -> Result<(), BucketFault> {
        let marker = self.marker().await?;
        // Report nothing while this member is behind: it may not know the current id.
        if self.ledger.check().is_err() {
            return Ok(());
        }
        let row = self.ownership()?;
        // The marker is missing although the ledger expects one.
        let is_unmarked = marker.is_empty() && row.as_ref().is_some_and(|row| !row.matches_marker(""));
        if !is_unmarked && !is_foreign(&self.view()?, &marker, self.single_node_id().as_deref())? {
            return Ok(());
        }
        let why = self.refusal(row.as_ref());
        // Look for one of the ledger's blobs in the prefix, to tell a wrong prefix from a prefix with another owner.
        let blobs = self.view()?.blobs(None, SAMPLE_BLOBS).map_err(of_ledger)?;
        let stored = blobs.iter().find_map(|(digest, _)| Some((digest, self.stored(digest).ok()??)));
        Err(match stored {
            Some((digest, access)) if access.size(digest).await?.is_none() => BucketFault::WrongPrefix(why),
            _ => BucketFault::Foreign(why),
        })
    }

    /// Records that this member of a cluster no longer uses the prefix.
    pub(in crate::bucket) async fn note_leaving(&self) -> Result<(), StoreError> {
        let Some(row) = self.ownership()?.filter(|row| row.node.is_none() && self.single_node_id().is_none())
        else {
            return Ok(());
        };
        if self.left_id()?.as_ref() != Some(&row.id) && self.marker().await? == row.id {
            self.set_left_id(Some(row.id)).await?;
        }
        Ok(())
    }

    fn ownership(&self) -> Result<Option<Ownership>, StoreError> {
        Ownership::read(&self.view()?).map_err(of_ledger)
    }

    /// What [`Ownership::node`] must be for this node.
    fn single_node_id(&self) -> Option<String> {
        (!self.ledger.is_replicated()).then(|| self.node.clone())
    }

    /// The text of the marker; empty if there is no marker.
    async fn marker(&self) -> Result<String, StoreError> {
        Ok(self.access.marker_text().await?.unwrap_or_default().trim().to_owned())
    }

    /// Records a new id in the ledger. `marker` is the marker's current text, which the next
    /// [`Shared::confirm_ownership`] replaces with the new id.
    async fn renew_id(&self, before: Option<&Ownership>, marker: String) -> Result<(), StoreError> {
        let id = format!("shared{}", hex_id(&*self.access.runtime.entropy, 16));
        let after = Ownership { id, node: self.single_node_id(), previous: Some(marker) };
        Ownership::replace(&*self.ledger, before, &after).await.map_err(of_ledger)
    }

    /// Renews the id when a single node starts, provided that the node owns the prefix or the marker was deleted.
    /// `is_leaving` says that the node is moving out of the prefix; the id is not renewed then.
    pub(in crate::bucket) async fn start(&self, is_leaving: bool) -> Result<(), StoreError> {
        let Some(node) = self.single_node_id() else { return Ok(()) };
        let Some(row) = self.ownership()? else { return Ok(()) };
        let marker = self.marker().await?;
        let is_own = row.node == Some(node);
        let has_own_marker = is_own && row.matches_marker(&marker);
        let may_continue = marker.is_empty() || has_own_marker;
        if !is_leaving && may_continue {
            if marker.is_empty() {
                // Postpone the sweep, which deletes the objects that the ledger does not know. A restored ledger does
                // not know the newest objects, and the operator needs time to notice that before they are deleted.
                self.access.remove(&self.sweep_marker()).await?;
            }
            self.renew_id(Some(&row), marker).await?;
            return self.confirm_ownership(Duration::ZERO).await.map(drop);
        }
        // The row was copied from a cluster or from another node, so make sure that it matches no marker.
        if !is_own {
            Ownership::replace(&*self.ledger, Some(&row), &Ownership::disowned()).await.map_err(of_ledger)?;
        }
        if !is_leaving {
            tracing::warn!("{}", self.refusal(Some(&row)));
        }
        Ok(())
    }

    /// Transfers the prefix from a single node to the cluster that the node has created. This must happen before the
    /// node can leave the cluster again.
    ///
    /// If a member has recorded that the cluster left its prefix, this claims the new prefix. If this member still uses
    /// the old prefix, it deletes that record instead.
    pub(in crate::bucket) async fn follow_membership(&self) -> Result<(), StoreError> {
        let is_current_member = self.single_node_id().is_none() && self.ledger.check().is_ok();
        if !is_current_member {
            return Ok(());
        }
        let is_transfer_due = self.ownership()?.is_some_and(|row| {
            let is_unfinished = row.node.is_some() || row.previous.is_some();
            is_unfinished && row != Ownership::disowned()
        });
        if is_transfer_due || self.left_id()?.is_some() {
            self.confirm_ownership(Duration::ZERO).await?;
            self.set_left_id(None).await?;
        }
        Ok(())
    }

    /// Confirms that this ledger owns the prefix, and returns the id in the marker. A confirmation younger than
    /// `age_max` is reused. Claims a prefix that was never used.
    pub(in crate::bucket) async fn confirm_ownership(&self, age_max: Duration) -> Result<String, StoreError> {
        let clock = &self.access.runtime.clock;
        let confirmed = self.confirmed.lock().clone();
        if let Some((id, at)) = confirmed
            && clock.monotonic().saturating_sub(at) < age_max
            && self.ownership()?.is_some_and(|row| row.id == id && row.node == self.single_node_id())
        {
            return Ok(id);
        }
        let mut catch_ups = 0;
        for _ in 0..STEPS_MAX {
            let asked_at = clock.monotonic();
            let marker = self.marker().await?;
            let row = self.ownership()?;
            let single_node_id = self.single_node_id();
            match &row {
                // Nobody has used the prefix.
                None if marker.is_empty() && self.is_unused().await? => self.renew_id(None, marker).await?,
                // The cluster takes over from the node that created it.
                Some(row)
                    if row.matches_marker(&marker) && single_node_id.is_none() && row.node.is_some() =>
                {
                    self.renew_id(Some(row), marker).await?;
                }
                // The prefix belongs to this ledger. If the id is new, it still has to be written into the marker.
                Some(row) if row.matches_marker(&marker) && row.node == single_node_id => {
                    if row.previous.is_none() {
                        *self.confirmed.lock() = Some((row.id.clone(), asked_at));
                        return Ok(row.id.clone());
                    }
                    self.access.put(&self.access.marker(), format!("{}\n", row.id).into()).await?;
                    let done = Ownership { previous: None, ..row.clone() };
                    match Ownership::replace(&*self.ledger, Some(row), &done).await {
                        // Succeed anyway: the marker has the id, and garbage collection must be able to make room.
                        Err(LedgerError::Full) => return Ok(done.id),
                        replaced => replaced.map_err(of_ledger)?,
                    }
                }
                // The cluster has left its former prefix, and begins in this unused one.
                Some(row)
                    if marker.is_empty()
                        && single_node_id.is_none()
                        && self.left_id()?.as_ref() == Some(&row.id)
                        && self.is_unused().await? =>
                {
                    self.forget_objects(&row.id).await?;
                    self.renew_id(Some(row), marker).await?;
                }
                _ if catch_ups < CATCH_UPS_MAX => {
                    catch_ups += 1;
                    // Submitting an empty change makes this member catch up with the log.
                    let nothing = Command::ChangeAccounts { changes: Vec::new() };
                    self.ledger.submit(nothing).await.map_err(of_ledger)?;
                }
                _ => return Err(refused(self.refusal(row.as_ref()))),
            }
        }
        Err(StoreError::Io("the owner of the shared prefix keeps changing".to_owned()))
    }

    /// Whether no registry has blobs or metadata here.
    async fn is_unused(&self) -> Result<bool, StoreError> {
        let bucket = &self.access.bucket;
        let prefix = &self.access.prefix;
        let mut blobs = bucket.list(Some(&Path::from(format!("{prefix}/blobs/sha256"))));
        // Ignore objects whose names lack the generation suffix that blobs have in a shared prefix. A starting member
        // writes such an object to test its credentials.
        while let Some(object) = blobs.try_next().await.map_err(failed)? {
            if parse_name(&object.location).is_some() {
                return Ok(false);
            }
        }
        Ok(metadata::list(&**bucket, prefix).await?.is_empty())
    }

    /// The error message for a prefix that this registry does not own, with advice on how to fix that.
    fn refusal(&self, row: Option<&Ownership>) -> String {
        let prefix = &self.access.prefix;
        let marker = self.access.marker();
        let fix = match row {
            Some(Ownership { id, node: None, .. }) if self.single_node_id().is_none() => format!(
                "give all members the same bucket and `shared_prefix`; if `{marker}` was deleted by mistake, write `{id}` \
                 into it"
            ),
            Some(_) => format!(
                "move the blobs to another `storage.driver`; or, if that registry is gone for good, delete `{marker}` and \
                 start this node alone"
            ),
            None => "join its cluster, recover it with `dockless restore --from-bucket`, or set another `shared_prefix`"
                .to_owned(),
        };
        format!(
            "`{prefix}/` in the bucket does not belong to this registry, so this node changes nothing there: {fix}"
        )
    }
}
