//! Splits users and organisations into fields that are merged independently, and builds them from these fields again.
//! Also decides which of two concurrently written values wins.
//!
//! A row is a stored key with its text. A null value stands for a removal. A user's link is the connection to an OpenID
//! or LDAP identity, and it gets a new id whenever an administrator changes it.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{ACCOUNT, FALLBACK_RULE, JOB, KEY, LOGINS_ROW, SETTINGS};
use crate::pattern::Pattern;
use crate::rows::directory::{PUBLIC, TOKEN};
use crate::rows::record::{Grant, Organisation, Permission, Team, User};

/// Field values by field name. No value is null.
pub(super) type Fields = BTreeMap<String, Value>;

/// The fields that say how a user logs in.
const LOGIN_FIELDS: [&str; 3] = ["password", "link", "groups"];

/// The list settings whose entries grant access or delete data. In a conflict, the removal of an entry wins.
pub(super) const GRANTING_LISTS: [&str; 4] =
    ["access.rules", "access.administrators", "access.issuers", "gc.retention"];

/// The list settings whose entries forbid something. In a conflict, the entry wins over its removal.
const RESTRICTING_LISTS: [&str; 3] = ["tags.immutable", "trust.policy", "storage.quotas"];

/// Splits a user into fields. A field that is unset or `false` is omitted.
pub(super) fn of_user(user: &User) -> Fields {
    let User {
        password,
        administrator,
        disabled,
        created_ms: _,
        identity,
        link_id,
        file_user,
        groups,
        groups_ms,
    } = user;
    let has_link = identity.is_some() || link_id.is_some() || *file_user;
    let has_groups = !groups.is_empty() || groups_ms.is_some();
    let fields = [
        ("password", password.as_deref().map(Value::from)),
        ("administrator", administrator.then_some(Value::Bool(true))),
        ("disabled", disabled.then_some(Value::Bool(true))),
        ("link", has_link.then(|| json!({ "identity": identity, "id": link_id, "file_user": file_user }))),
        ("groups", has_groups.then(|| json!({ "names": groups, "time_ms": groups_ms, "link": link_id }))),
    ];
    fields.into_iter().filter_map(|(field, value)| Some((field.to_owned(), value?))).collect()
}

/// Builds a user from its fields.
pub(super) fn user(fields: &Fields, created_ms: u64) -> User {
    let field = |name: &str| fields.get(name).unwrap_or(&Value::Null);
    let link = field("link");
    // Use the groups only if they were stored for the current link, so that the account does not keep the groups of an
    // identity that was unlinked.
    let groups = if field("groups")["link"] == link["id"] { field("groups") } else { &Value::Null };
    User {
        password: read(field("password")),
        administrator: fields.contains_key("administrator"),
        disabled: fields.contains_key("disabled"),
        created_ms,
        identity: read(&link["identity"]),
        link_id: read(&link["id"]),
        file_user: link["file_user"] == true,
        groups: read(&groups["names"]).unwrap_or_default(),
        groups_ms: read(&groups["time_ms"]),
    }
}

/// Splits an organisation into fields: one for each member and team, and one for each member, grant and group of a
/// team.
pub(super) fn of_organisation(organisation: &Organisation) -> Fields {
    let Organisation { created_ms: _, members, teams, groups } = organisation;
    let mut fields: Fields =
        members.iter().map(|(name, role)| (format!("member/{name}"), json!(role))).collect();
    for (team, Team { members, grants }) in teams {
        fields.insert(format!("team/{team}"), Value::Bool(true));
        fields.extend(members.iter().map(|name| (format!("team-member/{team}/{name}"), Value::Bool(true))));
        let mut grants: Vec<&Grant> = grants.iter().collect();
        // Sort so that, of two grants for one pattern, the wider grant is inserted last and wins.
        grants.sort_by_key(|grant| grant.permission);
        fields.extend(
            grants
                .iter()
                .map(|grant| (format!("grant/{team}/{}", grant.repositories), json!(grant.permission))),
        );
        let groups = groups.get(team).into_iter().flatten();
        fields.extend(groups.map(|group| (format!("group/{team}/{group}"), Value::Bool(true))));
    }
    fields
}

