//! The rows that record who pushed or deleted an image. They are stored in the ledger, the node's metadata database,
//! which changes by numbered commands. The ledger stores them in the same way as accounts.
//!
//! A key is `author/REPOSITORY TAG DIGEST`, followed by ` deleted` for a deletion. A missing tag or digest is written
//! as `-`. The value lists the times and users of the latest changes with that key.

use std::collections::{BTreeMap, BTreeSet};

use dockless_local::{Error, LocalStorage, Users, is_bucket};
use dockless_meta::{
    ACCOUNT_CHANGES_MAX, AccountChange, Command, CommandChanges, ImageChange, LedgerError, Origin, RowKind,
    View,
};
use dockless_oci::{Digest, RepositoryName, Tag};
use serde::{Deserialize, Serialize};
use serde_json::json;

const PREFIX: &str = RowKind::Author.prefix();

/// The maximum number of changes that one row lists.
const ENTRIES_MAX: usize = 4;
/// The maximum length of a user name. Longer names are not recorded.
const USER_BYTES_MAX: usize = 256;

/// The maximum number of rows that one command writes. It keeps the new and the previous values below the size limit of
/// a command.
const ROWS_AT_ONCE: usize = ACCOUNT_CHANGES_MAX / 4;

/// How long a row is kept after its last change if the image no longer exists: 30 days.
const KEPT_MS: u64 = 30 * 24 * 3600 * 1000;

/// Pairs of a time, in milliseconds since 1970, and a user. The latest pair comes first.
pub(super) type Entries = Vec<(u64, String)>;

/// The key of a row, without the prefix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Key(String);

impl Key {
    pub(super) fn of(ImageChange { deleted, repository, tag, digest }: &ImageChange) -> Self {
        let tag = tag.as_ref().map_or("-", Tag::as_str);
        let digest = digest.as_ref().map_or("-", Digest::as_str);
        Self(format!("{repository} {tag} {digest}{}", if *deleted { " deleted" } else { "" }))
    }

    pub(super) fn repository(&self) -> Option<RepositoryName> {
        RepositoryName::parse(self.0.split(' ').next()?).ok()
    }

    /// Whether the key belongs to an S3 bucket, or is invalid. S3 objects are written too often to get a row each.
    pub(super) fn is_of_bucket(&self) -> bool {
        self.repository().is_none_or(|name| is_bucket(&name))
    }

    fn row(&self) -> String {
        format!("{PREFIX}{}", self.0)
    }

    /// Whether the key describes a push whose image, or tag, this node still has.
    fn is_current(&self, view: &View) -> Result<bool, LedgerError> {
        // The key of a deletion has a fourth word, so it does not match.
        let [_, tag, digest] = self.0.split(' ').collect::<Vec<_>>()[..] else { return Ok(false) };
        let Some((repository, digest)) = self.repository().zip(Digest::parse(digest).ok()) else {
            return Ok(false);
        };
        let target = match Tag::parse(tag) {
            Ok(tag) => view.tag(&repository, &tag)?,
            Err(_) => None,
        };
        Ok(view.manifest_head(&repository, &digest)?.is_some() || target == Some(digest))
    }
}

/// The time of a change. Every node of a cluster or swarm computes the same value.
pub(super) fn time_of(command: &CommandChanges, origin: Origin) -> u64 {
    match origin {
        Origin::Ledger => command.time_ms.unwrap_or_default(),
        Origin::Own(stamp) | Origin::Merged(stamp) => stamp.time_ms,
    }
}

fn decode(row: Option<&str>) -> Entries {
    row.and_then(|row| serde_json::from_str(row).ok()).unwrap_or_default()
}

fn add(entries: &mut Entries, more: Entries) {
    entries.extend(more.into_iter().filter(|(_, user)| user.len() <= USER_BYTES_MAX));
    entries.sort_by_key(|(at_ms, _)| std::cmp::Reverse(*at_ms));
    entries.dedup_by_key(|(at_ms, _)| *at_ms);
    entries.truncate(ENTRIES_MAX);
}

