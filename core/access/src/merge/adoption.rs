//! Merges a node's own accounts and settings into those of the swarm that it joins.
//!
//! A swarm is a group of peer nodes that share these rows (keys with text values). A `Table` holds the rows in
//! mergeable records. If two accounts have the same name, the earlier account is the holder of the name. The other
//! account is disabled, and its repositories are withheld: only administrators can reach them.

use std::collections::{BTreeMap, BTreeSet};

use dockless_meta::RowKind;
use serde::{Deserialize, Serialize};

use super::account::{Account, Identity, Kind, State};
use super::fields;
use super::record::Stamp;
use super::table::Table;
use super::{LOGOUT, RULE_ORDER, SETTINGS, TOKEN_KEY_ROWS};
use crate::rows::directory::PUBLIC;
use crate::rows::record::namespace_of;
use crate::rows::store::RowError;

/// The row that changes whenever a setting does. It is not a setting itself.
const SETTINGS_REVISION: &str = "settings/revision";

/// What a node has before it shares accounts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnState {
    /// The node's rows of the kinds that a swarm shares.
    pub rows: BTreeMap<String, String>,
    /// The node's repositories. The value is `true` if everybody may pull from the repository.
    pub repositories: BTreeMap<String, bool>,
}

/// What the operator should know before a node's accounts are added, as sentences.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// What would be disabled, dropped, opened to others, or handed over to another account.
    pub conflicts: Vec<String>,
    /// What the swarm gains.
    pub additions: Vec<String>,
}

impl Table {
    /// Adds the state of a node, as if it had been written concurrently with everything in the table.
    ///
    /// In a conflict, the table's accounts and settings win. The writer id in `now` must not occur in the table yet.
    ///
    /// # Errors
    /// An account is unreadable. Nothing is changed then.
    pub fn adopt(&mut self, own: &OwnState, now: Stamp) -> Result<Findings, RowError> {
        // Stamp the node's state later than every write in the table, so that the swarm's accounts keep their names.
        // `differing(&[], "")` yields all records.
        let newest_ms = self.differing(&[], "").map(|(_, record)| record.newest_ms()).max().unwrap_or(0);
        let now = Stamp { time_ms: now.time_ms.max(newest_ms.saturating_add(1)), ..now };
        // The node was a member of this swarm before if the swarm knows one of its token keys.
        let was_member =
            own.rows.keys().any(|key| key.starts_with(TOKEN_KEY_ROWS) && self.record(key).is_some());
        let mut added = Self::default();
        let mut findings = Findings::default();

        // Separate the accounts from the other rows.
        let mut others = Vec::new();
        let mut accounts = Vec::new();
        for (key, text) in &own.rows {
            match Kind::of_row(key) {
                Some((kind, name)) => accounts.push((name, Account::read(kind, key, text)?)),
                // Take the row that orders the node's rules only if the node was never a member. Its rules are then
                // separate from the swarm's rules, so the two orders cannot contradict each other.
                None => {
                    let is_taken = if key.starts_with(RULE_ORDER) {
                        !was_member
                    } else {
                        self.takes_row(key, text, &mut findings)
                    };
                    if is_taken {
                        others.push((key.clone(), Some(text.clone())));
                    }
                }
            }
        }

        // Write the accounts, users first, and then the other rows into a table of their own.
        accounts.sort_by_key(|(_, account)| account.kind != Kind::User);
        // For each name that the node's account loses: the kind of that account, and the kind of the holder.
        let mut lost = BTreeMap::new();
        for (name, mut account) in accounts {
            let kind = account.kind.as_str();
            let same = self.same_identity(name, &account, was_member);
            let holder = self.holder(name);
            let gets_name = match &same {
                Some(same) => Some(same) == holder.as_ref(),
                None => holder.is_none(),
            };
            if gets_name && same.is_none() {
                let role = if account.fields.contains_key("administrator") { "administrator" } else { kind };
                findings.additions.push(format!("the {role} {name}"));
            }
            match (same, holder) {
                (Some(same), _) => {
                    if !gets_name {
                        findings
                            .conflicts
                            .push(format!("the {kind} {name} was removed or disabled, and stays so"));
                    } else if self.differs(name, &same, &account) {
                        findings.conflicts.push(format!(
                            "the {kind} {name} stays as it is in the swarm, not as it is here"
                        ));
                    }
                    // The node's account is a copy of one in the swarm. Drop the copy's fields, because its old values
                    // would count as concurrent writes and undo what the swarm has granted since.
                    account.fields.clear();
                    added.create_account(name, same.id, account, now);
                }
                (None, holder) => {
                    if let Some(holder) = holder {
                        lost.insert(name, (kind, holder.kind.as_str()));
                    }
                    added.write_account(name, account, now);
                }
            }
        }
        added.write(&others, now)?;
        // Record each repository with its account, so that it is withheld if that account loses its name.
        for repository in own.repositories.keys() {
            added.claim(repository, now);
        }

        // Report the lost names and repositories, then merge the two tables.
        for (name, (kind, holder_kind)) in &lost {
            let below_name = own.repositories.keys().filter(|repository| namespace_of(repository) == *name);
            let withheld = match below_name.count() {
                0 => String::new(),
                count => format!(
                    "; {count} repositories below {name}/ are withheld until `dockless swarm resolve {name}`"
                ),
            };
            findings.conflicts.push(format!(
                "the {kind} {name} is disabled with its tokens and memberships, because another {holder_kind} has the name{withheld}"
            ));
        }
        findings.conflicts.extend(self.handovers(own, &added, &lost.into_keys().collect()));
        for (key, record) in added.differing(&[], "") {
            self.merge(key, record);
            self.note_own_stamps(key, added.own_stamps(key));
        }
        Ok(findings)
    }

