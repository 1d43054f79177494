//! Discards the changes that a member received from a machine that has since been excluded from the swarm.
//!
//! A version does not say on which machine it was written, and its time comes from its writer's clock. The excluded
//! machine's changes therefore cannot be picked out. Instead, the member starts over with the records of a trusted
//! member, and adds only what it has written itself.
//!
//! A swarm is a group of peer nodes, its members, that share accounts and settings. They keep them in mergeable
//! records, in which each field has one version for each concurrent write.

use std::collections::BTreeSet;

use serde_json::Value;

use super::table::{ROW, Table};
use super::{ACCOUNT, LOGOUT, RULES, fields, rule};
use crate::rows::directory::{PUBLIC, TOKEN};

impl Table {
    /// Replaces the records with the `trusted` records. Returns the keys of the records that have lost a version.
    ///
    /// This node's own writes stay if they precede `excluded_ms` or are revocations. Its other writes are dropped,
    /// because they may have been made with a login from the excluded machine.
    pub fn rebase(&mut self, trusted: &Self, excluded_ms: u64) -> BTreeSet<String> {
        let keys: BTreeSet<String> = self.keys("").chain(trusted.keys("")).cloned().collect();
        let mut discarded = BTreeSet::new();
        for key in keys {
            let own_stamps = self.own_stamps(&key);
            let trusted_record = trusted.record(&key);
            let mut record = trusted_record.cloned();
            for (field, version) in self.record(&key).into_iter().flat_map(|record| record.versions()) {
                if trusted_record.is_some_and(|trusted_record| trusted_record.has_seen(version.stamp)) {
                    continue;
                }
                let is_harmless =
                    version.stamp.time_ms < excluded_ms || revokes(trusted, &key, field, &version.value);
                if own_stamps.contains(&version.stamp) && is_harmless {
                    record.get_or_insert_default().add(field, version.clone());
                } else {
                    discarded.insert(key.clone());
                }
            }
            self.put(&key, record);
        }
        discarded
    }
}

/// Whether a version can only take permissions away when it is added to the `trusted` records as a concurrent write.
fn revokes(trusted: &Table, key: &str, field: &str, value: &Value) -> bool {
    if key.starts_with(ACCOUNT) {
        // The fields of an account are `id/ID` for its state, and `ID/FIELD` for its data. Null is a removal.
        return match field.split('/').nth(1) {
            _ if field.starts_with("id/") => value["state"] == "removed",
            Some("disabled") => !value.is_null(),
            Some("password" | "link" | "groups") => false,
            _ => value.is_null(),
        };
    }
    if key.starts_with(RULES) && trusted.row(key).is_some() {
        return rule::belongs_to_removal(field, value);
    }
    let is_granting_row = key.starts_with(TOKEN)
        || key.starts_with(PUBLIC)
        || fields::list_of(key).is_some_and(|list| fields::GRANTING_LISTS.contains(&list));
    // The field `ROW` holds the whole value of the record.
    let is_deletion = field == ROW && value.is_null();
    key.starts_with(LOGOUT) || (is_granting_row && is_deletion)
}