pub(super) fn merge(all: &mut BTreeMap<Key, Entries>, more: BTreeMap<Key, Entries>) {
    for (key, entries) in more {
        add(all.entry(key).or_default(), entries);
    }
}

/// The entries that have no row yet. `unsaved` maps the numbers of the commands to their users. Blocks.
pub(super) fn of_unsaved(view: &View, unsaved: &Users) -> Result<BTreeMap<Key, Entries>, Error> {
    let mut all = BTreeMap::<Key, Entries>::new();
    for (index, user) in unsaved {
        let commands = match view.changes_after(index.saturating_sub(1), 1) {
            Err(LedgerError::Trimmed { .. }) => continue,
            commands => commands?,
        };
        for command in commands.iter().filter(|command| command.index == *index) {
            // Skip the changes that the command only merged from other nodes, because the command's user did not make
            // them.
            for (change, origin) in
                command.changes.iter().filter(|(_, origin)| !matches!(origin, Origin::Merged(_)))
            {
                add(
                    all.entry(Key::of(change)).or_default(),
                    vec![(time_of(command, *origin), user.to_string())],
                );
            }
        }
    }
    all.retain(|key, _| !key.is_of_bucket());
    Ok(all)
}

/// The stored and unsaved entries of these keys. Blocks.
pub(super) fn read(
    view: &View,
    keys: &BTreeSet<Key>,
    unsaved: &Users,
) -> Result<BTreeMap<Key, Entries>, Error> {
    let mut found = of_unsaved(view, unsaved)?;
    found.retain(|key, _| keys.contains(key));
    for key in keys {
        if let Some(row) = view.row(&key.row())? {
            add(found.entry(key.clone()).or_default(), decode(Some(&row)));
        }
    }
    Ok(found)
}

/// Adds entries to their rows. Fails if another member of a cluster has changed a row meanwhile.
pub(super) async fn write(local: &LocalStorage, new: BTreeMap<Key, Entries>) -> Result<(), Error> {
    let mut new = new.into_iter().peekable();
    while new.peek().is_some() {
        let mut changes = Vec::new();
        {
            let view = local.view()?;
            for (key, more) in new.by_ref().take(ROWS_AT_ONCE) {
                let before = view.row(&key.row())?;
                let mut entries = decode(before.as_deref());
                add(&mut entries, more);
                changes.push(AccountChange {
                    key: key.row(),
                    before,
                    after: Some(json!(entries).to_string()),
                });
            }
        }
        changes.retain(|change| change.before != change.after);
        if !changes.is_empty() {
            local.submit(Command::ChangeAccounts { changes }).await??;
        }
    }
    Ok(())
}

/// Deletes the old rows that describe a deletion, or an image that no longer exists.
pub(super) async fn sweep(local: &LocalStorage) -> Result<(), Error> {
    let before_ms = local.runtime.clock.unix_ms().saturating_sub(KEPT_MS);
    let mut after = None::<String>;
    loop {
        let view = local.view()?;
        let page = move || -> Result<_, Error> {
            let rows = view.accounts(PREFIX, after.as_deref(), ROWS_AT_ONCE)?;
            let last = rows.last().map(|(key, _)| key.clone());
            let mut changes = Vec::new();
            for (key, row) in rows {
                let is_old = decode(Some(&row)).first().is_none_or(|(at_ms, _)| *at_ms < before_ms);
                if is_old && !Key(key[PREFIX.len()..].to_owned()).is_current(&view)? {
                    changes.push(AccountChange { key, before: Some(row), after: None });
                }
            }
            Ok((last, changes))
        };
        let (last, changes) = local.runtime.blocking("sweep authors", page).await??;
        if !changes.is_empty() {
            local.submit(Command::ChangeAccounts { changes }).await??;
        }
        if last.is_none() {
            return Ok(());
        }
        after = last;
    }
}