    /// Finds the swarm's account of which `account` is a copy. A node has such copies after a restore, or if it was a
    /// member before.
    fn same_identity(&self, name: &str, account: &Account, was_member: bool) -> Option<Identity> {
        self.identities(name).into_iter().find(|known| {
            let logs_in_alike = || {
                let fields = self.fields_of(name, known);
                ["password", "link"].iter().all(|field| fields.get(*field) == account.fields.get(*field))
            };
            (known.kind, known.created_ms) == (account.kind, account.created_ms)
                && (was_member || known.state >= State::Removed || logs_in_alike())
        })
    }

    /// Whether `copy` has different permissions or a different password than the swarm's account `known`.
    fn differs(&self, name: &str, known: &Identity, copy: &Account) -> bool {
        let is_compared = |(field, _): &(&String, _)| fields::is_in_row(field) && *field != "groups";
        !self.fields_of(name, known).iter().filter(is_compared).eq(copy.fields.iter().filter(is_compared))
    }

    /// Whether to add a row that is not an account. Records additions and conflicts in `findings`.
    fn takes_row(&self, key: &str, text: &str, findings: &mut Findings) -> bool {
        let is_known = self.record(key).is_some();
        // Skip the node's settings history: undoing one of its changes would mean something else in the swarm.
        if matches!(RowKind::of(key), Some(RowKind::SettingsChange | RowKind::SettingsUndo)) {
            return false;
        }
        if let Some(name) = key.strip_prefix(SETTINGS)
            && key != SETTINGS_REVISION
        {
            let value = |text: &str| fields::setting(&text.into());
            // Show the value only for these two lists. Entries of other lists may hold secrets.
            let what = match fields::list_of(key) {
                Some(list @ ("access.administrators" | "access.rules")) => {
                    format!("the entry {} of {list}", value(text))
                }
                Some(list) => format!("an entry of {list}"),
                None => format!("the setting {name}"),
            };
            if !is_known {
                findings.additions.push(what);
            } else if self.row(key).is_none_or(|known| value(&known) != value(text)) {
                findings.conflicts.push(format!("{what} is dropped, because the swarm has changed it"));
            }
            return !is_known;
        }
        if let Some(pattern) = key.strip_prefix(PUBLIC)
            && !is_known
        {
            findings.additions.push(format!("public access to {pattern}"));
        }
        // Always take logouts, because the merge combines them with those of the swarm.
        if key.starts_with(LOGOUT) {
            return true;
        }
        // Never take the node's token keys: the members of another swarm may know them.
        !is_known && !key.starts_with(TOKEN_KEY_ROWS)
    }

    /// Describes the node's private repositories that would pass to accounts of the swarm.
    fn handovers(&self, own: &OwnState, added: &Self, withheld: &BTreeSet<&str>) -> Vec<String> {
        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        for (repository, _) in own.repositories.iter().filter(|(_, is_public)| !**is_public) {
            let name = namespace_of(repository);
            if withheld.contains(name) {
                continue;
            }
            if let Some(holder) = self.holder(name)
                && added.holder(name).is_none()
            {
                *counts
                    .entry(format!("below {name}/ go to the {} {name}", holder.kind.as_str()))
                    .or_default() += 1;
            }
        }
        counts.into_iter().map(|(what, count)| format!("{count} private repositories {what}")).collect()
    }
}
