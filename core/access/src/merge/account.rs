//! Tracks the accounts that have had a name, and decides which of them holds it now.
//!
//! Nodes that share their accounts can create accounts of the same name concurrently. Each such account is called an
//! identity. The earliest active identity is the holder of the name, and the others are disabled.
//!
//! All identities of a name are kept in one mergeable record, from which the stored rows are derived. The field `id/ID`
//! describes an identity, and the fields `ID/FIELD` hold its data. A stamp identifies a write by its time and writer.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::ACCOUNT;
use super::fields::{self, Fields};
use super::record::{Stamp, VersionedRow};
use super::table::Table;
use crate::rows::directory::{ORGANISATION, USER, WITHHELD};
use crate::rows::record::{Withheld, decode, encode};
use crate::rows::store::RowError;

/// The prefix of the field that describes an identity.
const ID: &str = "id/";

/// The prefix of the fields that record which repositories were pushed to while an account held the name.
const REPOSITORY: &str = "repository/";

/// Maximum number of repositories that are recorded for an account. Beyond that, its whole namespace is recorded
/// instead.
const REPOSITORIES_MAX: usize = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Kind {
    User,
    Organisation,
}

impl Kind {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Organisation => "organisation",
        }
    }

    /// The kind and name of the account in a row.
    pub(super) fn of_row(key: &str) -> Option<(Self, &str)> {
        let user = key.strip_prefix(USER).map(|name| (Self::User, name));
        user.or(key.strip_prefix(ORGANISATION).map(|name| (Self::Organisation, name)))
    }
}

/// The state of an identity. If states are written concurrently, the one further down in this list wins, so an identity
/// never returns to an earlier state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    /// Holds the name, unless an earlier active identity does.
    Active,
    /// Lost the name to an account that has since been removed.
    Displaced,
    Removed,
    /// Lost the name, and an administrator has resolved the conflict.
    Discarded,
}

/// One account that has, or had, a name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    /// The stamp of its creation, so earlier accounts have lower ids.
    #[serde(skip)]
    pub(super) id: String,
    pub(super) kind: Kind,
    pub(super) created_ms: u64,
    pub(super) state: State,
    /// The stamp of its earliest removal.
    #[serde(skip)]
    removed_at: Option<Stamp>,
}

impl Identity {
    /// Whether this identity was removed before `other` was created. Always true if the creator knew of the removal.
    fn precedes(&self, other: &Self) -> bool {
        self.removed_at.is_some_and(|stamp| id_at(stamp) < other.id)
    }
}

/// The id of an account that is created at `stamp`. Ids are ordered as stamps are.
pub(super) fn id_at(stamp: Stamp) -> String {
    format!("{:016x}{:016x}", stamp.time_ms, stamp.writer)
}

/// The content of the row of a user or organisation.
pub(super) struct Account {
    pub(super) kind: Kind,
    pub(super) created_ms: u64,
    pub(super) fields: Fields,
}

impl Account {
    pub(super) fn read(kind: Kind, key: &str, text: &str) -> Result<Self, RowError> {
        Ok(match kind {
            Kind::User => {
                let user = decode(key, text)?;
                Self { kind, fields: fields::of_user(&user), created_ms: user.created_ms }
            }
            Kind::Organisation => {
                let organisation = decode(key, text)?;
                Self {
                    kind,
                    fields: fields::of_organisation(&organisation),
                    created_ms: organisation.created_ms,
                }
            }
        })
    }
}

/// An account or team that is disabled because an earlier one has its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameConflict {
    /// The name; for a team, `ORGANISATION/TEAM`.
    pub name: String,
    /// `user`, `organisation` or `team`.
    pub kind: &'static str,
    /// When it was created, in milliseconds since 1970.
    pub created_ms: u64,
    /// Its repositories, which only administrators can reach; `NAME/**` for all.
    pub repositories: Vec<String>,
}

