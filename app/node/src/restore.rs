//! What the snapshots in a bucket leave out and add, and what a restore makes of that.

mod backup;

use std::path::Path;

use dockless_config::failure::Failure;
use dockless_meta::{AccountChange, Command, Ledger, LedgerError, LocalLedger, View};
use dockless_registry::access::merge::has_own_state;
use dockless_registry::gc::uses::mark_uses_unknown;
use dockless_runtime::disk::{remove_tree, rename_durable};
use dockless_runtime::{BoxFuture, Runtime};
use dockless_store::{BucketSettings, DataDirectory, MetadataKey, Recovered, StoreError};
use dockless_swarm::LOGIN_KEY_ROWS;

pub use self::backup::{RestoreOptions, copy_backup};
use super::failed;
use super::protection::LastProtection;

/// The row of a snapshot with the record of the protection, which the ledger itself does not have.
const PROTECTION_ROW: &str = dockless_meta::RowKind::Protection.prefix();

/// More than a swarm has keys.
const KEY_ROWS_MAX: usize = 500;

/// Gives a data directory the ledger of the newest snapshot in a bucket, or of the newest until a time. `refused` explains
/// the errors of the bucket.
///
/// # Errors
/// If the bucket or the disk fails, or a node still runs on the prefix. The ledger is then as it was.
pub async fn from_bucket(
    runtime: &Runtime,
    bucket: &BucketSettings,
    key: Option<&MetadataKey>,
    until_ms: Option<u64>,
    to: &DataDirectory,
    refused: &dyn Fn(StoreError) -> Failure,
) -> Result<Recovered, Failure> {
    restore(runtime, bucket, Reading::With(key), until_ms, to, refused).await
}

/// How a restore reads the bucket.
#[derive(Clone, Copy)]
pub(super) enum Reading<'a> {
    /// With the key that the snapshots have.
    With(Option<&'a MetadataKey>),
    /// The node has got its key since the last snapshot. Whoever can write to the bucket may have made that one, so it
    /// must bring no accounts or settings.
    OnlyImages,
}

/// See [`from_bucket`].
pub(super) async fn restore(
    runtime: &Runtime,
    bucket: &BucketSettings,
    reading: Reading<'_>,
    until_ms: Option<u64>,
    to: &DataDirectory,
    refused: &dyn Fn(StoreError) -> Failure,
) -> Result<Recovered, Failure> {
    let key = match reading {
        Reading::With(key) => key,
        Reading::OnlyImages => None,
    };
    let (disk, data) = (&*runtime.disk, to.path());
    let not_written = |error| Failure::failed(format!("cannot write to `{}`: {error}", data.display()));
    // It becomes the ledger last, so that an interrupted recovery can be repeated.
    let unfinished = data.join("ledger.new");
    remove_tree(disk, &unfinished).map_err(not_written)?;
    let recovered =
        dockless_store::recover(runtime, bucket, key, until_ms, &unfinished).await.map_err(|error| {
            let _left_behind = remove_tree(disk, &unfinished);
            refused(error)
        })?;
    if matches!(reading, Reading::OnlyImages) && !has_only_images(runtime, &unfinished).await? {
        let _left_behind = remove_tree(disk, &unfinished);
        let why = "the snapshot in the bucket has accounts or settings and is not encrypted, so anybody who can write \
                   to the bucket may have made it";
        return Err(Failure::failed(why).hint(
            "to use it, run `dockless restore --from-bucket` on a volume without `storage.metadata_key_file`, and then \
             start once with that volume and the key",
        ));
    }
    finish(runtime, &unfinished, &to.keys()).await?;
    mark_uses_unknown(disk, data).map_err(not_written)?;
    remove_tree(disk, &to.ledger()).map_err(not_written)?;
    rename_durable(disk, &unfinished, &to.ledger()).map_err(not_written)?;
    Ok(recovered)
}

/// Records in `keys` how the registry was protected whose snapshot became the ledger in `directory`. Deletes the keys for
/// logins, which snapshots of earlier releases have.
fn finish<'a>(
    runtime: &'a Runtime,
    directory: &'a Path,
    keys: &'a Path,
) -> BoxFuture<'a, Result<(), Failure>> {
    Box::pin(async move {
        let ledger = open(runtime, directory).await?;
        let cleaned = async {
            let view = ledger.view()?;
            let mut rows = view.accounts(PROTECTION_ROW, None, 1)?;
            let protection = rows.first().map(|(_, text)| text.clone());
            for prefix in LOGIN_KEY_ROWS {
                rows.extend(view.accounts(prefix, None, KEY_ROWS_MAX / LOGIN_KEY_ROWS.len())?);
            }
            let deletion = |(key, value)| AccountChange { key, before: Some(value), after: None };
            let changes = rows.into_iter().map(deletion).collect();
            drop(view);
            let deleted = ledger.submit(Command::ChangeAccounts { changes }).await?.outcome;
            deleted.map_err(|rejection| LedgerError::Failed(rejection.to_string()))?;
            ledger.stop().await.map(|()| protection)
        };
        let protection = cleaned.await.map_err(failed("cannot change the restored ledger"))?;
        LastProtection::restore(&*runtime.disk, keys, protection)
            .map_err(failed("cannot record the protection"))
    })
}

/// Whether the ledger in `directory` has no images, accounts, settings or swarm, as after a start on a new disk.
///
/// # Errors
/// If it cannot be read.
pub fn is_unused<'a>(runtime: &'a Runtime, directory: &'a Path) -> BoxFuture<'a, Result<bool, Failure>> {
    Box::pin(async move {
        let ledger = open(runtime, directory).await?;
        let is_empty = ledger.view().and_then(|view| is_empty(&view));
        ledger.stop().await.and(is_empty).map_err(failed("cannot read the ledger"))
    })
}

fn has_only_images<'a>(runtime: &'a Runtime, directory: &'a Path) -> BoxFuture<'a, Result<bool, Failure>> {
    Box::pin(async move {
        let ledger = open(runtime, directory).await?;
        let has_more = ledger.view().and_then(|view| has_own_state(&view));
        ledger.stop().await.and(has_more).map(|has_more| !has_more).map_err(failed("cannot read the ledger"))
    })
}

fn is_empty(view: &View) -> Result<bool, LedgerError> {
    Ok(!has_own_state(view)?
        && view.repositories(None, 1)?.is_empty()
        && view.blobs(None, 1)?.is_empty()
        && view.member()?.is_none())
}

async fn open(runtime: &Runtime, directory: &Path) -> Result<std::sync::Arc<LocalLedger>, Failure> {
    let opened = LocalLedger::open(runtime.clone(), directory.to_owned(), dockless_meta::Settings::default());
    opened.await.map_err(failed("cannot open the ledger"))
}
