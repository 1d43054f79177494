//! The `[ldap]` section: the directory whose people can log in.

use std::path::PathBuf;
use std::time::Duration;

use dockless_registry::access::{GroupRules, ldap};
use dockless_runtime::disk::Disk;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::secret::{Secret, renewable};
use super::settings::Settings;
use super::units::Period;
use super::{ConfigError, FileOrText};

/// An LDAP directory, such as Active Directory, OpenLDAP or FreeIPA.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Ldap {
    /// Servers with the same entries, such as `ldaps://dc1.example.org`. If one fails, the next is asked. `ldap://` uses
    /// StartTLS, except for a server on this machine while `ldap.ca` is not set.
    pub servers: Vec<String>,
    /// A PEM file with the certificate of the servers or of their authority, in addition to the system's root
    /// certificates.
    ca: Option<FileOrText>,
    /// The account with which the node searches: a DN, or for Active Directory also `NAME@DOMAIN`. It only reads. If
    /// not set, searches are anonymous.
    bind_dn: Option<String>,
    /// The password of `ldap.bind_dn`.
    bind_password: Option<Secret>,
    /// A file with the value of `ldap.bind_password`.
    bind_password_file: Option<PathBuf>,
    /// The DN below which users are searched, such as `ou=people,dc=example,dc=org`.
    user_base: Option<String>,
    /// The attribute with the name that users log in with: `sAMAccountName` for Active Directory. Users must not be
    /// able to change it themselves.
    name_attribute: String,
    /// A further condition for users, such as `(objectClass=person)`. Whoever no longer meets it loses access.
    user_filter: Option<String>,
    /// The DN below which groups are searched. A group is named by its DN, or by its `cn` if no other group there has
    /// it. If not set: `ldap.user_base`.
    group_base: Option<String>,
    /// Finds the groups of a user. `{dn}` stands for the DN of the user, and `{user}` for the name. For the nested
    /// groups of Active Directory: `(member:1.2.840.113556.1.4.1941:={dn})`.
    group_filter: String,
    /// If set, only members of these groups and of `ldap.administrator_groups` have access.
    allowed_groups: Vec<String>,
    /// The members of these groups are administrators.
    administrator_groups: Vec<String>,
    /// How long an answer of the directory counts: a removal, a new password or a change of groups takes effect within
    /// this time. From `1s` to `24h`.
    check_every: Period,
}

impl Default for Ldap {
    fn default() -> Self {
        Self {
            servers: Vec::new(),
            ca: None,
            bind_dn: None,
            bind_password: None,
            bind_password_file: None,
            user_base: None,
            name_attribute: "uid".to_owned(),
            user_filter: None,
            group_base: None,
            group_filter: "(|(member={dn})(uniqueMember={dn})(memberUid={user}))".to_owned(),
            allowed_groups: Vec::new(),
            administrator_groups: Vec::new(),
            check_every: Period(Duration::from_secs(60)),
        }
    }
}

impl Ldap {
    /// Whether there is a directory.
    pub fn is_on(&self) -> bool {
        !self.servers.is_empty()
    }

    /// Validates the `[ldap]` section.
    pub(super) fn check(settings: &Settings) -> Result<(), ConfigError> {
        let ldap = &settings.ldap;
        let has_password = ldap.bind_password.is_some() || ldap.bind_password_file.is_some();
        let is_blank = |text: &Option<String>| text.as_ref().is_some_and(|text| text.trim().is_empty());
        let mistake = if *ldap == Self::default() {
            return Ok(());
        } else if !ldap.is_on() {
            "`ldap` has settings but no `ldap.servers`; name a server, such as `ldaps://dc1.example.org`"
        } else if !settings.access.accounts {
            "`ldap.servers` is set but `access.accounts` is not, so nobody would have an account"
        } else if ldap.user_base.is_none() || is_blank(&ldap.user_base) || is_blank(&ldap.group_base) {
            "`ldap.user_base` must be a DN, such as `dc=example,dc=org`; so must `ldap.group_base`, if it is set"
        } else if ldap.bind_password.is_some() && ldap.bind_password_file.is_some() {
            "`ldap.bind_password` and `ldap.bind_password_file` are both set; one is enough"
        } else if has_password != ldap.bind_dn.is_some()
            || is_blank(&ldap.bind_dn)
            || ldap.bind_password.as_ref().is_some_and(|password| password.reveal().is_empty())
        {
            "`ldap.bind_dn` needs `ldap.bind_password` or `ldap.bind_password_file`, and none may be empty; for \
             anonymous searches, leave all out"
        } else if !(1..=24 * 3600).contains(&ldap.check_every.0.as_secs()) {
            "`ldap.check_every` must be from `1s` to `24h`"
        } else {
            let checked = ldap.without_files().check();
            return checked.map_err(|error| ConfigError::Contradiction(error.to_string()));
        };
        Err(ConfigError::Contradiction(mistake.to_owned()))
    }

    /// Reads its files.
    pub fn settings(&self, disk: &dyn Disk) -> Result<ldap::Settings, ConfigError> {
        let password = renewable(disk, self.bind_password.as_ref(), self.bind_password_file.as_deref())?;
        Ok(ldap::Settings {
            ca: self.ca.as_ref().map(|ca| ca.read(disk)).transpose()?,
            login: self.bind_dn.clone().zip(password),
            ..self.without_files()
        })
    }

    fn without_files(&self) -> ldap::Settings {
        let user_base = self.user_base.clone().unwrap_or_default();
        ldap::Settings {
            servers: self.servers.clone(),
            ca: None,
            login: None,
            group_base: self.group_base.clone().unwrap_or_else(|| user_base.clone()),
            user_base,
            name_attribute: self.name_attribute.clone(),
            user_filter: self.user_filter.clone(),
            group_filter: self.group_filter.clone(),
            groups: GroupRules {
                allowed: self.allowed_groups.clone(),
                administrators: self.administrator_groups.clone(),
                valid_for: None,
            },
            check_every: self.check_every.0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistake_names_its_key() {
        let check = |lines: &str| {
            let text = format!("access.accounts = true\n[ldap]\n{lines}");
            Ldap::check(&toml::from_str(&text).unwrap()).map_err(|error| error.to_string())
        };
        let valid = "servers = ['ldaps://dc']\nuser_base = 'dc=a'\n";
        assert_eq!(
            check(&format!("{valid}group_filter = '(member:1.2.840.113556.1.4.1941:={{dn}})'")),
            Ok(())
        );
        for (lines, expected) in [
            ("bind_dn = 'cn=a'", "needs `ldap.bind_password`"),
            ("bind_dn = 'cn=a'\nbind_password = ''", "none may be empty"),
            ("name_attribute = 'uid=*)(a'", "`ldap.name_attribute`"),
            ("user_filter = 'objectClass=person'", "`ldap.user_filter` is not"),
            ("user_filter = '(a=b))(c=d'", "`ldap.user_filter` is not"),
            ("user_filter = '(uid={user})'", "has a placeholder"),
            ("group_filter = '(objectClass=group)'", "the same groups"),
            ("check_every = '0s'", "`ldap.check_every`"),
        ] {
            let error = check(&format!("{valid}{lines}")).unwrap_err();
            assert!(error.contains(expected), "{lines}: {error}");
        }
        assert!(check("user_base = 'dc=a'").unwrap_err().contains("no `ldap.servers`"));
        assert!(check("servers = ['ldaps://dc']").unwrap_err().contains("`ldap.user_base`"));
        assert!(check("servers = ['dc']\nuser_base = 'dc=a'").unwrap_err().contains("`ldaps://HOST`"));
    }
}