/// Builds an organisation from its fields. Ignores the fields that refer to a team or member that was removed
/// concurrently.
pub(super) fn organisation(fields: &Fields, created_ms: u64) -> Organisation {
    let mut organisation = Organisation { created_ms, ..Organisation::default() };
    for (field, value) in fields {
        match field.split_once('/') {
            Some(("member", name)) => {
                organisation.members.extend(read(value).map(|role| (name.to_owned(), role)))
            }
            Some(("team", name)) => drop(organisation.teams.insert(name.to_owned(), Team::default())),
            _ => {}
        }
    }
    for (field, value) in fields {
        let Some((kind, rest)) = field.split_once('/') else { continue };
        let Some((name, item)) = rest.split_once('/') else { continue };
        let Some(team) = organisation.teams.get_mut(name) else { continue };
        match kind {
            "team-member" if organisation.members.contains_key(item) => {
                team.members.insert(item.to_owned());
            }
            "grant" => {
                if let Ok(repositories) = Pattern::parse(item)
                    && let Some(permission) = read(value)
                {
                    team.grants.push(Grant { repositories, permission });
                }
            }
            "group" => {
                organisation.groups.entry(name.to_owned()).or_default().insert(item.to_owned());
            }
            _ => {}
        }
    }
    organisation
}

/// Whether this release stores a field of an account in the account's row. Writing the row leaves all other fields
/// unchanged.
pub(super) fn is_in_row(field: &str) -> bool {
    let kind = field.split_once('/').map_or(field, |(kind, _)| kind);
    LOGIN_FIELDS.contains(&kind)
        || ["administrator", "disabled", "member", "team", "team-member", "grant", "group"].contains(&kind)
}

/// The user whom a field of an organisation names.
pub(super) fn member_in(field: &str) -> Option<&str> {
    match field.split_once('/')? {
        ("member", name) => Some(name),
        ("team-member", rest) => Some(rest.split_once('/')?.1),
        _ => None,
    }
}

/// Ranks a value among concurrently written values, so that the more restrictive value wins.
///
/// The highest rank wins, and the later write breaks a tie. `key` is the key of the record, and `field` is the field's
/// name without the account id that precedes it.
pub(super) fn strictness(key: &str, field: &str, value: &Value) -> u8 {
    // `if_removed` is the rank that lets a removal win, and `if_present` is the rank that lets a value win.
    let if_removed = u8::from(value.is_null());
    let if_present = u8::from(!value.is_null());
    if key.starts_with(ACCOUNT) {
        return match field.split_once('/').map_or(field, |(kind, _)| kind) {
            "password" | "groups" => 0,
            "disabled" => if_present,
            // An unlink wins over a link, and a link wins over a first login.
            "link" if value["id"].is_null() => 0,
            "link" if value["identity"].is_null() => 2,
            "link" => 1,
            // A removal wins over the role `member`, and that wins over the role `owner`.
            "member" if value.is_null() => 2,
            "member" => u8::from(value == "member"),
            "grant" => match read(value) {
                Some(Permission::Delete) => 0,
                Some(Permission::Push) => 1,
                Some(Permission::Pull) => 2,
                None => 3,
            },
            _ => if_removed,
        };
    }
    match list_of(key) {
        _ if key == LOGINS_ROW => u8::from(setting(value) == true),
        _ if key == FALLBACK_RULE => if_present,
        Some(list) if GRANTING_LISTS.contains(&list) => if_removed,
        Some(list) if RESTRICTING_LISTS.contains(&list) => if_present,
        _ if [TOKEN, PUBLIC, KEY].iter().any(|prefix| key.starts_with(prefix)) => if_removed,
        // A job wins over its removal: a job that is requested again while a node finishes the earlier run must not get
        // lost.
        _ if key.starts_with(JOB) => if_present,
        _ => 0,
    }
}

/// The name of the list setting to which a row belongs. The key of such a row is `settings/LIST/ID`.
pub(super) fn list_of(key: &str) -> Option<&str> {
    // The rules of organisation owners merge like the corresponding rules of administrators.
    Some(match key.strip_prefix(SETTINGS)?.split_once('/')?.0 {
        "organisation.retention" => "gc.retention",
        "organisation.immutable" => "tags.immutable",
        "organisation.policy" => "trust.policy",
        list => list,
    })
}

/// The value in the text of a setting's row.
pub(super) fn setting(text: &Value) -> Value {
    parsed(text).get("value").cloned().unwrap_or_default()
}

/// The JSON in the text of a row.
pub(super) fn parsed(text: &Value) -> Value {
    text.as_str().and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

pub(super) fn read<T: DeserializeOwned>(value: &Value) -> Option<T> {
    T::deserialize(value).ok()
}
