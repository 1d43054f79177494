//! Decides by which names the groups of a person count.
//!
//! A `cn` is unique only within one container, and whoever can create a group elsewhere can choose any. So a `cn` counts
//! only for a person who is in every group that has it. A DN always counts.

use std::collections::BTreeSet;

use dockless_oci::hex;
use ldap3::SearchEntry;

use super::person::texts;

/// Maximum length of a group name in bytes.
const GROUP_BYTES_MAX: usize = 256;

/// The groups of a person.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Memberships {
    /// The names that count.
    pub(super) names: BTreeSet<String>,
    /// The names that a group without this person has too.
    pub(crate) ambiguous: BTreeSet<String>,
    dns: BTreeSet<Dn>,
}

impl Memberships {
    /// All names count until [`Memberships::exclude_namesakes`] is called.
    pub(super) fn of(groups: &[SearchEntry], names_max: usize) -> Self {
        let names = groups.iter().flat_map(|group| texts(group, "cn"));
        // A name with `=` could pass for the DN of another group.
        let names = names.filter(|name| name.len() <= GROUP_BYTES_MAX && !name.contains('='));
        Self {
            names: names.take(names_max).cloned().collect(),
            ambiguous: BTreeSet::new(),
            dns: groups.iter().map(|group| Dn::of(&group.dn)).collect(),
        }
    }

    /// Marks the names among `asked` that other groups have. `found` are the groups with one of these names; `None` if
    /// the server did not send them all.
    pub(super) fn exclude_namesakes(&mut self, asked: &[String], found: Option<&[SearchEntry]>) {
        let others = found.map(|found| Vec::from_iter(found.iter().filter(|group| !self.has_dn(&group.dn))));
        for name in asked {
            // The group has matched one of the names, so assume this one if the server hides its `cn`.
            let may_have_name = |group: &&SearchEntry| {
                let names = texts(group, "cn");
                names.is_empty() || names.iter().any(|other| other.eq_ignore_ascii_case(name))
            };
            if others.as_ref().is_none_or(|others| others.iter().any(may_have_name)) {
                self.names.remove(name);
                self.ambiguous.insert(name.clone());
            }
        }
    }

    /// Whether `text` is the DN of one of the groups.
    pub(crate) fn has_dn(&self, text: &str) -> bool {
        text.contains('=') && self.dns.contains(&Dn::of(text))
    }
}

/// A DN (RFC 4514) without the differences of spelling: the case of ASCII letters, blanks around separators, and the two
/// forms of escapes. Each part is an attribute or a value, with the separator after it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Dn(Vec<(Vec<u8>, u8)>);

impl Dn {
    fn of(text: &str) -> Self {
        let mut parts = Vec::new();
        let mut part = Vec::new();
        let mut is_value = false;
        let mut finish = |part: &mut Vec<u8>, separator| {
            parts.push((std::mem::take(part).trim_ascii().to_ascii_lowercase(), separator));
        };
        let escaped = |after: &[u8]| hex::decode(&str::from_utf8(after.get(..2)?).ok()?.to_ascii_lowercase());
        let mut rest = text.as_bytes();
        while let Some((&byte, after)) = rest.split_first() {
            rest = after;
            match (byte, after) {
                (b'\\', [first, tail @ ..]) => match escaped(after) {
                    Some(bytes) => {
                        part.extend(bytes);
                        rest = &tail[1..];
                    }
                    None => {
                        part.push(*first);
                        rest = tail;
                    }
                },
                (b'=', _) if !is_value => {
                    finish(&mut part, byte);
                    is_value = true;
                }
                (b',' | b'+', _) => {
                    finish(&mut part, byte);
                    is_value = false;
                }
                _ => part.push(byte),
            }
        }
        finish(&mut part, b',');
        Self(parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(dn: &str, names: &[&str]) -> SearchEntry {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        SearchEntry {
            dn: dn.to_owned(),
            attrs: [("cn".to_owned(), names)].into(),
            bin_attrs: Default::default(),
        }
    }

    #[test]
    fn a_dn_matches_in_every_spelling_and_no_other_dn_does() {
        let memberships = Memberships::of(&[group(r"cn=Ops\2C EU,ou=groups,dc=a", &["Ops, EU"])], 9);
        assert!(memberships.has_dn(r"CN=ops\, eu, OU = Groups,DC=a"));
        for other in
            [r"cn=Ops\, EU\,ou=groups,dc=a", r"cn=Ops\, EU+ou=groups,dc=a", "cn=Ops, EU,ou=groups,dc=a", "\\"]
        {
            assert!(!memberships.has_dn(other), "{other}");
        }
    }

    #[test]
    fn a_name_counts_only_for_a_member_of_all_groups_that_have_it() {
        let own = [
            group("cn=web,ou=groups", &["web"]),
            group("cn=web,ou=posix", &["web"]),
            group("cn=club,ou=clubs", &["club", "Platform", "cn=platform,ou=groups"]),
        ];
        let mut memberships = Memberships::of(&own, 9);
        let asked = Vec::from_iter(memberships.names.iter().cloned());
        let found = [&own[..], &[group("cn=platform,ou=groups", &["platform"])]].concat();
        memberships.exclude_namesakes(&asked, Some(&found));
        assert_eq!(Vec::from_iter(&memberships.names), ["club", "web"]);
        memberships.exclude_namesakes(&asked, None);
        assert!(memberships.names.is_empty());
    }
}
