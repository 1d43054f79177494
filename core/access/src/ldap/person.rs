//! What the entry of a person says: id, names, whether it is disabled, and when its password changed.

use std::collections::BTreeSet;

use dockless_oci::hex;
use ldap3::SearchEntry;

/// The id of Active Directory, which is binary.
const GUID: &str = "objectGUID";

/// The attributes with an id that survives a renaming, and that a new entry of the same name does not get.
const IDS: [&str; 3] = [GUID, "entryUUID", "nsUniqueId"];

/// Identifies a person in a directory without ids.
const DN: &str = "dn";

/// The attributes that change with the password: in Active Directory, with OpenLDAP's ppolicy, and in FreeIPA.
const PASSWORD_TIMES: [&str; 3] = ["pwdLastSet", "pwdChangedTime", "krbLastPwdChange"];

/// The attributes that [`is_disabled`] reads.
const STATES: [&str; 4] = ["userAccountControl", "accountExpires", "nsAccountLock", "pwdAccountLockedTime"];

/// `ACCOUNTDISABLE` in `userAccountControl`.
const DISABLED: u64 = 2;

/// From 1601, where the times of Active Directory begin, to 1970.
const WINDOWS_EPOCH_MS: u64 = 11_644_473_600_000;

/// A person who may log in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Person {
    /// The id, as `ATTRIBUTE=VALUE`.
    pub(crate) subject: String,
    /// The name, as the directory spells it.
    pub(crate) name: String,
    /// The names of the groups.
    pub(crate) groups: BTreeSet<String>,
    /// Changes with the password, in directories that tell.
    pub(crate) password_time: Option<String>,
}

/// Where the person with a subject is found.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Address<'a> {
    Id { attribute: &'static str, value: Vec<u8> },
    Dn(&'a str),
}

impl<'a> Address<'a> {
    pub(super) fn of(subject: &'a str) -> Option<Self> {
        let (attribute, value) = subject.split_once('=')?;
        if attribute == DN {
            return Some(Self::Dn(value));
        }
        let attribute = IDS.into_iter().find(|known| *known == attribute)?;
        let value = if attribute == GUID { hex::decode(value)? } else { value.as_bytes().to_vec() };
        Some(Self::Id { attribute, value })
    }
}

/// The attributes to request.
pub(super) fn attributes(name_attribute: &str) -> Vec<String> {
    [name_attribute].into_iter().chain(IDS).chain(PASSWORD_TIMES).chain(STATES).map(str::to_owned).collect()
}

/// The values of an attribute that are text. Servers spell the names of attributes in their own way.
pub(super) fn texts<'a>(entry: &'a SearchEntry, attribute: &str) -> &'a [String] {
    let found = entry.attrs.iter().find(|(name, _)| name.eq_ignore_ascii_case(attribute));
    found.map(|(_, values)| values.as_slice()).unwrap_or_default()
}

fn text<'a>(entry: &'a SearchEntry, attribute: &str) -> Option<&'a str> {
    texts(entry, attribute).first().map(String::as_str)
}

pub(super) fn subject(entry: &SearchEntry) -> String {
    // The library files a binary value as text if it happens to be UTF-8.
    let binary = entry.bin_attrs.iter().find(|(name, _)| name.eq_ignore_ascii_case(GUID));
    let guid = binary.and_then(|(_, values)| values.first()).map(Vec::as_slice);
    if let Some(guid) = guid.or(text(entry, GUID).map(str::as_bytes)) {
        return format!("{GUID}={}", hex::encode(guid));
    }
    let id = IDS.into_iter().find_map(|attribute| Some((attribute, text(entry, attribute)?)));
    let (attribute, value) = id.unwrap_or((DN, &entry.dn));
    format!("{attribute}={value}")
}

pub(super) fn password_time(entry: &SearchEntry) -> Option<String> {
    PASSWORD_TIMES.into_iter().find_map(|attribute| text(entry, attribute)).map(str::to_owned)
}

/// Whether an administrator has disabled the entry, or it has expired. A lock after wrong passwords does not count, or
/// anybody could end the sessions of others.
pub(super) fn is_disabled(entry: &SearchEntry, now_ms: u64) -> bool {
    let [control, expires, lock, locked_since] = STATES.map(|attribute| text(entry, attribute));
    let number = |text: Option<&str>| text.and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
    // In units of 100 ns; 0 means never.
    let expires_ms = number(expires) / 10_000;
    number(control) & DISABLED != 0
        || (1..=now_ms + WINDOWS_EPOCH_MS).contains(&expires_ms)
        || lock.is_some_and(|lock| lock.eq_ignore_ascii_case("true"))
        || locked_since == Some("000001010000Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(attributes: &[(&str, &str)]) -> SearchEntry {
        let attrs = attributes.iter().map(|(name, value)| ((*name).to_owned(), vec![(*value).to_owned()]));
        SearchEntry { dn: "uid=a,dc=b".to_owned(), attrs: attrs.collect(), bin_attrs: Default::default() }
    }

    #[test]
    fn a_subject_leads_back_to_its_entry() {
        let mut binary = entry(&[("entryUUID", "1")]);
        binary.bin_attrs.insert("objectGUID".to_owned(), vec![vec![0xff, 0]]);
        let id = |attribute, value: &[u8]| Address::Id { attribute, value: value.to_vec() };
        for (entry, expected, address) in [
            (binary, "objectGUID=ff00", id(GUID, &[0xff, 0])),
            (entry(&[("objectguid", "ab")]), "objectGUID=6162", id(GUID, b"ab")),
            (entry(&[("entryuuid", "1-2")]), "entryUUID=1-2", id("entryUUID", b"1-2")),
            (entry(&[]), "dn=uid=a,dc=b", Address::Dn("uid=a,dc=b")),
        ] {
            assert_eq!((subject(&entry).as_str(), Address::of(expected)), (expected, Some(address)));
        }
    }

    #[test]
    fn disabled_and_expired_entries_are_recognised() {
        // 2020-01-01, and 2030-01-01.
        for (attribute, disabled, enabled) in [
            ("userAccountControl", "514", "66048"),
            ("accountExpires", "132223104000000000", "135379296000000000"),
            ("accountExpires", "132223104000000000", "9223372036854775807"),
            ("accountExpires", "132223104000000000", "0"),
            ("nsAccountLock", "TRUE", "false"),
            ("pwdAccountLockedTime", "000001010000Z", "20250101000000Z"),
        ] {
            let is = |value| is_disabled(&entry(&[(attribute, value)]), 1_750_000_000_000);
            assert_eq!((is(disabled), is(enabled)), (true, false), "{attribute} {enabled}");
        }
    }
}
