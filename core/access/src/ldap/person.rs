//! Reads a person's LDAP entry: id, names, whether it is disabled, and when its password changed.
//!
//! The subject identifies a person: it is the entry's id, or its DN if the directory shows no id. The person's account
//! on this node stores the subject. A DN can be reused for another person, so an account whose subject is a DN also
//! stores a mark. A mark is a value, such as the creation time, that a later entry would not have.

use std::collections::BTreeSet;

use dockless_oci::hex;
use ldap3::SearchEntry;

/// The attribute with an entry's id in Active Directory. Its value is binary.
const GUID: &str = "objectGUID";

/// The attributes that hold an entry's id. An id survives a rename, and a new entry of the same name gets another id.
const IDS: [&str; 4] = [GUID, "entryUUID", "nsUniqueId", "ipaUniqueID"];

/// The attribute name in a subject that is a DN, as used for directories without ids.
const DN: &str = "dn";

/// When the entry was added.
const CREATED: &str = "createTimestamp";

/// Prefix of a mark that changes with the password.
const PASSWORD_MARK: &str = "password=";

/// The mark that an account gets if its entry was removed or replaced. It matches no entry.
const GONE: &str = "gone";

/// How far the clock of the directory may be ahead.
const CLOCK_SKEW_MS: u64 = 5 * 60_000;

/// The attributes that change with the password: in Active Directory, with OpenLDAP's ppolicy, and in FreeIPA.
const PASSWORD_TIMES: [&str; 3] = ["pwdLastSet", "pwdChangedTime", "krbLastPwdChange"];

/// The attributes that [`is_disabled`] reads.
const STATES: [&str; 5] = [
    "userAccountControl",
    "accountExpires",
    "nsAccountLock",
    "pwdAccountLockedTime",
    "krbPrincipalExpiration",
];

/// `ACCOUNTDISABLE` in `userAccountControl`.
const DISABLED: u64 = 2;

/// The value of `pwdAccountLockedTime` for a lock that only an administrator can lift.
const LOCKED_PERMANENTLY: &str = "000001010000Z";

/// The time from 1601, the epoch of Active Directory, to 1970.
const WINDOWS_EPOCH_MS: u64 = 11_644_473_600_000;

/// A person who may log in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Person {
    /// The entry's id or DN, as `ATTRIBUTE=VALUE`.
    pub(crate) subject: String,
    /// The name, as the directory spells it.
    pub(crate) name: String,
    /// The names of the groups.
    pub(crate) groups: BTreeSet<String>,
    /// When the password last changed, if the directory shows that.
    pub(crate) password_time: Option<String>,
    /// The subject in its DN form.
    by_name: String,
    /// The marks that distinguish this entry from a later entry of the same name, the most durable first.
    marks: Vec<String>,
    created_ms: Option<u64>,
}

/// Whether a person is the one to whom an account belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Continuity {
    Same,
    /// The name matches, but the directory cannot prove more. The password is accepted, but earlier tokens are not.
    Unproven,
    Other,
}

impl Person {
    pub(super) fn new(entry: &SearchEntry, name: String, groups: BTreeSet<String>) -> Self {
        let subject = subject(entry);
        let by_name = format!("{DN}={}", entry.dn);
        let created = text(entry, CREATED);
        let password_time = password_time(entry);
        let id = Some(subject.clone()).filter(|subject| *subject != by_name);
        let of_password = password_time.as_ref().map(|time| format!("{PASSWORD_MARK}{time}"));
        let marks = [id, created.map(|time| format!("{CREATED}={time}")), of_password].into_iter().flatten();
        let created_ms = created.and_then(unix_ms);
        Self { marks: marks.collect(), subject, name, groups, password_time, by_name, created_ms }
    }

    /// Whether `subject` is the id or the DN of the entry.
    pub(crate) fn has_subject(&self, subject: &str) -> bool {
        subject == self.subject || subject == self.by_name
    }

    /// The mark that an account with `subject` must store. `None` if the subject is an id, or if the entry has no mark.
    pub(crate) fn mark_for(&self, subject: &str) -> Option<String> {
        if is_name(subject) { self.marks.first().cloned() } else { None }
    }

    /// Whether this person owns the account that has this `subject` and `mark`, and was created at `created_ms`.
    ///
    /// `confirmed_ms` is when the directory last confirmed the account. It is `None` if the account's person has been
    /// found missing since then.
    pub(crate) fn continuity(
        &self,
        subject: &str,
        mark: Option<&str>,
        created_ms: u64,
        confirmed_ms: Option<u64>,
    ) -> Continuity {
        if !is_name(subject) {
            return Continuity::Same;
        }
        if let Some(mark) = mark {
            if self.marks.iter().any(|current| current == mark) {
                return Continuity::Same;
            }
            // A password mark also differs if the same person has changed the password.
            return if mark.starts_with(PASSWORD_MARK) { Continuity::Unproven } else { Continuity::Other };
        }
        // Without a mark, an entry that is newer than the last confirmation belongs to somebody else.
        match self.created_ms {
            Some(added_ms) if added_ms > confirmed_ms.unwrap_or(created_ms) + CLOCK_SKEW_MS => {
                Continuity::Other
            }
            None if confirmed_ms.is_none() => Continuity::Unproven,
            _ => Continuity::Same,
        }
    }
}

/// Whether a subject is only a DN, which a later entry can have too.
pub(crate) fn is_name(subject: &str) -> bool {
    matches!(Address::of(subject), Some(Address::Dn(_)))
}

