//! Reads a person's LDAP entry: id, names, whether it is disabled, and when its password changed.
//!
//! The subject identifies a person: it is the entry's id, or its DN if the directory shows no id. The person's account
//! on this node stores the subject. A DN can be reused for another person, so an account whose subject is a DN also
//! stores a mark. A mark is a value, such as the creation time, that a later entry would not have.

use std::collections::BTreeSet;

use dockless_oci::hex;
use ldap3::SearchEntry;

use super::groups::Memberships;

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

/// How the value of an attribute says that an account has ended.
#[derive(Clone, Copy)]
enum Ending {
    /// It is this text, in any case.
    Is(&'static str),
    /// It has the bit [`DISABLED`].
    ControlBits,
    /// Samba's flags have a `D`.
    SambaFlags,
    /// A generalised time has passed.
    Until,
    /// As `Until`, but the start of 1970 means never.
    UntilUnlessZero,
    /// A generalised time has not come yet.
    From,
    /// A count of 100 ns since 1601 has passed.
    UntilWindowsTime,
    /// A count of this many milliseconds since 1970 has passed.
    UntilCount(u64),
}

/// The attributes with which directories end an account.
const ENDINGS: [(&str, Ending); 19] = [
    // Active Directory, and its Lightweight Directory Services.
    ("userAccountControl", Ending::ControlBits),
    ("accountExpires", Ending::UntilWindowsTime),
    ("msDS-UserAccountDisabled", Ending::Is("true")),
    // OpenLDAP's ppolicy.
    ("pwdAccountLockedTime", Ending::Is(LOCKED_PERMANENTLY)),
    ("pwdStartTime", Ending::From),
    ("pwdEndTime", Ending::Until),
    // 389 Directory Server and FreeIPA.
    ("nsAccountLock", Ending::Is("true")),
    // MIT Kerberos and Heimdal.
    ("krbPrincipalExpiration", Ending::UntilUnlessZero),
    ("krb5ValidEnd", Ending::Until),
    // RFC 2307 and Samba.
    ("shadowExpire", Ending::UntilCount(24 * 3600 * 1000)),
    ("sambaAcctFlags", Ending::SambaFlags),
    ("sambaKickoffTime", Ending::UntilCount(1000)),
    // OpenDJ and its descendants.
    ("ds-pwp-account-disabled", Ending::Is("true")),
    ("ds-pwp-account-expiration-time", Ending::Until),
    // eDirectory.
    ("loginDisabled", Ending::Is("true")),
    ("loginExpirationTime", Ending::Until),
    // Oracle Internet Directory, authentik and GLAuth.
    ("orclIsEnabled", Ending::Is("disabled")),
    ("ak-active", Ending::Is("false")),
    ("accountStatus", Ending::Is("inactive")),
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
    /// The names by which the groups count.
    pub(crate) groups: BTreeSet<String>,
    pub(crate) memberships: Memberships,
    /// When the password last changed, if the directory shows that.
    pub(crate) password_time: Option<String>,
    /// All ids of the entry. A directory may add one that takes precedence over that of an account.
    ids: Vec<String>,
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
    pub(super) fn new(entry: &SearchEntry, name: String, memberships: Memberships) -> Self {
        let groups = memberships.names.clone();
        let ids = ids(entry);
        let by_name = format!("{DN}={}", entry.dn);
        let subject = ids.first().unwrap_or(&by_name).clone();
        let created = text(entry, CREATED);
        let password_time = password_time(entry);
        let of_password = password_time.as_ref().map(|time| format!("{PASSWORD_MARK}{time}"));
        let marks =
            ids.iter().cloned().chain(created.map(|time| format!("{CREATED}={time}"))).chain(of_password);
        let created_ms = created.and_then(unix_ms).and_then(|time_ms| time_ms.try_into().ok());
        Self {
            marks: marks.collect(),
            subject,
            name,
            groups,
            memberships,
            password_time,
            ids,
            by_name,
            created_ms,
        }
    }

    /// Whether `subject` is an id or the DN of the entry.
    pub(crate) fn has_subject(&self, subject: &str) -> bool {
        self.ids.iter().any(|id| id == subject) || subject == self.by_name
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

/// Reads a generalised time (RFC 4517, section 3.3.13), without its fraction.
fn unix_ms(time: &str) -> Option<i64> {
    let (local, zone) = time.split_at(time.find(['Z', '+', '-']).unwrap_or(time.len()));
    // Minutes and seconds may be missing.
    let digits = format!("{:0<14}", local.split(['.', ',']).next()?);
    let local = jiff::civil::DateTime::strptime("%Y%m%d%H%M%S", digits).ok()?;
    let local_ms = jiff::tz::Offset::UTC.to_timestamp(local).ok()?.as_millisecond();
    // `+HHMM`, `+HH` or `Z`.
    let offset: i64 =
        if matches!(zone, "" | "Z") { 0 } else { format!("{zone:0<5}").parse::<i16>().ok()?.into() };
    Some(local_ms - (offset / 100 * 60 + offset % 100) * 60_000)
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
        .chain(ENDINGS.map(|(attribute, _)| attribute))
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

/// The ids of an entry as subjects, in the order of [`IDS`].
fn ids(entry: &SearchEntry) -> Vec<String> {
    // Look among the text values too: `ldap3` puts a binary value there if it happens to be UTF-8.
    let binary = entry.bin_attrs.iter().find(|(name, _)| name.eq_ignore_ascii_case(GUID));
    let guid = binary.and_then(|(_, values)| values.first()).map(Vec::as_slice);
    let guid =
        guid.or(text(entry, GUID).map(str::as_bytes)).map(|guid| format!("{GUID}={}", hex::encode(guid)));
    let others =
        IDS[1..].iter().filter_map(|attribute| Some(format!("{attribute}={}", text(entry, attribute)?)));
    guid.into_iter().chain(others).collect()
}

fn password_time(entry: &SearchEntry) -> Option<String> {
    PASSWORD_TIMES.into_iter().find_map(|attribute| text(entry, attribute)).map(str::to_owned)
}

/// Whether an administrator has disabled the entry, or the entry has expired.
///
/// A lock after wrong passwords does not count, because anybody could otherwise end the sessions of other people.
pub(super) fn is_disabled(entry: &SearchEntry, now_ms: u64) -> bool {
    ENDINGS
        .iter()
        .any(|(attribute, ending)| texts(entry, attribute).iter().any(|value| ending.applies(value, now_ms)))
}

impl Ending {
    fn applies(self, value: &str, now_ms: u64) -> bool {
        // Directories write 0 or a negative number for "never".
        let number = value.parse::<u64>().unwrap_or(0);
        let signed_now_ms = i64::try_from(now_ms).unwrap_or(i64::MAX);
        match self {
            Self::Is(text) => value.eq_ignore_ascii_case(text),
            Self::ControlBits => number & DISABLED != 0,
            Self::SambaFlags => value.contains('D'),
            Self::Until => unix_ms(value).is_some_and(|end_ms| end_ms <= signed_now_ms),
            Self::UntilUnlessZero => {
                unix_ms(value).is_some_and(|end_ms| end_ms != 0 && end_ms <= signed_now_ms)
            }
            // A time that cannot be read is beyond the calendar, as the end of the year 9999 is.
            Self::From => unix_ms(value).is_none_or(|start_ms| start_ms > signed_now_ms),
            Self::UntilWindowsTime => number != 0 && number / 10_000 <= now_ms + WINDOWS_EPOCH_MS,
            Self::UntilCount(unit_ms) => number != 0 && number.saturating_mul(unit_ms) <= now_ms,
        }
    }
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
            let subject = Person::new(&entry, "a".to_owned(), Memberships::default()).subject;
            assert_eq!((subject.as_str(), Address::of(expected)), (expected, Some(address)));
        }
    }

    #[test]
    fn an_entry_that_gets_a_second_id_keeps_its_account() {
        let entry = entry(&[("nsUniqueId", "1"), ("entryUUID", "2")]);
        let person = Person::new(&entry, "a".to_owned(), Memberships::default());
        assert!(person.has_subject("nsUniqueId=1") && !person.has_subject("nsUniqueId=2"));
        assert_eq!(person.continuity("dn=uid=a,dc=b", Some("nsUniqueId=1"), 0, None), Continuity::Same);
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
            let person = Person::new(&entry(&[attribute]), "a".to_owned(), Memberships::default());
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
            ("krbPrincipalExpiration", "20240101000000Z", "19700101000000Z"),
            ("pwdEndTime", "000001010000Z", "99991231235959Z"),
            ("pwdEndTime", "2024010100Z", "20300101000000.5Z"),
            // It is 15:06 UTC.
            ("pwdEndTime", "202506151700+0200", "202506151500-01"),
            ("pwdStartTime", "20300101000000Z", "20240101000000Z"),
            ("shadowExpire", "1", "-1"),
            ("shadowExpire", "20000", "99999"),
            ("sambaAcctFlags", "[DU         ]", "[UL         ]"),
            ("sambaKickoffTime", "1700000000", "0"),
            ("loginDisabled", "TRUE", "FALSE"),
            ("nsAccountLock", "TRUE", "false"),
            ("pwdAccountLockedTime", "000001010000Z", "20250101000000Z"),
        ] {
            let is = |value| is_disabled(&entry(&[(attribute, value)]), 1_750_000_000_000);
            assert_eq!((is(disabled), is(enabled)), (true, false), "{attribute} {enabled}");
        }
    }
}
