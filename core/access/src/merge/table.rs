//! `Table` holds the mergeable records of one member of a swarm, a group of peer nodes that share accounts and
//! settings. It records local writes, merges the records of other members, and derives the rows (keys with text values)
//! that the node stores. It also keeps checksums, by which two members find the records in which they differ.
//!
//! Each field of a record has one version for each concurrent write. A stamp identifies a write by its time and writer.
//! Several accounts can have had the same name, and the one that has it now is its holder. A value that names an
//! account is bound to that account's id, so that the value does not pass to another account of the same name.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::account::{self, Account, Kind};
use super::fields::{self, Fields};
use super::record::{Bindings, Stamp, Version, VersionedRow};
use super::{
    ACCOUNT, FALLBACK_RULE, FALLBACK_RULE_TEXT, JOB, LOGINS_ROW, LOGOUT, RULE_ORDER, RULES, SETTINGS,
    TOKEN_KEY_ROWS, is_shared, rule, team,
};
use crate::logouts;
use crate::pattern::Pattern;
use crate::rows::directory::{ORGANISATION, PUBLIC, TOKEN, USER};
use crate::rows::record::{Public, Token, decode};
use crate::rows::record::{namespace_of, reached_by};
use crate::rows::store::RowError;

/// The number of buckets. Records are hashed into buckets by key, and tables are compared by one checksum per bucket.
/// With 10,000 accounts, a bucket holds about forty.
pub const BUCKETS: usize = 256;

/// The name of the field that holds the text of the row. It is used in every record except an account's.
pub(super) const ROW: &str = "";

const DAY_MS: u64 = 24 * 3_600_000;

/// How long the tombstones of finished jobs and expired tokens are kept. If such a job or token reappears later, it
/// does no harm.
const TOMBSTONE_DAYS: u64 = 7;

#[derive(Clone, Debug)]
struct TableRow {
    record: VersionedRow,
    checksum: u64,
    bucket: usize,
    /// The stamps of the versions that this node has written.
    own: BTreeSet<Stamp>,
}

/// Records by their keys.
#[derive(Clone, Debug)]
pub struct Table {
    entries: BTreeMap<String, TableRow>,
    /// For each bucket, the XOR of the checksums of its records.
    buckets: [u64; BUCKETS],
    /// Pairs of an account name and the key of a record that is bound to that name.
    dependents: BTreeSet<(String, String)>,
    /// The names that several accounts have had, and the organisations with several teams of one name.
    contested: BTreeSet<String>,
    /// Tombstones by the time at which they are forgotten.
    expiries: BTreeSet<(u64, String)>,
    /// The records that have changed since [`Table::take_changed`].
    changed: BTreeSet<String>,
    /// Further records whose rows may have changed since that call, because an account that they are bound to has
    /// changed.
    affected: BTreeSet<String>,
}

impl Default for Table {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            buckets: [0; BUCKETS],
            dependents: BTreeSet::new(),
            contested: BTreeSet::new(),
            expiries: BTreeSet::new(),
            changed: BTreeSet::new(),
            affected: BTreeSet::new(),
        }
    }
}

impl Table {
    /// A record by its key.
    pub fn record(&self, key: &str) -> Option<&VersionedRow> {
        self.entries.get(key).map(|entry| &entry.record)
    }

    /// The keys of the records that begin with `prefix`, tombstones included.
    pub fn keys<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a String> {
        let entries = self.entries.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        entries.map(|(key, _)| key).take_while(move |key| key.starts_with(prefix))
    }

    /// A checksum that is equal for tables with the same records.
    pub fn checksum(&self) -> u64 {
        self.buckets.iter().fold(0, |sum, bucket| sum ^ bucket)
    }

    /// The checksums of [`BUCKETS`] parts of the table.
    pub fn buckets(&self) -> &[u64] {
        &self.buckets
    }

