//! The errors of the LDAP client: invalid settings, and failures of a server.

use std::time::Duration;

use ldap3::{LdapError, LdapResult};

/// A setting of the directory is invalid.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// An address has another form than `ldaps://HOST[:PORT]` or `ldap://HOST[:PORT]`. The message omits the address,
    /// which may contain a password.
    #[error(
        "an entry of `ldap.servers` is not the address of a server; write `ldaps://HOST`, or `ldap://HOST` for \
         StartTLS, with a port if needed and nothing else"
    )]
    Address,
    /// The name of the attribute is invalid.
    #[error(
        "`ldap.name_attribute` is {0:?}; write the name of one attribute, such as `uid` or `sAMAccountName`"
    )]
    Attribute(String),
    /// A filter does not follow RFC 4515.
    #[error("`ldap.{key}` is not an LDAP filter; write one with its parentheses, such as `{example}`")]
    Filter {
        /// The setting.
        key: &'static str,
        /// A valid value.
        example: &'static str,
    },
    /// The user filter contains a placeholder such as `{user}`, but placeholders are not replaced in that filter.
    #[error("`ldap.user_filter` has a placeholder; leave the name out, and set `ldap.name_attribute`")]
    Placeholder,
    /// The group filter has no placeholder, so it would find the same groups for every person.
    #[error(
        "`ldap.group_filter` has neither `{{dn}}` nor `{{user}}`, so everybody would be in the same groups"
    )]
    NoPlaceholder,
    /// The certificates cannot be used.
    #[error("`ldap.ca`: {0}")]
    Certificate(#[from] dockless_http::SetupError),
}

/// Why a server gave no usable response.
#[derive(Debug, thiserror::Error)]
pub(super) enum ServerError {
    #[error("cannot connect: {0}")]
    Connect(#[source] Box<LdapError>),
    #[error("the connection failed: {0}")]
    Connection(#[source] Box<LdapError>),
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    #[error("it found the entry, but did not tell its groups or check its password within {0:?}")]
    SlowPerson(Duration),
    #[error("it refuses `ldap.bind_dn` with its password: {0}")]
    OwnLogin(Box<LdapResult>),
    #[error("the search below `{base}` failed: {result}")]
    Search { base: String, result: Box<LdapResult> },
    #[error("it cannot check a password: {0}")]
    Bind(Box<LdapResult>),
    #[error("it does not show the attribute `{attribute}` of `{dn}`; let `ldap.bind_dn` read it")]
    HiddenName { dn: String, attribute: String },
    #[error("its response is not valid LDAP")]
    Unreadable,
}

impl ServerError {
    /// Whether the error concerns only one person, so that the server may still answer queries about other people.
    pub(super) fn is_about_one_person(&self) -> bool {
        matches!(self, Self::SlowPerson(_) | Self::Bind(_) | Self::HiddenName { .. })
    }
}

impl From<LdapError> for ServerError {
    fn from(error: LdapError) -> Self {
        Self::Connection(Box::new(error))
    }
}