/// The identities in the record of a name, the earliest first.
pub(super) fn identities(record: &VersionedRow) -> impl Iterator<Item = Identity> {
    record.below(ID).filter_map(|(id, versions)| {
        let read = versions.iter().filter_map(|version| fields::read::<Identity>(&version.value));
        let removals = versions.iter().filter(|version| {
            fields::read::<Identity>(&version.value).is_some_and(|identity| identity.state == State::Removed)
        });
        let removed_at = removals.map(|version| version.stamp).min();
        Some(Identity { id: id.to_owned(), removed_at, ..read.max_by_key(|identity| identity.state)? })
    })
}

/// Deletes the fields of removed accounts, with their passwords.
pub(super) fn drop_removed(record: &mut VersionedRow) {
    let removed: Vec<_> = identities(record)
        .filter(|identity| identity.state >= State::Removed)
        .map(|identity| identity.id)
        .collect();
    let is_removed = |field: &str| {
        field.split_once('/').is_some_and(|(id, _)| removed.iter().any(|removed_id| removed_id == id))
    };
    record.fields.retain(|field, _| !is_removed(field));
}

/// Whether a field is a claim, which records that a repository was pushed to while an account held the name.
pub(super) fn is_claim(field: &str) -> bool {
    field.split_once('/').is_some_and(|(_, rest)| rest.starts_with(REPOSITORY))
}

pub(super) fn key(name: &str) -> String {
    format!("{ACCOUNT}{name}")
}

fn field_of(identity: &Identity) -> (String, Value) {
    (format!("{ID}{}", identity.id), json!(identity))
}

impl Table {
    pub(super) fn identities(&self, name: &str) -> Vec<Identity> {
        self.record(&key(name)).map(|record| identities(record).collect()).unwrap_or_default()
    }

    /// The account that has a name.
    pub(super) fn holder(&self, name: &str) -> Option<Identity> {
        identities(self.record(&key(name))?).find(|identity| identity.state == State::Active)
    }

    /// Whether the account `id` is removed, and no other account had its name at the same time. Two accounts can have
    /// one name at the same time during a network partition.
    pub(super) fn is_removed_without_namesake(&self, name: &str, id: &str) -> bool {
        let all = self.identities(name);
        let Some(removed) = all.iter().find(|identity| identity.id == id && identity.state == State::Removed)
        else {
            return false;
        };
        all.iter()
            .filter(|other| other.id != id && matches!(other.state, State::Active | State::Removed))
            .all(|other| removed.precedes(other) || other.precedes(removed))
    }

    /// The accounts that have lost a name to another account, and whose conflict is not resolved yet.
    fn losers(&self, name: &str) -> Vec<Identity> {
        let holder = self.holder(name);
        let mut all = self.identities(name);
        all.retain(|identity| identity.state <= State::Displaced && Some(identity) != holder.as_ref());
        all
    }

    pub(super) fn fields_of(&self, name: &str, identity: &Identity) -> Fields {
        self.resolved(&key(name), &format!("{}/", identity.id))
    }

    fn repositories_of(&self, name: &str, identity: &Identity) -> Vec<String> {
        self.resolved(&key(name), &format!("{}/{REPOSITORY}", identity.id)).into_keys().collect()
    }

    /// The user, organisation and withheld rows of a name, with `None` for a row that must not exist. The withheld row
    /// lists the repositories of the accounts that have lost the name.
    pub(super) fn account_rows(&self, name: &str) -> Vec<(String, Option<String>)> {
        let mut user = None;
        let mut organisation = None;
        if let Some(holder) = self.holder(name) {
            let values = self.fields_of(name, &holder);
            match holder.kind {
                Kind::User => user = Some(encode(fields::user(&values, holder.created_ms))),
                Kind::Organisation => {
                    organisation = Some(encode(fields::organisation(&values, holder.created_ms)))
                }
            }
        }
        let conflicts = self.conflicts_of(name);
        let withheld = Withheld {
            repositories: conflicts.into_iter().flat_map(|conflict| conflict.repositories).collect(),
        };
        vec![
            (format!("{USER}{name}"), user),
            (format!("{ORGANISATION}{name}"), organisation),
            (format!("{WITHHELD}{name}"), (!withheld.repositories.is_empty()).then(|| encode(withheld))),
        ]
    }

