//! Distinguishes teams of the same name by the stamp of their creation.
//!
//! Nodes that share their accounts can create teams of the same name concurrently. The earlier team then holds the
//! name. A team's members, grants and groups are bound to its creation stamp (the time and writer of that write), so
//! they never pass to another team of the same name.
//!
//! In an organisation's record, the field `ID/team/TEAM` says that a team exists, and the fields `ID/KIND/TEAM/ITEM`
//! hold its members, grants and groups. `ID` is the organisation's id. A field has one version for each concurrent
//! write.

use std::collections::BTreeSet;

use serde_json::Value;

use super::account::{self, NameConflict, id_at};
use super::record::{Bindings, Stamp, Version, VersionedRow};
use super::table::Table;

/// Prefix of a team's entry in `Bindings::mentions`, a map whose other keys are account names. No account name has this
/// prefix, so earlier releases keep the entry and ignore it.
const MENTION: &str = "team:";

/// For a team's member, grant or group field: the name of the field that says whether the team exists.
fn team_field(field: &str) -> Option<String> {
    let mut parts = field.splitn(4, '/');
    let account = parts.next()?;
    let kind = parts.next()?;
    let team = parts.next()?;
    let _item = parts.next()?;
    ["team-member", "grant", "group"].contains(&kind).then(|| format!("{account}/team/{team}"))
}

/// The creation stamps in a team's existence field, earliest first. Empty if any concurrent version is a removal.
fn creations(versions: &[Version]) -> impl Iterator<Item = Stamp> {
    let exists = versions.iter().all(|version| !version.value.is_null());
    let versions = if exists { versions } else { &[] };
    versions.iter().map(|version| version.stamp)
}

/// The key in `Bindings::mentions` for the team that was created at this stamp.
fn mention(creation: Stamp) -> String {
    format!("{MENTION}{}", id_at(creation).trim_start_matches('0'))
}

/// Binds each value of a write to the creation stamp of its team. A team that this write creates has the stamp `stamp`.
pub(super) fn bind(record: &VersionedRow, values: &mut [(String, Value, Bindings)], stamp: Stamp) {
    let written: BTreeSet<String> = values.iter().map(|(field, ..)| field.clone()).collect();
    for (field, _, bindings) in values.iter_mut().filter(|(_, value, _)| !value.is_null()) {
        let Some(team) = team_field(field) else { continue };
        let creation =
            if written.contains(&team) { Some(stamp) } else { creations(record.field(&team)).next() };
        bindings.mentions.extend(creation.map(|creation| (mention(creation), String::new())));
    }
}

/// Whether a version applies. It does not if it was written for a different team than the current holder of the name.
pub(super) fn applies(record: &VersionedRow, field: &str, version: &Version) -> bool {
    let Some(team) = team_field(field) else { return true };
    if version.value.is_null() {
        return true;
    }
    let mut creations = creations(record.field(&team));
    let holder = creations.next();
    match version.bindings.mentions.keys().find(|name| name.starts_with(MENTION)) {
        Some(bound) => holder.is_some_and(|holder| *bound == mention(holder)),
        // Earlier releases write no binding, but they give all fields of a new team the same stamp. The version
        // therefore applies unless it has the creation stamp of a later team.
        None => creations.all(|later| later != version.stamp),
    }
}

/// Whether an organisation has concurrent teams of one name.
pub(super) fn has_namesakes(record: &VersionedRow) -> bool {
    let is_team = |field: &str| field.split('/').nth(1) == Some("team");
    record.fields.iter().any(|(field, versions)| creations(versions).nth(1).is_some() && is_team(field))
}

impl Table {
    /// The fields for which a team that lost this name wrote a different value. Each field is returned with the value
    /// that currently applies.
    fn overruled(&self, organisation: &str, team: &str) -> Vec<(String, Value)> {
        let (Some(holder), Some(record)) =
            (self.holder(organisation), self.record(&account::key(organisation)))
        else {
            return Vec::new();
        };
        let prefix = format!("{}/", holder.id);
        let values = self.fields_of(organisation, &holder);
        let existence_field = Some(format!("{prefix}team/{team}"));
        let overruled = record.below(&prefix).filter_map(|(name, versions)| {
            let field = format!("{prefix}{name}");
            let value = values.get(name).cloned().unwrap_or_default();
            let is_lost = |version: &Version| !applies(record, &field, version) && version.value != value;
            (team_field(&field) == existence_field && versions.iter().any(is_lost)).then_some((field, value))
        });
        overruled.collect()
    }

    /// The teams of an organisation that have lost their name to an earlier team, and have thereby lost members, grants
    /// or groups.
    pub(super) fn team_conflicts(&self, organisation: &str) -> Vec<NameConflict> {
        let (Some(holder), Some(record)) =
            (self.holder(organisation), self.record(&account::key(organisation)))
        else {
            return Vec::new();
        };
        let prefix = format!("{}/team/", holder.id);
        let conflicts = record.below(&prefix).filter_map(|(team, versions)| {
            let later = creations(versions).nth(1)?;
            if self.overruled(organisation, team).is_empty() {
                return None;
            }
            let name = format!("{organisation}/{team}");
            Some(NameConflict { name, kind: "team", created_ms: later.time_ms, repositories: Vec::new() })
        });
        conflicts.collect()
    }

    /// Discards the members, grants and groups of the teams that have lost this name, by writing the current values
    /// again.
    pub(super) fn resolve_team_conflict(&mut self, organisation: &str, team: &str, now: Stamp) {
        self.write_fields(&account::key(organisation), self.overruled(organisation, team), now);
    }
}