    /// The records in the buckets whose checksums differ from `theirs`, the checksums of another table. Only keys that
    /// sort after `after` are returned.
    pub fn differing<'a>(
        &'a self,
        theirs: &'a [u64],
        after: &'a str,
    ) -> impl Iterator<Item = (&'a String, &'a VersionedRow)> {
        let entries = self.entries.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        let entries =
            entries.filter(|(_, entry)| theirs.get(entry.bucket) != Some(&self.buckets[entry.bucket]));
        entries.map(|(key, entry)| (key, &entry.record))
    }

    /// Merges a record of another member. Ignores a record that this release cannot use.
    pub fn merge(&mut self, key: &str, record: &VersionedRow) {
        let is_usable = match key.strip_prefix(ACCOUNT) {
            Some(name) => is_account_name(name),
            None => is_shared(key) && Kind::of_row(key).is_none(),
        };
        if is_usable && record.is_consistent() {
            let merged = self.record(key).map_or_else(|| record.clone(), |own| own.merge(record));
            self.put(key, Some(merged));
        }
    }

    /// Whether [`Table::merge`] would add a version.
    pub fn lacks(&self, key: &str, record: &VersionedRow) -> bool {
        self.entries.get(key).is_none_or(|own| own.record.merge(record).checksum(key) != own.checksum)
    }

    /// Whether merging a record may take a permission away. New accounts, new tokens, jobs, and the fields that record
    /// the first push to a repository never do.
    pub fn may_restrict(&self, key: &str, record: &VersionedRow) -> bool {
        let Some(own) = self.record(key) else { return key.starts_with(SETTINGS) || key.starts_with(LOGOUT) };
        let mut unseen = record.versions().filter(|(_, version)| !own.has_seen(version.stamp));
        !key.starts_with(JOB) && unseen.any(|(field, _)| !account::is_claim(field))
    }

    /// Records that shared rows were written (`Some`) or deleted (`None`) on this node.
    ///
    /// # Errors
    /// An account is unreadable. Nothing is changed then.
    pub fn write(&mut self, rows: &[(String, Option<String>)], now: Stamp) -> Result<(), RowError> {
        let mut written = Vec::new();
        let mut others = Vec::new();
        let mut removed = Vec::new();
        for (key, text) in rows {
            match (Kind::of_row(key), text) {
                (Some((kind, name)), Some(text)) => written.push((name, Account::read(kind, key, text)?)),
                (Some((kind, name)), None) => removed.push((kind, name)),
                (None, _) => others.push((key, text)),
            }
        }
        // Write users first, then organisations, then other rows: an account must exist when a reference to it is
        // written.
        written.sort_by_key(|(_, account)| account.kind != Kind::User);
        for (name, account) in written {
            self.write_account(name, account, now);
        }
        for (key, text) in others {
            if self.row(key) != *text {
                self.write_row(key, text.as_deref(), now);
            }
        }
        if rows.iter().any(|(key, _)| key.starts_with(RULES)) {
            let is_written = rows.iter().any(|(key, text)| key == FALLBACK_RULE && text.is_some());
            self.set_fallback_rule(is_written || self.has_rules(), now);
        }
        for (kind, name) in removed {
            if self.holder(name).is_some_and(|holder| holder.kind == kind) {
                self.remove_account(name, now);
            }
        }
        Ok(())
    }

    /// Writes the row of a record other than an account, superseding all its versions.
    fn write_row(&mut self, key: &str, text: Option<&str>, now: Stamp) {
        let mut values = vec![(ROW.to_owned(), text.map_or(Value::Null, Value::from))];
        if let Some(record) = self.record(key)
            && rule::is_rule(key)
        {
            values.extend(rule::edits(record, self.row(key).as_deref(), text));
        }
        self.write_fields(key, values, now);
    }

    /// The stamps of those versions of a record that this node has written. Other members cannot tell which these are.
    pub fn own_stamps(&self, key: &str) -> BTreeSet<Stamp> {
        self.entries.get(key).map(|entry| entry.own.clone()).unwrap_or_default()
    }

    /// Adds to [`Table::own_stamps`].
    pub fn note_own_stamps(&mut self, key: &str, stamps: impl IntoIterator<Item = Stamp>) {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.own.extend(stamps);
        }
    }

    /// Whether there is an access rule besides [`FALLBACK_RULE`].
    fn has_rules(&self) -> bool {
        self.keys(RULES).any(|key| key != FALLBACK_RULE && self.row(key).is_some())
    }

    /// Sets or clears the fallback rule, which grants nothing.
    ///
    /// A writer sets it if access rules remain after its write. If a merge then removes all other rules, the fallback
    /// rule becomes visible, so that the list of rules is not empty. An empty list would give the users of a password
    /// file full access.
    fn set_fallback_rule(&mut self, is_wanted: bool, now: Stamp) {
        let is_set = self
            .record(FALLBACK_RULE)
            .is_some_and(|record| record.field(ROW).iter().any(|version| !version.value.is_null()));
        if is_set != is_wanted {
            let value = if is_wanted { Value::from(FALLBACK_RULE_TEXT) } else { Value::Null };
            self.write_fields(FALLBACK_RULE, vec![(ROW.to_owned(), value)], now);
        }
    }

    /// The rows that are derived from a record, with `None` for those that must not exist.
    pub fn rows(&self, key: &str) -> Vec<(String, Option<String>)> {
        match key.strip_prefix(ACCOUNT) {
            Some(name) => self.account_rows(name),
            None => vec![(key.to_owned(), self.row(key))],
        }
    }

    /// The keys of the shared rows that are derived from a record.
    pub fn row_keys(key: &str) -> Vec<String> {
        match key.strip_prefix(ACCOUNT) {
            Some(name) => vec![format!("{USER}{name}"), format!("{ORGANISATION}{name}")],
            None => vec![key.to_owned()],
        }
    }

    /// The row derived from a record other than an account.
    pub fn row(&self, key: &str) -> Option<String> {
        let record = self.record(key)?;
        let versions = record.fields.get(ROW)?;
        if key == FALLBACK_RULE && self.has_rules() {
            return None;
        }
        if key.starts_with(LOGOUT) && versions.len() > 1 {
            return Some(logouts::union(versions.iter().filter_map(|version| version.value.as_str())));
        }
        if key.starts_with(RULE_ORDER) && versions.len() > 1 {
            return Some(rule::all_orders(versions));
        }
        let text = self.winner(key, ROW, versions)?.value.as_str()?;
        if rule::is_rule(key) && versions.len() > 1 {
            let edits = versions
                .iter()
                .filter(|version| !version.value.is_null() && self.is_valid(&version.bindings));
            if let Some(concurrent) = rule::Concurrent::read(key, record, edits) {
                return concurrent.merged();
            }
        }
        // Omit an unreadable row, because it would block all later changes of the accounts.
        let is_readable = match key.strip_prefix(PUBLIC) {
            Some(pattern) => Pattern::parse(pattern).is_ok() && decode::<Public>(key, text).is_ok(),
            None => !key.starts_with(TOKEN) || decode::<Token>(key, text).is_ok(),
        };
        is_readable.then(|| text.to_owned())
    }

    /// Whether the registry needs logins.
    pub fn needs_logins(&self) -> bool {
        self.row(LOGINS_ROW).is_some_and(|text| fields::setting(&Value::String(text)) == true)
    }

    /// The rows with the keys that sign tokens.
    pub fn token_keys(&self) -> Vec<(String, String)> {
        self.keys(TOKEN_KEY_ROWS).filter_map(|key| Some((key.clone(), self.row(key)?))).collect()
    }

    /// Whether [`Table::forget_tombstones`] has something to do.
    pub fn has_expired_tombstones(&self, now_ms: u64) -> bool {
        self.expiries.first().is_some_and(|(expiry_ms, _)| *expiry_ms <= now_ms)
    }

    /// Forgets the tombstones that protect nothing any more.
    pub fn forget_tombstones(&mut self, now_ms: u64) {
        let expired = self.expiries.iter().take_while(|(expiry_ms, _)| *expiry_ms <= now_ms);
        for key in expired.map(|(_, key)| key.clone()).collect::<Vec<_>>() {
            self.put(&key, None);
        }
    }

    /// Returns two sets of keys: the records that changed since the last call, and all records whose rows may have
    /// changed.
    pub fn take_changed(&mut self) -> (BTreeSet<String>, BTreeSet<String>) {
        let changed = std::mem::take(&mut self.changed);
        let affected = std::mem::take(&mut self.affected);
        let mut all = &changed | &affected;
        if self.entries.contains_key(FALLBACK_RULE) && all.iter().any(|key| key.starts_with(RULES)) {
            all.insert(FALLBACK_RULE.to_owned());
        }
        (changed, all)
    }

    pub(super) fn contested(&self) -> impl Iterator<Item = &String> {
        self.contested.iter()
    }

    /// The winning values of the fields whose names begin with `prefix`. The prefix is stripped from the returned
    /// names.
    pub(super) fn resolved(&self, key: &str, prefix: &str) -> Fields {
        let all = self.record(key).into_iter().flat_map(|record| record.below(prefix));
        let values = all.filter_map(|(field, versions)| {
            Some((field, &self.winner(key, &format!("{prefix}{field}"), versions)?.value))
        });
        values
            .filter(|(_, value)| !value.is_null())
            .map(|(field, value)| (field.to_owned(), value.clone()))
            .collect()
    }

    /// The version of a field that counts: the strictest of the valid ones, and of those the latest.
    fn winner<'a>(&self, key: &str, field: &str, versions: &'a [Version]) -> Option<&'a Version> {
        let record = self.record(key)?;
        // Strip the account id from the field's name, which is `ID/FIELD` in an account's record.
        let name = field.split_once('/').map_or(field, |(_, name)| name);
        let valid = versions
            .iter()
            .filter(|version| self.is_valid(&version.bindings) && team::applies(record, field, version));
        valid.max_by_key(|version| (fields::strictness(key, name, &version.value), version.stamp))
    }

    /// Whether the bound names still refer to the same accounts as when the value was written.
    fn is_valid(&self, bindings: &Bindings) -> bool {
        let still_holds_name =
            |name: &str, id: &str| id.is_empty() || self.holder(name).is_some_and(|holder| holder.id == id);
        bindings.owners.iter().all(|(name, id)| still_holds_name(name, id))
            && bindings
                .mentions
                .iter()
                .all(|(name, id)| still_holds_name(name, id) || self.is_removed_without_namesake(name, id))
    }

    /// Writes the fields of an account that differ from `wanted`.
    pub(super) fn set_fields(&mut self, key: &str, prefix: &str, wanted: Fields, now: Stamp) {
        let present = self.resolved(key, prefix);
        let removed = present.keys().filter(|field| fields::is_in_row(field) && !wanted.contains_key(*field));
        let mut changed: Vec<_> = removed.map(|field| (format!("{prefix}{field}"), Value::Null)).collect();
        let written = wanted.into_iter().filter(|(field, value)| present.get(field) != Some(value));
        changed.extend(written.map(|(field, value)| (format!("{prefix}{field}"), value)));
        self.write_fields(key, changed, now);
    }

    pub(super) fn write_fields(&mut self, key: &str, values: Vec<(String, Value)>, now: Stamp) {
        if values.is_empty() {
            return;
        }
        let mut record = self.record(key).cloned().unwrap_or_default();
        // From this time on, it does no harm if the deleted row reappears.
        let harmless_ms = if key.starts_with(JOB) {
            Some(now.time_ms)
        } else if key.starts_with(TOKEN) {
            let (_, text) = &values[0];
            fields::parsed(text)["expires_ms"].as_u64()
        } else {
            None
        };
        // Round up to midnight, so that all members forget the tombstone at the same time and their checksums differ
        // only for a moment.
        let forget_ms =
            harmless_ms.map(|time_ms| (time_ms / DAY_MS + TOMBSTONE_DAYS + 1).saturating_mul(DAY_MS));
        record.forget_ms = record.forget_ms.max(forget_ms);
        let stamp = record.next_stamp(now);
        let bound = |(field, value): (String, Value)| {
            let bindings = self.bindings(key, &field, &value);
            (field, value, bindings)
        };
        let mut values: Vec<_> = values.into_iter().map(bound).collect();
        team::bind(&record, &mut values, stamp);
        record.write(now, values);
        self.put(key, Some(record));
        self.note_own_stamps(key, [stamp]);
    }

    /// Binds the names in a value to the accounts that have them now.
    fn bindings(&self, key: &str, field: &str, value: &Value) -> Bindings {
        let mut bindings = Bindings::default();
        // A value becomes invalid when one of its owners is removed, but survives the removal of an account that it
        // only mentions. An empty id means that no account has the name yet.
        let mut bind = |name: &str, is_owner: bool| {
            if is_account_name(name) {
                let id = self.holder(name).map(|holder| holder.id).unwrap_or_default();
                let map = if is_owner { &mut bindings.owners } else { &mut bindings.mentions };
                map.insert(name.to_owned(), id);
            }
        };
        if value.is_null() {
            // Bind nothing: a removal is valid whoever holds the names.
        } else if key.starts_with(ACCOUNT) {
            if let Some(member) = field.split_once('/').and_then(|(_, field)| fields::member_in(field)) {
                bind(member, true);
            }
        } else if key.starts_with(TOKEN) {
            if let Some(token) = value.as_str().and_then(|text| decode::<Token>(key, text).ok()) {
                bind(&token.owner, true);
                for name in reached_by(&token) {
                    bind(name, self.holder(name).is_some_and(|holder| holder.kind == Kind::Organisation));
                }
            }
        } else if let Some(pattern) = key.strip_prefix(PUBLIC) {
            bind(namespace_of(pattern), false);
        } else if matches!(fields::list_of(key), Some("access.administrators" | "access.rules")) {
            let entry = fields::setting(value);
            // An access rule has a list of users, whereas an entry of `access.administrators` is itself a name.
            let users = entry["users"].as_array().into_iter().flatten().chain([&entry]);
            for name in users.filter_map(Value::as_str) {
                // A robot is named `OWNER+NAME`.
                bind(name.split_once('+').map_or(name, |(owner, _)| owner), false);
            }
        }
        bindings
    }

    /// Binds a new account to the values that named it before it existed, such as a membership.
    pub(super) fn bind_dependents(&mut self, name: &str, now: Stamp) {
        for key in self.dependents_of(name) {
            let mut unbound = Vec::new();
            for (field, versions) in self.record(&key).into_iter().flat_map(|record| &record.fields) {
                let awaits_account = |version: &Version| {
                    version.bindings.all().any(|(bound, id)| bound == name && id.is_empty())
                };
                if versions.iter().any(awaits_account)
                    && let Some(winner) = self.winner(&key, field, versions)
                    && awaits_account(winner)
                {
                    unbound.push((field.clone(), winner.value.clone()));
                }
            }
            if !rule::is_rule(&key) {
                self.write_fields(&key, unbound, now);
            } else if let Some(merged) = self.row(&key)
                && !unbound.is_empty()
            {
                self.write_row(&key, Some(&merged), now);
            }
        }
    }

    fn dependents_of(&self, name: &str) -> Vec<String> {
        let from = self.dependents.range((name.to_owned(), String::new())..);
        from.take_while(|(other, _)| other == name).map(|(_, key)| key.clone()).collect()
    }

    /// Replaces or deletes a record, and updates the indexes.
    pub(super) fn put(&mut self, key: &str, mut record: Option<VersionedRow>) {
        let name = key.strip_prefix(ACCOUNT);
        if let Some(record) = &mut record {
            if name.is_some() {
                account::drop_removed(record);
            }
            record.forget_old_writers();
        }
        let bucket = usize::from(Sha256::digest(key)[0]) % BUCKETS;
        let new = record.map(|record| {
            let written = self.entries.get(key).map(|entry| &entry.own);
            let stamps = record.versions().map(|(_, version)| version.stamp);
            let own = stamps.filter(|stamp| written.is_some_and(|own| own.contains(stamp))).collect();
            TableRow { checksum: record.checksum(key), bucket, own, record }
        });
        if new.as_ref().map(|entry| entry.checksum) == self.entries.get(key).map(|entry| entry.checksum) {
            return;
        }

        // Replace the old entry with the new one in all indexes.
        let identities_before = name.map(|name| self.identities(name));
        if let Some(old) = self.entries.remove(key) {
            self.buckets[bucket] ^= old.checksum;
            for name in bound_names(&old.record) {
                self.dependents.remove(&(name.clone(), key.to_owned()));
            }
            if let Some(expiry_ms) = old.record.expiry_ms() {
                self.expiries.remove(&(expiry_ms, key.to_owned()));
            }
        }
        if let Some(new) = new {
            self.buckets[bucket] ^= new.checksum;
            self.dependents.extend(bound_names(&new.record).map(|name| (name.clone(), key.to_owned())));
            self.expiries.extend(new.record.expiry_ms().map(|expiry_ms| (expiry_ms, key.to_owned())));
            self.entries.insert(key.to_owned(), new);
        }
        self.changed.insert(key.to_owned());

        // A change of an account can start a name conflict, and affects the records that are bound to its name.
        if let Some(name) = name {
            let identities = self.identities(name);
            if identities.len() > 1 || self.record(key).is_some_and(team::has_namesakes) {
                self.contested.insert(name.to_owned());
            }
            if Some(identities) != identities_before {
                let dependents = self.dependents_of(name);
                self.affected.extend(dependents);
            }
        }
    }
}

fn bound_names(record: &VersionedRow) -> impl Iterator<Item = &String> {
    record.versions().flat_map(|(_, version)| version.bindings.all().map(|(name, _)| name))
}

fn is_account_name(name: &str) -> bool {
    !name.contains('/') && dockless_oci::RepositoryName::parse(name).is_ok()
}