    /// Updates the holder of a name, or replaces the holder if `account` has a different kind or creation time.
    pub(super) fn write_account(&mut self, name: &str, account: Account, now: Stamp) {
        let holder = self.holder(name);
        if let Some(holder) =
            holder.filter(|holder| (holder.kind, holder.created_ms) == (account.kind, account.created_ms))
        {
            return self.set_fields(&key(name), &format!("{}/", holder.id), account.fields, now);
        }
        self.remove_account(name, now);
        let stamp = self.record(&key(name)).map_or(now, |record| record.next_stamp(now));
        self.create_account(name, id_at(stamp), account, now);
    }

    /// Adds an active identity with this `id`, and binds to it the values that already mention `name`.
    pub(super) fn create_account(&mut self, name: &str, id: String, account: Account, now: Stamp) {
        let prefix = format!("{id}/");
        let identity = Identity {
            id,
            kind: account.kind,
            created_ms: account.created_ms,
            state: State::Active,
            removed_at: None,
        };
        self.write_fields(&key(name), vec![field_of(&identity)], now);
        self.set_fields(&key(name), &prefix, account.fields, now);
        self.bind_dependents(name, now);
    }

    /// Removes the holder of a name. An account that lost the name earlier does not get it back.
    pub(super) fn remove_account(&mut self, name: &str, now: Stamp) {
        let Some(holder) = self.holder(name) else { return };
        let displaced =
            self.losers(name).into_iter().map(|loser| Identity { state: State::Displaced, ..loser });
        let changed = displaced.chain([Identity { state: State::Removed, ..holder }]);
        self.write_fields(&key(name), changed.map(|identity| field_of(&identity)).collect(), now);
    }

    /// Whether [`Table::claim`] would change anything.
    pub fn needs_claim(&self, repository: &str) -> bool {
        self.claim_for(repository).is_some()
    }

    /// Records a push to a repository. If the account that owns the namespace later loses its name, the repository is
    /// withheld: only administrators can reach it.
    pub fn claim(&mut self, repository: &str, now: Stamp) {
        if let Some((key, field)) = self.claim_for(repository) {
            self.write_fields(&key, vec![(field, Value::Bool(true))], now);
        }
    }

    /// The record key and the field that a push to a repository adds. `None` if the push is already recorded, or if no
    /// account owns the namespace.
    fn claim_for(&self, repository: &str) -> Option<(String, String)> {
        let (name, _) = repository.split_once('/')?;
        let record = self.record(&key(name))?;
        let prefix = format!("{}/{REPOSITORY}", self.holder(name)?.id);
        let repository_field = format!("{prefix}{repository}");
        let namespace_field = format!("{prefix}{name}/**");
        if record.fields.contains_key(&repository_field) || record.fields.contains_key(&namespace_field) {
            return None;
        }
        let has_room = record.below(&prefix).count() < REPOSITORIES_MAX;
        Some((key(name), if has_room { repository_field } else { namespace_field }))
    }

    /// The accounts that have lost this name.
    pub fn conflicts_of(&self, name: &str) -> Vec<NameConflict> {
        let conflict = |loser: Identity| NameConflict {
            name: name.to_owned(),
            kind: loser.kind.as_str(),
            created_ms: loser.created_ms,
            repositories: self.repositories_of(name, &loser),
        };
        self.losers(name).into_iter().map(conflict).collect()
    }

    /// All accounts and teams that have lost their names.
    pub fn conflicts(&self) -> Vec<NameConflict> {
        self.contested()
            .flat_map(|name| [self.conflicts_of(name), self.team_conflicts(name)].concat())
            .collect()
    }

    /// Discards the accounts that have lost a name. Their repositories go to the holder of the name.
    ///
    /// A `name` of the form `ORGANISATION/TEAM` resolves a conflict between teams instead.
    pub fn resolve_conflict(&mut self, name: &str, now: Stamp) {
        if let Some((organisation, team)) = name.split_once('/') {
            return self.resolve_team_conflict(organisation, team, now);
        }
        let losers = self.losers(name).into_iter();
        let discarded = losers.map(|loser| field_of(&Identity { state: State::Discarded, ..loser }));
        self.write_fields(&key(name), discarded.collect(), now);
    }
}