/// The mark that an account gets when its entry is missing. The old mark stays only if no later entry can have it.
pub(crate) fn mark_after_absence(subject: &str, mark: Option<String>) -> Option<String> {
    if !is_name(subject) {
        return None;
    }
    match mark {
        Some(mark) if !mark.starts_with(PASSWORD_MARK) => Some(mark),
        _ => Some(GONE.to_owned()),
    }
}

/// Reads a generalised time (RFC 4517, section 3.3.13). Servers write it in UTC.
fn unix_ms(time: &str) -> Option<u64> {
    let time = jiff::civil::DateTime::strptime("%Y%m%d%H%M%S", time.get(..14)?).ok()?;
    jiff::tz::Offset::UTC.to_timestamp(time).ok()?.as_millisecond().try_into().ok()
}

/// A parsed subject, which says how to look up the person's entry.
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
    [name_attribute, CREATED]
        .into_iter()
        .chain(IDS)
        .chain(PASSWORD_TIMES)
        .chain(STATES)
        .map(str::to_owned)
        .collect()
}

/// The text values of an attribute. The attribute's name is compared without case, because servers spell it
/// differently.
pub(super) fn texts<'a>(entry: &'a SearchEntry, attribute: &str) -> &'a [String] {
    let found = entry.attrs.iter().find(|(name, _)| name.eq_ignore_ascii_case(attribute));
    found.map(|(_, values)| values.as_slice()).unwrap_or_default()
}

fn text<'a>(entry: &'a SearchEntry, attribute: &str) -> Option<&'a str> {
    texts(entry, attribute).first().map(String::as_str)
}

fn subject(entry: &SearchEntry) -> String {
    // Look among the text values too: `ldap3` puts a binary value there if it happens to be UTF-8.
    let binary = entry.bin_attrs.iter().find(|(name, _)| name.eq_ignore_ascii_case(GUID));
    let guid = binary.and_then(|(_, values)| values.first()).map(Vec::as_slice);
    if let Some(guid) = guid.or(text(entry, GUID).map(str::as_bytes)) {
        return format!("{GUID}={}", hex::encode(guid));
    }
    let id = IDS.into_iter().find_map(|attribute| Some((attribute, text(entry, attribute)?)));
    let (attribute, value) = id.unwrap_or((DN, &entry.dn));
    format!("{attribute}={value}")
}

fn password_time(entry: &SearchEntry) -> Option<String> {
    PASSWORD_TIMES.into_iter().find_map(|attribute| text(entry, attribute)).map(str::to_owned)
}

/// Whether an administrator has disabled the entry, or the entry has expired.
///
/// A lock after wrong passwords does not count, because anybody could otherwise end the sessions of other people.
pub(super) fn is_disabled(entry: &SearchEntry, now_ms: u64) -> bool {
    let [control, expires, lock, locked_since, principal_expires] =
        STATES.map(|attribute| text(entry, attribute));
    let number = |text: Option<&str>| text.and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
    // `accountExpires` counts units of 100 ns since 1601. The value 0 means never, so the range below begins at 1.
    let expires_ms = number(expires) / 10_000;
    number(control) & DISABLED != 0
        || (1..=now_ms + WINDOWS_EPOCH_MS).contains(&expires_ms)
        || lock.is_some_and(|lock| lock.eq_ignore_ascii_case("true"))
        || locked_since == Some(LOCKED_PERMANENTLY)
        || principal_expires.and_then(unix_ms).is_some_and(|end_ms| (1..=now_ms).contains(&end_ms))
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
            (entry(&[("ipaUniqueID", "3")]), "ipaUniqueID=3", id("ipaUniqueID", b"3")),
            (entry(&[]), "dn=uid=a,dc=b", Address::Dn("uid=a,dc=b")),
        ] {
            assert_eq!((subject(&entry).as_str(), Address::of(expected)), (expected, Some(address)));
        }
    }

    #[test]
    fn a_name_alone_proves_no_person() {
        use Continuity::{Other, Same, Unproven};
        // 2020-09-13
        const THEN: u64 = 1_600_000_000_000;
        let old = (CREATED, "20200101000000Z");
        let new = (CREATED, "20250101000000Z");
        for (attribute, mark, confirmed_ms, expected) in [
            (("ipaUniqueID", "1"), Some("ipaUniqueID=1"), None, Same),
            (("ipaUniqueID", "2"), Some("ipaUniqueID=1"), Some(THEN), Other),
            (old, Some("createTimestamp=20200101000000Z"), None, Same),
            (new, Some("createTimestamp=20200101000000Z"), Some(THEN), Other),
            (("pwdChangedTime", "2"), Some("password=2"), Some(THEN), Same),
            (("pwdChangedTime", "2"), Some("password=1"), Some(THEN), Unproven),
            (("pwdChangedTime", "2"), Some(GONE), None, Other),
            // Accounts of earlier releases have no mark.
            (old, None, None, Same),
            (new, None, Some(THEN), Other),
            (("ipaUniqueID", "1"), None, Some(THEN), Same),
            (("ipaUniqueID", "1"), None, None, Unproven),
        ] {
            let person = Person::new(&entry(&[attribute]), "a".to_owned(), BTreeSet::new());
            let found = person.continuity("dn=uid=a,dc=b", mark, THEN, confirmed_ms);
            assert_eq!(found, expected, "{attribute:?} {mark:?} {confirmed_ms:?}");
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
            ("krbPrincipalExpiration", "20240101000000Z", "20300101000000Z"),
            ("nsAccountLock", "TRUE", "false"),
            ("pwdAccountLockedTime", "000001010000Z", "20250101000000Z"),
        ] {
            let is = |value| is_disabled(&entry(&[(attribute, value)]), 1_750_000_000_000);
            assert_eq!((is(disabled), is(enabled)), (true, false), "{attribute} {enabled}");
        }
    }
}
